"""Type variables of generic classes, and the names of annotations."""

import typing
from collections.abc import Mapping
from typing import Any, TypeVar

Bindings = Mapping[Any, Any]
"""The values of a class's type variables."""


def bindings_by_class(cls: Any, arguments: tuple[Any, ...]) -> dict[type, Bindings]:
    """Return the values of the type variables of `cls[arguments]` and of each of its bases."""
    own = dict(zip(getattr(cls, "__parameters__", ()), arguments, strict=False))
    found: dict[type, Bindings] = {cls: own}
    for base in getattr(cls, "__orig_bases__", cls.__bases__):
        origin = typing.get_origin(base) or base
        if isinstance(origin, type):
            given = tuple(substitute(each, own) for each in typing.get_args(base))
            found |= bindings_by_class(origin, given)
    return found


def substitute(hint: Any, bindings: Bindings) -> Any:
    """Replace the type variables in an annotation by their values."""
    if isinstance(hint, TypeVar):
        return bindings.get(hint, hint)
    parameters = getattr(hint, "__parameters__", ())
    if isinstance(hint, type) or not parameters or not bindings:
        return hint
    return hint[tuple(bindings.get(each, each) for each in parameters)]


def class_name(cls: Any) -> str:
    """Return the name of a class without its module, followed by any type arguments."""
    origin = getattr(cls, "__origin__", None)
    if origin is None:
        return str(cls.__name__)
    arguments = ", ".join(getattr(part, "__name__", str(part)) for part in cls.__args__)
    return f"{origin.__name__}[{arguments}]"
