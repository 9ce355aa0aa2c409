"""Annotations of values that are passed by reference: interfaces, and functions as `Callable`.

A reference can be a parameter or a result, or be inside lists, tuples and dictionaries. On the
wire, a reference is an integer. `walk_of` returns a function that finds and replaces the references
in a value.
"""

import enum
import functools
import types
import typing
from collections import abc
from collections.abc import Callable
from typing import Any, Final

from liferaft.rpc.schema.members import AWAITABLES, SELF, declared_method, has_methods
from liferaft.rpc.wire.converters import Opaque
from liferaft.rpc.wire.custom import CODECS
from liferaft.rpc.wire.records import is_record

Replace = Callable[["ReferenceTarget", Any], Any]
"""A function that takes a reference's declared type and value, and returns its replacement."""

Walk = Callable[[Any, Replace], Any]
"""A function that copies a value and applies a `Replace` function to each reference in it."""

CACHED_CLASSES_MAX: Final = 1_024
"""Maximum number of cached interfaces.

A limit is needed because each description from a server creates new classes.
"""

_SEQUENCES: Final = (list, abc.Sequence, abc.Collection, abc.MutableSequence)
_VALUE_BASES: Final = (enum.Enum, str, int, float, bytes, tuple)
_MAPPINGS: Final = (dict, abc.Mapping, abc.MutableMapping)


class ReferenceTarget:
    """The declared type of a reference: an interface, or a function.

    `interface_class` is the class that declares the methods. For a function, this class has one
    method, `call`.
    """

    def __init__(self, name: str, interface_class: type, *, is_function: bool) -> None:
        self.name = name
        self.interface_class = interface_class
        self.is_function = is_function
        # A placeholder class that replaces this reference type in annotations, so that
        # `description.TypeDescriber` can recognize the reference.
        self.marker = type(name, (Marker,), {"target": self})

    @staticmethod
    def of(hint: Any) -> "ReferenceTarget | None":
        """Return the declared type if the annotation is passed by reference, otherwise None."""
        if typing.get_origin(hint) is abc.Callable and _has_parameter_list(hint):
            return _function_target(hint)
        if isinstance(hint, type) and typing.get_origin(hint) is None and hint not in CODECS:
            return _class_target(hint)
        return None


class Marker(Opaque):
    """Base class of the placeholders that replace reference types in annotations."""

    target: ReferenceTarget


@functools.lru_cache(maxsize=CACHED_CLASSES_MAX)
def _class_target(cls: type) -> ReferenceTarget | None:
    if is_record(cls) or issubclass(cls, _VALUE_BASES) or not has_methods(cls):
        return None
    return ReferenceTarget(cls.__name__, cls, is_function=False)


def _has_parameter_list(hint: Any) -> bool:
    parts = typing.get_args(hint)
    return len(parts) == 2 and isinstance(parts[0], list)


@functools.lru_cache(maxsize=CACHED_CLASSES_MAX)
def _function_target_of(parameters: tuple[Any, ...], result: Any) -> ReferenceTarget:
    is_async = typing.get_origin(result) in AWAITABLES
    if is_async:
        result = typing.get_args(result)[-1]
    listed = [
        SELF.replace(name=f"value{n}", annotation=hint) for n, hint in enumerate(parameters, 1)
    ]
    call = declared_method(listed, result, is_async=is_async)
    call.__name__, call.__qualname__ = "call", "Callable.call"
    return ReferenceTarget("Callable", type("Callable", (), {"call": call}), is_function=True)


def _function_target(hint: Any) -> ReferenceTarget:
    parameters, result = typing.get_args(hint)
    key: Any = type(None) if result is None else result
    return _function_target_of(tuple(parameters), key)


def walk_of(hint: Any) -> Walk | None:
    """Return a function that replaces the references in values of `hint`; None if it has none.

    Raises `TypeError` for an annotation with references where they are not supported.
    """
    target = ReferenceTarget.of(hint)
    if target is not None:
        return lambda value, replace: replace(target, value)
    origin, arguments = typing.get_origin(hint), typing.get_args(hint)
    if origin is typing.Annotated:
        return walk_of(arguments[0])
    walks = [None if each is Ellipsis else walk_of(each) for each in arguments]
    if not any(walks):
        return None
    if origin in (typing.Union, types.UnionType):
        return _optional_walk(hint, walks)
    if origin in _SEQUENCES or (origin is tuple and arguments[-1] is Ellipsis):
        (walk, *_) = walks
        assert walk is not None
        collect = tuple if origin is tuple else list
        return lambda value, replace: collect(walk(each, replace) for each in value)
    if origin is tuple:
        return lambda value, replace: tuple(
            each if walk is None else walk(each, replace)
            for each, walk in zip(value, walks, strict=True)
        )
    if origin in _MAPPINGS and walks[0] is None and walks[1] is not None:
        return _map_walk(walks[1])
    raise TypeError(f"{hint}: references must be in lists, tuples or the values of dictionaries")


def _map_walk(walk: Walk) -> Walk:
    return lambda value, replace: {key: walk(each, replace) for key, each in value.items()}


def _optional_walk(hint: Any, walks: list[Walk | None]) -> Walk:
    walk, *others = [each for each in walks if each is not None]
    if others or len(walks) != 2 or type(None) not in typing.get_args(hint):
        raise TypeError(f"{hint}: a reference can form a union only with None")
    return lambda value, replace: None if value is None else walk(value, replace)


def replace_references(hint: Any, replace: Callable[[ReferenceTarget], Any]) -> Any:
    """Return `hint` with each annotation of a reference replaced."""
    target = ReferenceTarget.of(hint)
    if target is not None:
        return replace(target)
    if walk_of(hint) is None:
        return hint
    origin, arguments = typing.get_origin(hint), typing.get_args(hint)
    if origin is typing.Annotated:
        return replace_references(arguments[0], replace)
    parts = tuple(
        each if each is Ellipsis else replace_references(each, replace) for each in arguments
    )
    if origin in (typing.Union, types.UnionType):
        return typing.Union[parts]  # noqa: UP007 - of any length
    return origin[parts]
