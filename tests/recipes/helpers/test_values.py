"""`Values`: a value arrives unchanged, or is refused with its place."""

import enum
import math
import re
from collections import OrderedDict, defaultdict
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any, NamedTuple, TypedDict
from uuid import UUID

import msgspec
import pydantic
import pytest

from liferaft.errors import BadInput
from liferaft.recipes import Duplicate
from liferaft.recipes.helpers.values import Values


class Color(enum.StrEnum):
    RED = "red"


class Level(enum.IntEnum):
    HIGH = 1


class Text(str):
    __slots__ = ()


class Point(NamedTuple):
    x: int
    y: int


class Address(TypedDict):
    to: str


@dataclass
class Mail:
    to: str
    extra: Any = field(default=None, compare=False)


@dataclass
class UrgentMail(Mail):
    level: int = 1


class Tree(msgspec.Struct):
    children: list["Tree"]


@dataclass
class Export:
    path: Path


RICH: list[tuple[Any, Any]] = [
    (Mail, Mail("ann", [1])),
    (Tree, Tree([Tree([])])),
    (Point, Point(1, 2)),
    (bytes, b"x"),
    (tuple[int, str], (1, "a")),
    (tuple[()], ()),
    (set[int], {1, 2}),
    (frozenset[Color], frozenset([Color.RED])),
    (dict[int, str], {1: "a"}),
    (dict[Color, int], {Color.RED: 1}),
    (datetime, datetime(2030, 1, 2, 3, 4, 5, 6, UTC)),
    (date, date(2030, 1, 2)),
    (timedelta, timedelta(seconds=1.5)),
    (Decimal, Decimal("1.10")),
    (UUID, UUID(int=7)),
    (Color, Color.RED),
    (Level, Level.HIGH),
    (Mail | None, Mail("ann")),
]


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        *RICH,
        (Any, [None, True, 1.0, -0.0, 10**100, "\0é😀", {"a": [{}, []]}]),
        (object, {"a": 1}),
        (Address, {"to": "ann"}),
    ],
)
def test_a_value_arrives_unchanged(kind: object, value: object) -> None:
    values: Values = Values(kind)

    assert repr(value) == repr(values.decode(values.encode(value), 1))


@pytest.mark.parametrize("value", [value for _, value in RICH], ids=repr)
def test_without_a_type_only_plain_values_are_accepted(value: object) -> None:
    with pytest.raises(BadInput, match=r"value\['a'\]\[1\].* Nothing was added: .*name its type"):
        Values(Any).encode({"a": [0, value]})


@pytest.mark.parametrize(
    ("kind", "value", "message"),
    [
        (Any, [math.nan], "value[0] is nan, which JSON cannot hold"),
        (list[float], [math.inf], "value[0] is inf, which JSON cannot hold"),
        (Any, {"a": "\udc80"}, "value['a'] cannot be encoded: 'utf-8' codec"),
        (Any, [{"\udc80": 1}], "value[0] cannot be encoded"),
        (Any, [10**5000], "value[0] cannot be encoded"),
        (Any, [Text("a")], "value[0] cannot be encoded: JSON has no form for the type Text"),
        (Any, {1: "a", "1": "b"}, "the int key 1 of value would not arrive"),
        (Any, OrderedDict(a=1), "value has the type OrderedDict, but would arrive as dict"),
        (Any, defaultdict(list), "has the type defaultdict"),
        (Any, msgspec.Raw(b"1"), "has the type Raw"),
        (Mail, UrgentMail("ann"), "value has the type UrgentMail, but would arrive as Mail"),
        (Mail, {"to": "ann"}, "value has the type dict, but would arrive as Mail"),
        (Mail, Mail("ann", (1,)), "value.extra has the type tuple"),
        (list[Address], [{"to": 1}], "Expected `str`, got `int` - at `$[0].to`"),
        (Address, {"to": "ann", "cc": "bob"}, "the str key 'cc' of value would not arrive"),
        (set[str], {Color.RED}, "has the type Color, but would arrive as str"),
        (float, 2**53 + 1, "value is 9007199254740993, but would arrive as 9007199254740992.0"),
    ],
    ids=lambda _: "",
)
def test_a_value_that_would_change_is_refused(kind: object, value: object, message: str) -> None:
    with pytest.raises(BadInput, match=re.escape(message)):
        Values(kind).encode(value)


def test_a_value_that_contains_itself_is_refused() -> None:
    circle: list[object] = []
    circle.append(circle)

    with pytest.raises(BadInput, match="contains itself"):
        Values(Any).encode(circle)


def test_an_int_may_stand_for_a_float_and_a_duplicate_for_its_id() -> None:
    assert ["1", "[7]"] == [Values(float).encode(1), Values(Any).encode([Duplicate(7)])]


@pytest.mark.parametrize("kind", [Path, list[Export], Mail | Export, "Mail"], ids=str)
def test_a_type_without_a_form_in_json_is_refused_before_any_job_fails(kind: object) -> None:
    with pytest.raises(BadInput, match="a queue cannot have values of the type"):
        Values(kind)


class Order(pydantic.BaseModel, strict=True):
    day: date
    number: int = pydantic.Field(alias="no")
    extra: Any = None


def test_a_pydantic_model_arrives_equal_or_is_refused() -> None:
    values, order = Values[list[Order]](list[Order]), Order(day=date(2030, 1, 31), no=7)

    assert [order] == values.decode(values.encode([order]), 1)
    with pytest.raises(BadInput, match=r"value\[0\].extra has the type tuple"):
        values.encode([Order(day=order.day, no=7, extra=(1,))])
    with pytest.raises(BadInput, match="job 1 does not fit"):
        values.decode('[{"no": 7}]', 1)
    with pytest.raises(BadInput, match="has the type Order, but would arrive as dict"):
        Values[Any](Any).encode(order)


class Open(pydantic.BaseModel, extra="allow"):
    _secret: int = 0


def test_the_extra_and_private_attributes_of_a_model_are_compared_too() -> None:
    values, private = Values[Open](Open), Open()
    private._secret = 1

    assert '{"a":1}' == values.encode(Open.model_validate({"a": 1}))
    for changing in (Open.model_validate({"a": b"x"}), private):
        with pytest.raises(BadInput, match="would arrive as"):
            values.encode(changing)
