"""Constraints in `Annotated`: those of msgspec, and the limits of pydantic and annotated-types.

A *limit* is a bound of a number, or a length. Limits are translated to a `msgspec.Meta`. Patterns
and `multiple_of` are not, because msgspec would refuse some values that pydantic accepts. pydantic
itself checks those in a new value, and runs the validators (`admission.checks`).
"""

import dataclasses
import math
import sys
import typing
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from types import NoneType
from typing import Annotated, Any, Final, TypeAlias

import msgspec

from liferaft.serialization.errors import UnsupportedType
from liferaft.serialization.types.generics import is_fixed_tuple

CONSTRAINTS: Final = (
    "gt", "ge", "lt", "le", "multiple_of", "min_length", "max_length", "pattern", "tz",
)  # fmt: skip

Limits: TypeAlias = Mapping[str, Any]
"""The values of limits by name, such as `{"gt": 0}`."""

BOUNDS: Final = ("gt", "ge", "lt", "le")
LENGTHS: Final = ("min_length", "max_length")
_NUMERIC: Final = (*BOUNDS, *LENGTHS, "multiple_of")
_SIDES: Final = ((1, ("gt", "ge", "min_length")), (-1, ("lt", "le", "max_length")))
"""The lower and the upper limits, each with the sign that makes a stricter limit the larger one."""

_META_FIELDS: Final = (
    *CONSTRAINTS, "title", "description", "examples", "extra_json_schema", "extra",
)  # fmt: skip
_CHANGING: Final = ("__get_pydantic_core_schema__", "strip_whitespace", "to_lower", "to_upper")
_RESTRICTING: Final = frozenset(
    {*_NUMERIC, *_CHANGING, "pattern", "max_digits", "decimal_places", "allow_inf_nan", "func"}
)
"""The attributes by which pydantic's metadata may refuse or change a value."""
_NOT_RESTRICTING: Final = (
    "PlainSerializer", "WrapSerializer", "SerializeAsAny", "Discriminator", "Tag", "_AllowAnyJson",
    "InstanceOf",
)  # fmt: skip
"""The classes that have such an attribute for another purpose."""
_OF_NUMBERS: Final = (*BOUNDS, "multiple_of", "max_digits", "decimal_places", "allow_inf_nan")
_OF_TEXTS: Final = ("pattern", *_CHANGING[1:])
_OF_OWN_CLASSES: Final = (_CHANGING[0], "__is_annotated_types_grouped_metadata__")


class Allowed:
    """Metadata with values that pydantic would not check: a default, or a union's literals."""

    def __init__(self, *values: object) -> None:
        self.values: Final = values


def constrained(hint: Any, constraints: Sequence[Any]) -> Any:
    """Return an annotation with these constraints."""
    return Annotated[hint, *constraints] if constraints else hint


def restricts(meta: msgspec.Meta) -> bool:
    """Return whether `meta` restricts values, and does not only document them."""
    return any(getattr(meta, name) is not None for name in CONSTRAINTS)


def has_constraint(hint: Any, names: Iterable[str] = _NUMERIC) -> bool:
    """Return whether an annotation has a `msgspec.Meta` that sets one of `names`."""
    metas = [each for each in getattr(hint, "__metadata__", ()) if isinstance(each, msgspec.Meta)]
    return any(getattr(meta, name) is not None for name in names for meta in metas)


def check_limits_beside_tuple(members: Sequence[Any]) -> None:
    """Raise `UnsupportedType` if a union has a fixed tuple, and another member with a limit.

    msgspec must never see such a union. Its versions 0.20 to 0.23 take a memory address for the
    length of the tuple, and end the process with SIGSEGV, often in a later garbage collection.
    """
    if any(map(is_fixed_tuple, members)) and any(map(has_constraint, members)):
        raise UnsupportedType(
            "a limit cannot be checked in a union with a tuple of fixed length: replace the tuple"
            " by a NamedTuple or by one of any length, as in `tuple[int, ...]`, or remove the limit"
            " and check it in the method"
        )


def may_change_value(metadata: Iterable[object]) -> bool:
    """Return whether pydantic may compare the limits with another value than the one it gets."""
    return any(getattr(each, name, None) for each in _flattened(metadata) for name in _CHANGING)


def limits_in(
    metadata: Iterable[object], names: Sequence[str] = (*BOUNDS, *LENGTHS)
) -> dict[str, Any]:
    """Return the limits in `metadata`. As in pydantic, the last one of each name counts."""
    limits: dict[str, Any] = {}
    for each in filter(_is_foreign, _flattened(metadata)):
        for name in names:
            value = getattr(each, name, None)
            if value is not None:
                limits[name] = value
    return limits


def beyond(checked: Collection[str], metadata: Iterable[object]) -> list[object]:
    """Return the constraints and validators in `metadata`, except for the `checked` names."""
    found = []
    for each in metadata:
        if is_field_info(each):
            found += beyond(checked, getattr(each, "metadata", ()))
        elif getattr(each, "__name__", type(each).__name__) not in _NOT_RESTRICTING:
            names = _RESTRICTING.difference(checked) if _is_foreign(each) else _OF_OWN_CLASSES
            if any(getattr(each, name, None) is not None for name in names):
                found.append(each)
    return found


def for_member(hint: Any, metadata: Sequence[object], *, is_alone: bool) -> list[object]:
    """Return the part of a union's `metadata` that applies to the member `hint`.

    `is_alone` is True if the only other member is None. As in pydantic, only validators see None.
    """
    cls = typing.get_origin(hint) or hint
    if cls is NoneType:
        found = [each for each in beyond((), metadata) if type(each).__name__.endswith("Validator")]
    elif is_alone or not isinstance(cls, type):
        found = beyond((), metadata)
    elif hasattr(cls, "__len__"):
        # For a text, `multiple_of` would be the formatting with `%`.
        found = beyond(_OF_NUMBERS if cls is str else (*_OF_NUMBERS, *_OF_TEXTS), metadata)
    else:
        found = beyond((*LENGTHS, *_OF_TEXTS), metadata)
    return [*found, *(each for each in metadata if isinstance(each, Allowed))]


def any_of(alternatives: Sequence[Sequence[object]]) -> list[object]:
    """Return the metadata that allows a value if that of one alternative does."""
    checks = [beyond((), each) for each in alternatives]

    class AnyOf:
        def __get_pydantic_core_schema__(self, source: Any, handler: Any) -> Any:
            members = tuple(constrained(source, each) for each in checks)
            return handler.generate_schema(typing.Union[members])  # noqa: UP007 - of any length

    allowed = [each for each in alternatives[0] if isinstance(each, Allowed)]
    return [AnyOf(), *allowed] if all(checks) else []


def has_decorator(cls: type, kind: str) -> bool:
    """Return whether a class has a method that is a "Validator" or a "Serializer" of pydantic."""
    # pydantic moves them into one attribute, but only in the classes that it has built.
    groups = getattr(cls, "__pydantic_decorators__", None)
    built = [getattr(groups, name) for name in getattr(groups, "__dataclass_fields__", ())]
    infos = [each.info for group in built for each in group.values()]
    members = [each for base in cls.__mro__ for each in vars(base).values()]
    infos += [each.decorator_info for each in members if _is_proxy(each)]
    return any(kind in type(each).__name__ for each in infos)


def _is_proxy(member: object) -> bool:
    return type(member).__name__ == "PydanticDescriptorProxy"


def is_field_info(value: object) -> bool:
    """Return whether `value` comes from `pydantic.Field`, or from FastAPI's `Query` or `Body`."""
    return isinstance(value, getattr(sys.modules.get("pydantic.fields"), "FieldInfo", ()))


def _is_foreign(metadata: object) -> bool:
    return type(metadata).__module__.partition(".")[0] in ("annotated_types", "pydantic")


def _flattened(metadata: Iterable[object]) -> Iterator[object]:
    for each in metadata:
        yield each
        if _is_foreign(each):
            yield from getattr(each, "metadata", ())  # `pydantic.Field` has a list.


def checkable(limits: Limits, cls: object, *, has_length: bool) -> dict[str, Any]:
    """Return those limits that msgspec can check for values of `cls`, in the form that it needs."""
    numbers = {
        name: value
        for name, value in limits.items()
        if name in (LENGTHS if has_length else BOUNDS)
        and isinstance(value, int | float)
        and abs(value) <= sys.float_info.max
    }
    if cls is float:
        return numbers
    if cls is not int and not has_length:
        return {}
    found = {}
    for name, value in numbers.items():
        whole = math.floor(value) if name in ("gt", "le", "max_length") else math.ceil(value)
        nearest_allowed = whole + {"gt": 1, "lt": -1}.get(name, 0)
        lowest = 0 if has_length else -(2**63)
        if all(lowest <= each < 2**63 for each in (whole, nearest_allowed)):
            found[name] = whole
    return found


def merged(constraints: Sequence[msgspec.Meta], limits: Limits) -> list[msgspec.Meta]:
    """Return `constraints` with `limits` added.

    msgspec allows only one lower and one upper limit, so only the strictest of each remains.
    """
    metas = [{name: getattr(each, name) for name in _META_FIELDS} for each in constraints]
    strictest = {}
    for sign, names in _SIDES:
        side = [(name, limits[name]) for name in names if name in limits]
        if side:
            given = [(name, each.pop(name)) for each in metas for name in names]
            side += [(name, value) for name, value in given if value is not None]
            name, value = max(side, key=lambda each: (sign * each[1], each[0] in ("gt", "lt")))
            strictest[name] = value
    return [msgspec.Meta(**each) for each in (*metas, strictest)]


def is_checked_whole(cls: Any) -> bool:
    """Return whether the checks of a dataclass's fields may need its settings or other fields.

    Only the checks of a new value depend on this, and no replay.
    """
    if not (isinstance(cls, type) and dataclasses.is_dataclass(cls)):
        return False
    has_metadata = any(each.metadata for each in getattr(cls, "__pydantic_fields__", {}).values())
    has_settings = bool(getattr(cls, "__pydantic_config__", None))
    is_built = hasattr(cls, "__pydantic_validator__")
    return (is_built and (has_metadata or has_settings)) or has_decorator(cls, "Validator")
