"""The declared limits of the fields of stored records, such as `Field(ge=0)`.

A state is loaded without validation, but a result is validated. So a record that breaks a limit can
be stored, and then no method can return it. `limit_check` finds such a record, and runs none of the
user's validators. `limit_graph` and `narrowed_limit` compare the limits of two releases.

A limit counts wherever a result is checked against it: any limit in a pydantic model, and those of
`constraints.checkable` in other records. `StateCodec` already enforces a `msgspec.Meta`.
"""

import datetime as dt
import enum
import operator
import sys
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Annotated, Any, Final, NamedTuple, TypeAlias

import msgspec

from liferaft.serialization.converters.base import Converter
from liferaft.serialization.converters.collections import (
    DictConverter,
    ItemsConverter,
    StandardContainerConverter,
    TupleConverter,
    has_length,
)
from liferaft.serialization.converters.records import RecordConverter
from liferaft.serialization.converters.unions import TaggedConverter, UnionConverter
from liferaft.serialization.errors import Mismatch
from liferaft.serialization.records.pydantic_models import (
    field_metadata,
    has_unset_default,
    hides_limits,
    is_model,
)
from liferaft.serialization.types import constraints
from liferaft.serialization.types.standard_containers import is_container, items_of

Check: TypeAlias = Callable[[Any], None]
"""Raises `Mismatch` with the place and the limit. The value must fit its type."""

_COMPARISONS: Final = {
    **{name: getattr(operator, name) for name in ("gt", "ge", "lt", "le")},
    "min_length": operator.ge,
    "max_length": operator.le,
}
_NAMES_BY_CLASS: Final[dict[Any, tuple[str, ...]]] = {
    **dict.fromkeys((dt.datetime, dt.date, dt.time, dt.timedelta), constraints.BOUNDS),
    int: (*constraints.BOUNDS, "multiple_of"),
    float: (*constraints.BOUNDS, "multiple_of", "allow_inf_nan"),
    Decimal: (*constraints.BOUNDS, "multiple_of", "max_digits", "decimal_places"),
    str: (*constraints.LENGTHS, "pattern"),
}
"""The limits that pydantic checks on each class."""
_KEYS: Final = ".keys()"


@dataclass(eq=False)
class _Place:
    """One member of the annotation at a place. `parts` has the members of each field or item."""

    converter: Converter
    limits: dict[str, Any] = field(default_factory=dict)
    model: Any = None
    """The model that checks the limits, or None if liferaft does."""
    parts: dict[str, list["_Place"]] = field(default_factory=dict)


def _members(converter: Converter) -> Iterator[Converter]:
    if isinstance(converter, UnionConverter | TaggedConverter | StandardContainerConverter):
        for child in converter.children:
            yield from _members(child)
    else:
        yield converter


def _places(root: Converter) -> list[_Place]:
    """Return all places of a type. The first stands for the owner, and has the type as a part."""
    places = [_Place(root)]
    records: dict[tuple[Converter, Any], _Place] = {}
    waiting: list[tuple[RecordConverter, Any]] = []  # A recursion could not follow a long chain.

    def record(converter: RecordConverter, model: Any) -> _Place:
        cls = converter.layout.cls
        if cls is not dict and not issubclass(cls, tuple):
            # pydantic looks into typed dicts and named tuples, but not into other instances.
            model = cls if is_model(cls) else None
        if (converter, model) not in records:
            place = records[converter, model] = _Place(converter)
            places.append(place)
            waiting.append((converter, model))
        return records[converter, model]

    def members(
        kind: Converter, model: Any, outer: Sequence[Any], *, has_limits: bool
    ) -> list[_Place]:
        found = []
        for each in _members(kind):
            if isinstance(each, RecordConverter):
                found.append(record(each, model))
                continue
            metadata = (*each.metadata, *outer)
            is_hidden = (hides_limits if model else constraints.may_change_value)(metadata)
            applies = has_limits and not is_hidden
            place = _Place(each, _limits(each, metadata, model) if applies else {}, model)
            places.append(place)
            found.append(place)
            for label, child in zip(_labels(each), each.children, strict=False):
                place.parts[label] = members(child, model, (), has_limits=applies)
        return found

    places[0].parts[""] = members(root, None, (), has_limits=False)
    for converter, model in waiting:
        parts = records[converter, model].parts
        for each, child in zip(converter.layout.fields, converter.children, strict=True):
            metadata = field_metadata(model, each.name) if converter.layout.cls is model else ()
            parts[f".{each.name}"] = members(child, model, metadata, has_limits=True)
    return places


def _labels(converter: Converter) -> list[str]:
    if isinstance(converter, TupleConverter):
        return [f"[{index}]" for index in range(len(converter.children))]
    if isinstance(converter, DictConverter):
        return [_KEYS, "[]"]
    return ["[]"] if isinstance(converter, ItemsConverter) else []


def _class_of(converter: Converter) -> Any:
    if isinstance(converter, RecordConverter):
        return converter.layout.cls
    cls = getattr(converter, "cls", converter.hint)
    return cls if isinstance(cls, type) else object


def _limits(converter: Converter, metadata: Sequence[Any], model: Any) -> dict[str, Any]:
    """Return the limits in `metadata` that apply to this member of a union."""
    cls = _class_of(converter)
    if model is None:
        limits = constraints.limits_in(metadata)
        return constraints.checkable(limits, cls, has_length=has_length(cls))
    is_sized = hasattr(cls, "__len__") and not isinstance(cls, enum.EnumType)
    names = _NAMES_BY_CLASS.get(cls, constraints.LENGTHS if is_sized else ())
    # The model's configuration has `str_min_length`, `str_max_length` and `allow_inf_nan`.
    limits = {name: model.model_config.get(f"str_{name}" if cls is str else name) for name in names}
    limits |= constraints.limits_in(metadata, names)
    return {name: each for name, each in limits.items() if each is not None and each is not True}


def limit_check(root: Converter) -> Check | None:
    """Return the check for the values of a stored type, or None if its records have no limits."""
    places = _places(root)
    limited = {each for each in places if each.limits}
    while outer := {
        each
        for each in places
        if each not in limited and not all(map(limited.isdisjoint, each.parts.values()))
    }:
        limited |= outer
    if not limited:
        return None
    steps: dict[_Place, list[tuple[str, Check]]] = {each: [] for each in limited}
    checks = {each: _check_of(each, steps[each]) for each in limited}
    # The steps are added afterwards, because a record may contain itself.
    for place in limited:
        for label, members in place.parts.items():
            if not limited.isdisjoint(members):
                steps[place].append((label, _union_check(members, checks)))
    return steps[places[0]][0][1]


def _union_check(members: list[_Place], checks: dict[_Place, Check]) -> Check:
    if len(members) == 1:
        return checks[members[0]]
    classes = [_class_of(each.converter) for each in members]
    by_class = {
        cls: checks.get(each)
        for cls, each in zip(classes, members, strict=True)
        if classes.count(cls) == 1
    }

    def check(value: Any) -> None:
        if type(value) in by_class:
            if only := by_class[type(value)]:
                only(value)
            return
        # One member must accept both the type and the limits.
        broken = None
        for each in members:
            try:
                each.converter.pack(items_of(value) if is_container(type(value)) else value)
            except Mismatch:
                continue
            try:
                if each in checks:
                    checks[each](value)
            except Mismatch as error:
                broken = broken or error
            else:
                return
        if broken:
            raise broken

    return check


def _check_of(place: _Place, steps: list[tuple[str, Check]]) -> Check:
    converter = place.converter
    own = _value_check(place)
    if not place.parts:
        return own

    def check_record(value: Any) -> None:
        for label, check in steps:
            item = read(value, label[1:], msgspec.UNSET)
            try:
                if item is not msgspec.UNSET:
                    check(item)
            except Mismatch as error:
                # pydantic does not validate a default.
                if not (is_model(type(value)) and has_unset_default(value, label[1:])):
                    error.inside(label)
                    raise

    def check_items(value: Any) -> None:
        own(value)
        for label, check in steps:
            if isinstance(converter, TupleConverter):
                items: Any = [(index := int(label[1:-1]), value[index])]
            elif isinstance(converter, DictConverter):
                items = zip(value, value, strict=True) if label == _KEYS else value.items()
            else:
                items = enumerate(value)
            for key, item in items:
                try:
                    check(item)
                except Mismatch as error:
                    error.inside(label if label == _KEYS else f"[{key!r:.80}]")
                    raise

    if isinstance(converter, RecordConverter):
        read = converter.layout.read
        return check_record
    return check_items


def _value_check(place: _Place) -> Check:
    """Return the check of a place's own limits. It never shows a text, which may be a secret."""
    limits = place.limits
    # pydantic has its own rules for patterns and decimals, and for a bound of another type.
    direct = [
        (name, _COMPARISONS[name], limit, name in constraints.LENGTHS)
        for name, limit in limits.items()
        if place.model is None or name in constraints.LENGTHS
    ]
    others = {name: limits[name] for name in limits.keys() - {each[0] for each in direct}}
    validate = _validator(_class_of(place.converter), others, place.model) if others else None

    def check(value: Any) -> None:
        for name, holds, limit, is_length in direct:
            if not holds(len(value) if is_length else value, limit):
                found = f"a length of {len(value)}" if is_length else value
                raise Mismatch(f"{found} breaks the limit {name}={limit}")
        if validate:
            try:
                validate(value)
            except ValueError as error:
                details = error.errors()[0].get("ctx", {})  # type: ignore[attr-defined]  # pydantic's
                names = sorted(others.keys() & details or others)
                text = ", ".join(f"{name}={others[name]}" for name in names)
                found = "the text" if isinstance(value, str) else value
                raise Mismatch(f"{found} breaks the limit {text}") from None

    return check


def _validator(cls: Any, limits: dict[str, Any], model: Any) -> Callable[[Any], Any]:
    pydantic = sys.modules["pydantic"]
    config = {"regex_engine": model.model_config.get("regex_engine", "rust-regex")}
    adapter = pydantic.TypeAdapter(Annotated[cls, pydantic.Field(**limits)], config=config)
    validate: Callable[[Any], Any] = adapter.validator.validate_python
    return validate


class LimitNode(NamedTuple):
    """A place in a type as plain data. `parts` has the nodes of each field or item, by a label."""

    name: str
    limits: dict[str, int | float | str]
    parts: dict[str, list[int]]


def limit_graph(root: Converter) -> list[LimitNode]:
    """Describe the limits of a stored type, also those of msgspec, for `narrowed_limit`."""
    places = _places(root)
    numbers = {place: number for number, place in enumerate(places)}
    graph = []
    for place in places:
        metas = [each for each in place.converter.metadata if isinstance(each, msgspec.Meta)]
        limits = {name: getattr(each, name) for each in metas for name in constraints.CONSTRAINTS
                  if getattr(each, name) is not None} | place.limits  # fmt: skip
        plain = {name: _plain(limit) for name, limit in sorted(limits.items())}
        parts = {label: [numbers[each] for each in part] for label, part in place.parts.items()}
        graph.append(LimitNode(place.converter.name, plain if numbers[place] else {}, parts))
    return graph


def _plain(limit: Any) -> int | float | str:
    if type(limit) is int and abs(limit) < 2**63:
        return limit
    if type(limit) in (int, float, Decimal):
        return float(limit)
    return str(getattr(limit, "pattern", limit))


def narrowed_limit(old: Sequence[LimitNode], new: Sequence[LimitNode]) -> tuple[str, str] | None:
    """Return the path and the text of a limit in `new` that may reject a value of `old`, or None.

    Records may have other names. A new field has no stored values, so it may have any limit.
    """
    pairs = [(0, 0, "")]
    seen = {(0, 0)}
    for old_number, new_number, path in pairs:  # The list grows meanwhile.
        before = old[old_number]
        after = new[new_number]
        for name, limit in after.limits.items():
            if not any(_implies(*each, name, limit) for each in before.limits.items()):
                return path, f"{name}={limit}"
        for label, members in after.parts.items():
            earlier = before.parts.get(label, [])
            for index, one in enumerate(earlier):
                # A union tells members of one name apart by their order.
                rank = sum(old[each].name == old[one].name for each in earlier[:index])
                namesakes = [each for each in members if new[each].name == old[one].name]
                for other in namesakes[rank : rank + 1] or namesakes or members:
                    if (one, other) not in seen and old[one].name != "None":
                        seen.add((one, other))
                        pairs.append((one, other, path + label))
    return None


def _implies(old_name: str, old: Any, name: str, limit: Any) -> bool:
    """Return whether each value within the old limit is within the new one."""
    if (old_name, old) == (name, limit):
        return True
    if isinstance(old, str) or isinstance(limit, str):
        return False
    if {old_name, name} <= {"gt", "ge"} or {old_name, name} <= {"lt", "le"}:
        return bool(_COMPARISONS[name](old, limit))
    if old_name != name:
        return False
    if name == "multiple_of":
        return bool(old % limit == 0)
    return bool(_COMPARISONS.get(name, operator.le)(old, limit))
