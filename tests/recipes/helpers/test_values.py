"""`Values`: a value arrives unchanged, or is refused with its place."""

import enum
import math
import re
from collections import OrderedDict, defaultdict
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Any, NamedTuple, TypedDict
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest

from liferaft.errors import BadInput
from liferaft.recipes.helpers.values import Values
from liferaft.recipes.job_json import JSON_MARK, json_text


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
    text: Text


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
        (Any, [None, True, 1.0, -0.0, math.inf, "\0é😀", {"a": [{}, []]}]),
        (Any, {1: (b"x", date(2030, 1, 2)), "1": {2}}),
        (Any, OrderedDict(a=1)),
        (Any, defaultdict(list)),
        (Address, {"to": "ann"}),
        (datetime, datetime(2030, 1, 2, tzinfo=ZoneInfo("Europe/Berlin"))),
    ],
)
def test_a_value_arrives_unchanged(kind: object, value: object) -> None:
    values: Values = Values(kind)

    assert repr(value) == repr(values.decode(values.encode(value), 1))


@pytest.mark.parametrize(("kind", "value"), [*RICH, (Mail | UrgentMail, UrgentMail("ann"))])
def test_the_json_of_a_job_can_be_put_again(kind: object, value: object) -> None:
    values: Values = Values(kind)
    text = json_text(values.encode(value))

    assert repr(value) == repr(values.decode(JSON_MARK + text.encode(), 1))


def nested(depth: int) -> object:
    value: object = (1,)
    for _ in range(depth):
        value = [value]
    return value


@pytest.mark.parametrize(
    ("kind", "value", "message"),
    [
        (Any, {"a": [0, Mail("ann")]}, "cannot restore a value of type `Mail`"),
        (Any, {Color.RED: 1}, "cannot restore a value of type `Color`"),
        (Any, {"a": "\udc80"}, "'utf-8' codec"),
        (Any, [10**100], "put(value): "),
        (Any, [Text("a")], "`Text`"),
        (Any, nested(130), "nested more than 128 deep"),
        (Mail, UrgentMail("ann"), "a subclass that would arrive as `Mail`"),
        (Mail, {"to": "ann"}, "Expected `Mail`, got `dict`"),
        (list[Address], [{"to": 1}], "Expected `str`, got `int` - at `[0].to`"),
        (Address, {"to": "ann", "cc": "bob"}, "`cc` would be lost"),
        (set[str], {Color.RED}, "Expected `str`, got `Color`"),
        (float, 2**53 + 1, "an `int` that a `float` would round"),
    ],
    ids=lambda _: "",
)
def test_a_value_that_would_change_is_refused(kind: object, value: object, message: str) -> None:
    with pytest.raises(BadInput, match=f"{re.escape(message)}.* Nothing was added"):
        Values(kind).encode(value)


def test_a_value_that_contains_itself_is_refused() -> None:
    circle: list[object] = []
    circle.append(circle)

    with pytest.raises(BadInput, match="Nothing was added"):
        Values(Any).encode(circle)


@pytest.mark.parametrize("kind", [Text, list[Export], object, "Mail"], ids=str)
def test_a_type_that_cannot_be_stored_is_refused_before_any_job_fails(kind: object) -> None:
    with pytest.raises(BadInput, match="a queue cannot have values of the type"):
        Values(kind)


def test_a_waiting_job_keeps_its_meaning_when_members_and_fields_move() -> None:
    class NewLevel(enum.IntEnum):
        LOW = 1
        HIGH = 2

    class NewPoint(NamedTuple):
        y: int
        x: int

    data = Values[Any](tuple[Level, Point]).encode((Level.HIGH, Point(x=1, y=2)))
    level, point = Values[Any](tuple[NewLevel, NewPoint]).decode(data, 1)

    assert NewLevel.HIGH is level
    assert NewPoint(x=1, y=2) == point


@pytest.mark.parametrize(
    "data",
    [
        Values[Any](UrgentMail).encode(UrgentMail("ann")),
        JSON_MARK + b'{"to": "ann", "level": 1}',
        JSON_MARK + b"{",
        b"",
    ],
)
def test_a_worker_refuses_unknown_fields_and_invalid_data(data: bytes) -> None:
    with pytest.raises(BadInput, match="job 1 does not fit this worker's type Mail"):
        Values(Mail).decode(data, 1)


def test_a_number_from_the_command_line_keeps_its_digits() -> None:
    data = JSON_MARK + b"0.12345678901234567890"

    assert Decimal("0.12345678901234567890") == Values[Decimal](Decimal).decode(data, 1)


class Order(pydantic.BaseModel, strict=True):
    day: date
    number: int = pydantic.Field(alias="no")
    extra: Any = None


def test_a_pydantic_model_arrives_equal_or_is_refused() -> None:
    values = Values[list[Order]](list[Order])
    order = Order(day=date(2030, 1, 31), no=7, extra=(1,))

    assert [order] == values.decode(values.encode([order]), 1)
    (from_json,) = values.decode(JSON_MARK + b'[{"day": "2030-01-31", "number": 7}]', 1)
    assert Order(day=order.day, no=7) == from_json
    with pytest.raises(BadInput, match="job 1 does not fit"):
        values.decode(JSON_MARK + b'[{"number": 7}]', 1)
    with pytest.raises(BadInput, match="cannot restore a value of type `Order`"):
        Values[Any](Any).encode(order)


def test_the_private_attributes_of_a_model_are_not_dropped() -> None:
    class Secret(pydantic.BaseModel):
        _text: str = ""

    secret = Secret()
    secret._text = "changed"

    with pytest.raises(BadInput, match="Nothing was added"):
        Values(Secret).encode(secret)


def test_a_typed_time_with_a_zone_reaches_a_worker_without_a_type() -> None:
    time = datetime(2030, 1, 1, tzinfo=ZoneInfo("Europe/Paris"))

    assert time == Values[Any](Any).decode(Values[datetime](datetime).encode(time), 1)
