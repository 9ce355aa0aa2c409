"""A value that a hook or a validator would change is refused, with and without an annotation."""

import dataclasses
import datetime as dt
import functools
import math
from collections import OrderedDict, deque
from collections.abc import AsyncIterator, Callable, Collection
from decimal import Decimal
from typing import Any

import attrs
import msgspec
import numpy as np
import pydantic
import pytest

import liferaft
from liferaft.serialization.converters import round_trip
from liferaft.serialization.errors import Mismatch
from liferaft.serialization.long_lists.column_comparison import (
    Column,
    Likeness,
    are_alike,
    has_columns,
)
from liferaft.serialization.messagepack import encode
from liferaft.serialization.modes import Mode
from liferaft.serialization.packing import Packing
from liferaft.serialization.values import ValueCodec
from tools.memory_network import MemoryNetwork

WOULD_CHANGE = "the value would change when the receiver creates the object"


@dataclasses.dataclass(unsafe_hash=True)
class Price:
    cents: int

    def __post_init__(self) -> None:
        self.cents *= 100


@attrs.define
class AttrsPrice:
    cents: int

    def __attrs_post_init__(self) -> None:
        self.cents *= 100


class StructPrice(msgspec.Struct):
    cents: int

    def __post_init__(self) -> None:
        self.cents *= 100


class ModelPrice(pydantic.BaseModel):
    cents: int

    @pydantic.field_validator("cents")
    @classmethod
    def in_cents(cls, euros: int) -> int:
        return euros * 100


@dataclasses.dataclass
class Offer:
    price: Price


@dataclasses.dataclass
class Box:
    content: Any


@dataclasses.dataclass
class CheckedBox:
    content: Any

    def __post_init__(self) -> None:
        pass


class UntypedEnvelope(pydantic.BaseModel):
    body: Any


KNOWN = (Price, AttrsPrice, StructPrice, ModelPrice, Offer, Box, CheckedBox, UntypedEnvelope)


@pytest.mark.parametrize("cls", [Price, AttrsPrice, StructPrice, ModelPrice])
def test_under_any_a_record_is_refused_only_if_it_would_change(cls: Any) -> None:
    codec = ValueCodec(Any, KNOWN)

    assert cls(cents=0) == codec.decode(encode(codec.pack(cls(cents=0))))
    with pytest.raises(Mismatch, match=rf"{WOULD_CHANGE}.* at `\$\.cents`"):
        codec.pack(cls(cents=2))


@pytest.mark.parametrize(
    ("hint", "place"),
    [
        (Any, lambda price: [{"prices": (1, price)}]),
        (Any, lambda price: {price}),
        (Any, lambda price: OrderedDict(prices=deque([price]))),
        (Any, Offer),
        (Any, lambda price: UntypedEnvelope(body=price)),
        (Any, lambda price: Box(Box(price))),
        (Any, lambda price: CheckedBox(Box([price]))),
        (Any, lambda price: [CheckedBox(Box(Price(0))), Box(price)]),
        (list[Box], lambda price: [Box(1), Box(price)]),
        (dict[str, Any], lambda price: {"price": price}),
    ],
)
def test_under_any_a_change_is_found_at_any_depth(hint: Any, place: Callable[[Price], Any]) -> None:
    with pytest.raises(Mismatch, match=WOULD_CHANGE):
        ValueCodec(hint, KNOWN).pack(place(Price(2)))


def test_the_sender_creates_each_nested_record_once() -> None:
    created = []

    @dataclasses.dataclass
    class Counted:
        content: Any

        def __post_init__(self) -> None:
            created.append(self)

    value = functools.reduce(lambda inner, _: Counted(Box(inner)), range(9), Counted(None))
    created.clear()

    ValueCodec(Any, [Counted, Box]).pack(value)

    assert 10 == len(created)


def test_a_record_may_get_an_attribute_from_the_hook_of_its_parent() -> None:
    @dataclasses.dataclass
    class Invoice:
        lines: list[Any]

        def __post_init__(self) -> None:
            for line in self.lines:
                line.currency = "EUR"

    codec = ValueCodec(Any, [Invoice, CheckedBox])

    assert "EUR" == codec.decode(encode(codec.pack(Invoice([CheckedBox(1)])))).lines[0].currency


class Autumn(dt.tzinfo):
    """A zone of another library, in the hour that repeats."""

    def utcoffset(self, time: dt.datetime | None) -> dt.timedelta:
        return dt.timedelta(hours=1 if time and time.fold else 2)

    def dst(self, _time: dt.datetime | None) -> None:
        return None

    def tzname(self, _time: dt.datetime | None) -> str:
        return "autumn"


def test_a_documented_conversion_of_another_argument_is_no_change() -> None:
    codec = ValueCodec(tuple[Collection[int], dt.datetime, Any], KNOWN)
    at = dt.datetime(2026, 10, 25, 2, 30, tzinfo=Autumn())

    ids, received_at, _ = codec.decode(encode(codec.pack(({1, 2}, at, Price(0)))))

    assert [1, 2] == ids
    assert "2026-10-25T02:30:00+02:00" == received_at.isoformat()


@pytest.mark.parametrize(
    ("sent", "copy"),
    [({1, 2}, [1, 3]), ({1}, [1, 1]), (dt.datetime.min, dt.datetime.max)],  # noqa: DTZ901
)
def test_a_converted_value_is_still_compared(sent: object, copy: object) -> None:
    with pytest.raises(Mismatch, match=WOULD_CHANGE):
        round_trip.check_round_trip(sent, None, Packing(), lambda _: copy, Mode.CALL, ())


def test_a_value_without_hooks_needs_no_round_trip(monkeypatch: pytest.MonkeyPatch) -> None:
    codec = ValueCodec(Any, KNOWN)
    codec.pack(Price(0))
    monkeypatch.delattr(ValueCodec, "decode")

    assert b"content" in encode(codec.pack(Box(1)))


@pytest.mark.parametrize("nan", [math.nan, Decimal("sNaN")])
def test_an_attribute_that_is_nan_must_not_be_lost(nan: object) -> None:
    price = Price(0)
    vars(price)["share"] = nan

    with pytest.raises(Mismatch, match=WOULD_CHANGE):
        ValueCodec(Price).pack(price)


@pytest.mark.parametrize("cls", [CheckedBox, lambda content: UntypedEnvelope(body=content)])
@pytest.mark.parametrize(
    "nan", [math.nan, Decimal("NaN"), Decimal("sNaN"), np.datetime64("NaT", "s")]
)
def test_a_value_that_is_unequal_to_itself_is_no_change(cls: Any, nan: object) -> None:
    codec = ValueCodec(Any, [CheckedBox, UntypedEnvelope])

    assert repr(cls(nan)) == repr(codec.decode(encode(codec.pack(cls(nan)))))


def test_under_any_a_hook_cannot_end_the_sender() -> None:
    @dataclasses.dataclass
    class Count:
        value: int

        def __post_init__(self) -> None:
            if self.value < 0:
                raise SystemExit

    count = Count(0)
    count.value = -1

    with pytest.raises(Mismatch, match="decoding the value raised SystemExit"):
        ValueCodec(Any, [Count]).pack(count)


def test_a_peer_may_call_a_field_unset_that_it_does_not_send() -> None:
    class Note(pydantic.BaseModel):
        text: str = ""

    assert Note() == ValueCodec(Note).decode(encode({"_unset": ["text"]}))


class TooCheapError(Exception):
    def __init__(self, price: Price) -> None:
        super().__init__("too cheap")
        self.price = price


class Shop:
    async def note(self, price: Price) -> None: ...

    async def take(self, value: Any) -> None: ...

    async def give(self) -> Any:
        return Price(2)

    async def take_all(self, values: AsyncIterator[Any]) -> None:
        async for _ in values:
            pass

    async def give_all(self) -> AsyncIterator[Any]:
        yield Price(2)

    @liferaft.raises(TooCheapError)
    async def refuse(self) -> None:
        raise TooCheapError(Price(2))

    async def fail(self) -> None:
        raise TooCheapError(Price(2))


@pytest.fixture
async def shop() -> AsyncIterator[Shop]:
    network = MemoryNetwork()
    async with await liferaft.aserve(Shop(), "memory:shop", network=network):
        stub = await liferaft.aconnect(Shop, "memory:shop", network=network)
        yield stub
        await liferaft.aclose(stub)


async def test_an_argument_that_would_change_is_refused(shop: Shop) -> None:
    with pytest.raises(liferaft.InvalidArgument, match=rf"Shop.take\(value\): {WOULD_CHANGE}"):
        await shop.take(Price(2))


async def test_a_result_that_would_change_is_refused(shop: Shop) -> None:
    with pytest.raises(liferaft.RemoteError, match=WOULD_CHANGE):
        await shop.give()


async def test_an_item_that_would_change_is_refused_in_both_directions(shop: Shop) -> None:
    async def prices() -> AsyncIterator[Price]:
        yield Price(2)

    with pytest.raises(liferaft.InvalidArgument, match=WOULD_CHANGE):
        await shop.take_all(prices())
    with pytest.raises(liferaft.RemoteError, match=WOULD_CHANGE):
        await anext(shop.give_all())


async def test_a_declared_exception_says_that_such_an_attribute_is_replaced(shop: Shop) -> None:
    with pytest.raises(TooCheapError, match="liferaft replaced price") as raised:
        await shop.refuse()

    assert {"cents": 200} == vars(raised.value)["price"]


async def test_an_undeclared_exception_leaves_such_an_attribute_out(shop: Shop) -> None:
    with pytest.raises(TooCheapError, match="price") as raised:
        await shop.fail()

    assert not hasattr(raised.value, "price")


COUNT = 20


@dataclasses.dataclass
class Trimmed:
    name: str

    def __post_init__(self) -> None:
        self.name = self.name.strip()
        self.length = len(self.name)


def test_unchanged_records_are_compared_by_columns(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(round_trip._Comparison, "compare")
    value = (1, [0.5] * COUNT, {"teas": [Trimmed("tea") for _ in range(COUNT)]})
    codec = ValueCodec(tuple[pydantic.PositiveInt, list[float], dict[str, list[Trimmed]]])

    assert value == codec.decode(encode(codec.pack(value)))


@pytest.mark.parametrize(("name", "changed"), [("name", "tea "), ("length", 0), ("other", 0)])
def test_a_change_in_the_last_of_many_records_is_refused(name: str, changed: object) -> None:
    records = [Trimmed("tea") for _ in range(COUNT)]
    setattr(records[-1], name, changed)

    with pytest.raises(Mismatch, match=rf"\[{COUNT - 1}\]\.{name}"):
        ValueCodec(list[Trimmed]).pack(records)


@dataclasses.dataclass
class Parent:
    children: list[Trimmed]

    def __post_init__(self) -> None:
        for child in self.children:
            vars(child)["parent"] = self


def test_the_columns_end_in_the_first_round_of_a_cycle() -> None:
    children = []

    def judge(cls: type, values: Column, _copies: Column) -> Likeness:
        children.extend(values if cls is Trimmed else [])
        return Likeness.AS_THEIR_PARTS if has_columns(cls) else Likeness.EQUAL

    value, copy = (Parent([Trimmed("tea"), Trimmed("jam")]) for _ in range(2))

    assert not are_alike([value], [copy], judge)
    assert 2 == len(children)


def test_a_cycle_from_a_hook_is_refused() -> None:
    with pytest.raises(RecursionError):
        ValueCodec(Parent).pack(Parent([Trimmed("tea") for _ in range(COUNT)]))


def test_the_columns_accept_no_value_that_is_too_deep_to_compare() -> None:
    @dataclasses.dataclass
    class Deep:
        count: int = 0

        def __post_init__(self) -> None:
            self.chain = functools.reduce(lambda inner, _: [inner], range(5000), list[Any]())

    with pytest.raises(RecursionError):
        ValueCodec(Deep).pack(Deep())
