"""Finds the exceptions that a method declares with `@raises`, and their attributes."""

import contextlib
import inspect
import typing
from collections.abc import Callable, Sequence
from typing import Any

from liferaft.errors import InterfaceError
from liferaft.rpc.schema.decorators import RAISES
from liferaft.rpc.schema.outlines import annotation_text
from liferaft.rpc.schema.reference_types import walk_of
from liferaft.rpc.wire.exceptions import ExceptionCodec
from liferaft.serialization.errors import UnsupportedType
from liferaft.serialization.types.generics import annotations_of, hints_of
from liferaft.serialization.values import ValueCodec


def declared_exceptions(
    cls: type, name: str, function: Callable[..., Any], known: Sequence[type]
) -> tuple[ExceptionCodec, ...]:
    """Return codecs for the exceptions of the method or its class, including inherited ones."""
    where = f"{cls.__name__}.{name}"
    found: list[type[BaseException]] = list(vars(function).get(RAISES, ()))
    for owner in cls.__mro__:
        found += (*getattr(vars(owner).get(name), RAISES, ()), *vars(owner).get(RAISES, ()))
    codecs: dict[str, ExceptionCodec] = {}
    for exception in dict.fromkeys(found):
        if exception.__name__ in codecs:
            raise InterfaceError(f"{where} declares two exceptions named {exception.__name__}")
        fields = _exception_fields(where, exception)
        classes = [*known, *_constructor_classes(exception)]
        codecs[exception.__name__] = ExceptionCodec(exception, fields, classes)
    return tuple(codecs.values())


def _constructor_classes(exception: type[BaseException]) -> list[type]:
    """Return the supported classes in the annotations of an exception's `__init__` methods.

    Most exceptions store these parameters in attributes that are not annotated.
    """
    found: list[type] = []
    for owner in exception.__mro__:
        # Ignore annotations that cannot be resolved or sent. If an attribute later has such a
        # value, the client gets a substitute value, and a note on the exception explains that.
        with contextlib.suppress(NameError, TypeError):
            for hint in hints_of(vars(owner).get("__init__"), owner=owner).values():
                with contextlib.suppress(UnsupportedType):
                    found += ValueCodec(hint).classes
    return found


def _exception_fields(where: str, exception: Any) -> dict[str, Any]:
    if not (isinstance(exception, type) and issubclass(exception, Exception)):
        raise InterfaceError(
            f"{where} declares {exception!r}, which is not a subclass of Exception"
        )
    hints: dict[str, Any] = {}
    for owner in reversed(exception.__mro__):
        for name, hint in annotations_of(owner).items():
            single = type("Single", (), {"__annotations__": {name: hint}})
            names = {**vars(owner), **getattr(inspect.getmodule(owner), "__dict__", {})}
            # The annotation may use a name that is imported only under `TYPE_CHECKING`. In that
            # case, treat the attribute as unannotated.
            with contextlib.suppress(NameError, TypeError):
                hints |= hints_of(single, names)
    fields = {
        name: hint
        for name, hint in hints.items()
        if not name.startswith("_") and typing.get_origin(hint) is not typing.ClassVar
    }
    for name, hint in fields.items():
        place = f"{where} raises {exception.__name__}.{name}"
        if walk_of(hint) is not None:
            raise InterfaceError(f"{place}: an exception cannot contain a reference")
        annotation_text(place, hint)
    return fields
