"""The interface of a replicated class: which of its methods can be commands and queries."""

import inspect

from liferaft.errors import InterfaceError
from liferaft.replicated.blob_type import check_no_blobs
from liferaft.replicated.stored_methods import StoredMethods
from liferaft.rpc.schema.interface import Interface, MethodSignature
from liferaft.rpc.schema.members import layers_of


def replicated_interface(cls: type) -> Interface:
    """Return the interface that clients may call; raises `InterfaceError`."""
    return Interface.of(cls, StoredMethods(_check_method, needs_types=True))


def _check_method(cls: type, method: MethodSignature) -> None:
    """Raise `InterfaceError` for a method that can be neither a command nor a query."""
    where = f"{cls.__qualname__}.{method.name}"
    if problem := _unsupported_feature(method):
        raise InterfaceError(f"{where} cannot be replicated, because it {problem}")
    check_no_blobs(where, [*method.arguments.classes, *method.result.classes])
    member = method.function if method.is_property else inspect.getattr_static(cls, method.name)
    if any(hasattr(layer, "cache_info") for layer in layers_of(member)):
        raise InterfaceError(
            f"{where} cannot be replicated: its cache is not part of the state, so the nodes would"
            " differ; remove the cache"
        )


def _unsupported_feature(method: MethodSignature) -> str | None:
    if method.has_streams:
        return "has a stream: take or return a list instead"
    if method.is_async:
        return "is `async`: write it with `def` and without `await`, or run the class as an actor"
    if method.is_oneway:
        return "is one-way: remove @liferaft.oneway"
    if method.has_references:
        text = "has a callback or a reference: pass values, and follow changes with liferaft.watch"
        return text + method.sealing_advice()
    return None
