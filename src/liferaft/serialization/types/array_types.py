"""The element types and shapes that an annotation such as `NDArray[np.float32]` allows."""

import functools
import itertools
import sys
import types
import typing
from typing import Any, Final, Literal

import msgspec

MORE: Final = "..."
"""In a shape: any number of further dimensions."""

Shape = tuple[int | Literal["..."] | None, ...]
"""The size of each dimension; None allows any size."""

_SIGNED: Final = {f"int{8 * size}": {f"i{size}"} for size in (1, 2, 4, 8)}
_UNSIGNED: Final = {f"uint{8 * size}": {f"u{size}"} for size in (1, 2, 4, 8)}
_FLOATING: Final = {f"float{8 * size}": {f"f{size}"} for size in (2, 4, 8)}
_COMPLEX: Final = {f"complex{8 * size}": {f"c{size}"} for size in (8, 16)}


def _all_of(*families: dict[str, set[str]]) -> set[str]:
    return {code for family in families for codes in family.values() for code in codes}


_CODES: Final = {
    **_SIGNED,
    **_UNSIGNED,
    **_FLOATING,
    **_COMPLEX,
    "bool": {"b1"},
    "str_": {"U"},
    "bytes_": {"S"},
    "datetime64": {"M"},
    "timedelta64": {"m"},
    "signedinteger": _all_of(_SIGNED),
    "unsignedinteger": _all_of(_UNSIGNED),
    "integer": _all_of(_SIGNED, _UNSIGNED),
    "floating": _all_of(_FLOATING),
    "complexfloating": _all_of(_COMPLEX),
    "inexact": _all_of(_FLOATING, _COMPLEX),
    "number": _all_of(_SIGNED, _UNSIGNED, _FLOATING, _COMPLEX),
    "character": {"U", "S"},
    "flexible": {"U", "S"},
}
"""For the name of each scalar class of NumPy, the kinds and sizes of the elements that it allows.

`numpy.issubdtype` would count a `timedelta64` as an integer, and a `longlong` as no `int64`.
"""

_OF_BUILT_INS: Final = {
    bool: "bool",
    int: "integer",
    float: "floating",
    complex: "complexfloating",
    str: "str_",
    bytes: "bytes_",
}
_UNIONS: Final = (typing.Union, types.UnionType)


class ArrayType(msgspec.Struct, frozen=True, omit_defaults=True):
    """An array must have one of the `dtypes` and one of the `shapes`. An empty tuple allows all."""

    dtypes: tuple[str, ...] = ()
    shapes: tuple[Shape, ...] = ()

    def __post_init__(self) -> None:
        for name in self.dtypes:
            if name not in _CODES:
                raise TypeError(
                    f"an array of {name:.40} cannot be sent: its elements must be numbers, dates or"
                    " strings of fixed length"
                )
        if any(shape.count(MORE) > 1 for shape in self.shapes):
            raise TypeError("the shape of an array has more than one part of any length")

    @property
    def constraints(self) -> dict[str, Any]:
        """This type as a description has it; empty if it allows all arrays."""
        found = {"dtypes": list(self.dtypes), "shapes": [list(each) for each in self.shapes]}
        return {name: allowed for name, allowed in found.items() if allowed}

    def check(self, array: Any) -> None:
        """Raise `ValueError` unless the array has this type. The byte order does not matter."""
        if self.dtypes:
            kind = array.dtype.kind
            code = kind if kind in "USMm" else f"{kind}{array.itemsize}"
            if not any(code in _CODES[name] for name in self.dtypes):
                raise ValueError(
                    f"Expected an array of `{' | '.join(self.dtypes)}`, got one of `{array.dtype}`:"
                    " convert it with `astype`, or change the annotation"
                )
        if self.shapes and not any(_has_shape(array.shape, shape) for shape in self.shapes):
            expected = " or ".join(str(shape).replace("None", "any") for shape in self.shapes)
            expected = expected.replace("'", "")
            raise ValueError(f"Expected an array of shape {expected}, got {array.shape}")

    def annotation(self, ndarray: Any) -> Any:
        """Return the annotation of this type; `ndarray` is NumPy's class."""
        if not self.constraints:
            return ndarray
        numpy = sys.modules["numpy"]
        # These values are types, which a type checker cannot follow.
        literal: Any = Literal
        union: Any = typing.Union
        parts: dict[object, object] = {
            None: int,
            MORE: next(iter(types.GenericAlias(tuple, (int, ...)))),
        }
        shapes: list[Any] = [
            types.GenericAlias(tuple, tuple(parts.get(size) or literal[size] for size in shape))
            for shape in self.shapes
        ]
        elements = [getattr(numpy, name) for name in self.dtypes]
        return ndarray[union[*shapes or [Any]], numpy.dtype[union[*elements or [Any]]]]

    def shares_elements_with(self, other: "ArrayType") -> bool:
        """Return whether both types allow some type of elements."""
        pairs = itertools.product(set(self.dtypes), set(other.dtypes))
        is_open = not (self.dtypes and other.dtypes)
        return is_open or any(_CODES[own] & _CODES[their] for own, their in pairs)


def _has_shape(sizes: tuple[int, ...], shape: Shape) -> bool:
    if MORE in shape:
        at = shape.index(MORE)
        shape = (*shape[:at], *[None] * (len(sizes) - len(shape) + 1), *shape[at + 1 :])
    return len(sizes) == len(shape) and all(
        allowed in (None, size) for size, allowed in zip(sizes, shape, strict=True)
    )


@functools.lru_cache(maxsize=1024)
def array_type_of(hint: Any) -> ArrayType:
    """Return what `numpy.ndarray[shape, dtype]` allows; raises `TypeError` for other elements."""
    arguments = typing.get_args(hint)
    if len(arguments) == 1 and not _shapes(arguments[0]):
        arguments = (Any, *arguments)  # `ndarray[np.float32]` is not valid typing, but is common.
    shape, element = (*arguments, Any, Any)[:2]
    names = set(_element_names(element))
    shapes = set(_shapes(shape))
    return ArrayType(
        () if "generic" in names else tuple(sorted(names)),
        () if (MORE,) in shapes else tuple(sorted(shapes, key=str)),
    )


def _members(hint: Any) -> list[Any]:
    """Return the members of a union, without type variables, `NewType` and `Annotated`."""
    origin = typing.get_origin(hint)
    arguments = typing.get_args(hint)
    if isinstance(hint, typing.TypeVar):
        arguments = hint.__constraints__ or (hint.__bound__ or Any,)
    elif isinstance(hint, typing.NewType):
        arguments = (hint.__supertype__,)
    elif origin is typing.Annotated:
        arguments = arguments[:1]
    elif origin not in _UNIONS:
        return [hint]
    return [member for each in arguments for member in _members(each)]


def _element_names(hint: Any) -> list[str]:
    numpy = sys.modules["numpy"]
    names = []
    for member in _members(hint):
        cls = typing.get_origin(member) or member
        if cls is numpy.dtype:
            names += _element_names((*typing.get_args(member), Any)[0])
        elif cls is Any or not isinstance(cls, type):
            names.append("generic")
        elif issubclass(cls, numpy.dtype):  # such as `numpy.dtypes.Float32DType`
            names += _element_names(getattr(cls, "type", Any))
        elif issubclass(cls, numpy.integer) and cls.__name__ not in _CODES:
            names.append(numpy.dtype(cls).name)  # a name from C, such as `longlong`
        else:
            names.append(_OF_BUILT_INS.get(cls, cls.__name__))
    return names


def _shapes(hint: Any) -> list[Shape]:
    """Return the shapes of a tuple type or of a union of them; none for any other annotation."""
    shapes: list[Shape] = []
    for member in _members(hint):
        if typing.get_origin(member) is not tuple:
            return []
        parts = typing.get_args(member)
        is_any = ... in parts or not hasattr(member, "__args__")
        shapes += [(MORE,)] if is_any else itertools.product(*map(_sizes, parts))
    return shapes


def _sizes(hint: Any) -> list[Any]:
    if typing.get_origin(hint) is typing.Unpack or getattr(hint, "__unpacked__", False):
        return [MORE]
    members = _members(hint)
    sizes = [size for member in members for size in typing.get_args(member)]
    are_literals = all(typing.get_origin(member) is Literal for member in members)
    return sizes if are_literals and all(type(size) is int for size in sizes) else [None]
