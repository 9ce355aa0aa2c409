"""A quick check of many values never accepts what the ordinary check of each value refuses."""

import contextlib
import copy
import dataclasses
import datetime as dt
import enum
import functools
import math
import sys
from collections import OrderedDict, deque
from collections.abc import Callable, Iterator, Sequence
from decimal import Decimal
from types import GenericAlias
from typing import Any, ClassVar, NamedTuple, NotRequired

import attrs
import msgspec
import pydantic
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from typing_extensions import TypedDict

import liferaft
from liferaft.errors import ConfigurationError
from liferaft.serialization.converters import round_trip
from liferaft.serialization.converters.base import Converter
from liferaft.serialization.converters.collections import DictConverter
from liferaft.serialization.converters.records import RecordConverter
from liferaft.serialization.converters.untyped import AnyConverter
from liferaft.serialization.errors import Mismatch
from liferaft.serialization.messagepack import encode
from liferaft.serialization.modes import Mode
from liferaft.serialization.packing import Packing
from liferaft.serialization.stored import encoding_check
from liferaft.serialization.stored.encoding_check import EncodingCheck
from liferaft.serialization.values import ENCODING_ERRORS, ValueCodec
from tests.rpc.values import Money
from tests.serialization.test_round_trip import EXAMPLES, Example, Text

COUNT = 10
"""So many values are enough for each quick check."""


class Color(enum.Enum):
    RED = "red"
    BLUE = "blue"


@dataclasses.dataclass
class Box:
    content: Any


@dataclasses.dataclass
class Crate:
    content: Any


@dataclasses.dataclass(frozen=True, slots=True)
class FrozenBox:
    content: Any


@dataclasses.dataclass(slots=True)
class SlotBox(Box):
    """It has a slot for its field, and also a `__dict__`."""

    content: Any


@dataclasses.dataclass
class Shelf(Sequence[int]):
    """A record that is compared by its items, which are not in a field."""

    __slots__ = ("items", "label")
    label: str
    items: ClassVar[Any]  # The slot is no field.

    def __len__(self) -> int:
        return len(self.items)

    def __getitem__(self, index: Any) -> Any:
        return self.items[index]


def shelf(*items: int) -> Shelf:
    made = Shelf("a")
    made.items = items  # type: ignore[misc] # It is a slot.
    return made


@dataclasses.dataclass
class Weight:
    """A record with a codec, whose float a state does not count."""

    grams: float


liferaft.codec(Weight, lambda weight: weight.grams, Weight)


@attrs.define
class AttrsBox:
    content: Any


class StructBox(msgspec.Struct):
    content: Any


class ModelBox(pydantic.BaseModel):
    content: Any


class TupleBox(NamedTuple):
    content: Any


def with_entries(record: object, **entries: object) -> object:
    vars(record).update(entries)
    return record


NOON = dt.datetime(2026, 1, 2, 12, tzinfo=dt.UTC)
LEAVES = [None, True, 1, 0.5, math.nan, "a", b"a", (), {1}, NOON, Decimal(1), Color.RED, Money(1)]
NEARLY_EQUAL = [
    (0.5, 0.5),
    (1, 2),
    (1, 1.0),
    (True, 1),
    ("a", "b"),
    ({1}, {2}),
    (Color.RED, Color.BLUE),
    (Money(1), Money(2)),
    (Decimal("1.0"), Decimal(1)),
    (NOON, NOON.astimezone(dt.timezone(dt.timedelta(hours=1)))),
    ([1], [2]),
    ([1], (1,)),
    ({"a": 1}, {"b": 1}),
    ({"a": 1}, {"a": 2}),
    ({"a": 1, "b": 1}, {"b": 1, "a": 1}),
    ([[Box(1)], []], [[], [Box(1)]]),
    (Box(1), Crate(1)),
    (shelf(1), shelf(2)),
    (Weight(0.5), Weight(0.5)),
    ({"a": Box(1)}, ["a"]),
    (Box(1), with_entries(Box(1), label=1)),
    (with_entries(Box(1), label=1), Box(1)),
    (with_entries(Box(1), label=1), with_entries(Box(1), label=2)),
    (with_entries(SlotBox(1), content=1), with_entries(SlotBox("a"), content=1)),
    (FrozenBox(1), FrozenBox(2)),
    (ModelBox(content=1), ModelBox(content=2)),
    ([[1]] * 2, [[1], [1]]),
]
WRAPPERS: list[Callable[[Any], Any]] = [
    lambda item: [item],
    lambda item: [0.5, item, Box(0.5)],
    lambda item: (item, "a"),
    lambda item: deque([item]),
    lambda item: {"key": item},
    lambda item: OrderedDict(key=item),
    lambda item: ModelBox(content=item),
    *(Box, FrozenBox, SlotBox, AttrsBox, StructBox, TupleBox),
]


def wrapped(item: object, wrappers: list[Callable[[Any], Any]]) -> object:
    return functools.reduce(lambda inner, wrap: wrap(inner), wrappers, copy.deepcopy(item))


@st.composite
def rows_with(draw: st.DrawFn, pair: tuple[Any, Any]) -> tuple[list[Any], list[Any]]:
    """Return two lists of rows that have the same form, and differ only by the pair, in one row."""
    wrappers = draw(st.lists(st.sampled_from(WRAPPERS), max_size=3))
    usual = draw(st.sampled_from(LEAVES) | st.sampled_from(pair))
    place = draw(st.integers(0, COUNT - 1))
    values, copies = (
        [wrapped(odd if index == place else usual, wrappers) for index in range(COUNT)]
        for odd in pair
    )
    return values, copies


def outcome(work: Callable[[], object]) -> str:
    try:
        return repr(work())
    except (ConfigurationError, *ENCODING_ERRORS) as error:
        return f"refused: {error!r}"


@pytest.mark.parametrize("pair", NEARLY_EQUAL)
@settings(max_examples=30)
@given(data=st.data())
def test_a_sent_value_that_differs_from_its_copy_fails_by_columns_too(
    pair: tuple[Any, Any], data: st.DataObject
) -> None:
    values, copies = data.draw(rows_with(pair))

    def check() -> None:
        round_trip.check_round_trip(values, None, Packing(), lambda _: copies, Mode.CALL, ())

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(round_trip, "are_alike", lambda *_: False)
        ordinary = outcome(check)

    assert ordinary == outcome(check)


@pytest.mark.parametrize("pair", NEARLY_EQUAL)
@settings(max_examples=30)
@given(data=st.data())
def test_a_state_has_the_same_faults_and_ints_with_and_without_columns(
    pair: tuple[Any, Any], data: st.DataObject
) -> None:
    values, copies = data.draw(rows_with(pair))

    def compare() -> object:
        check = EncodingCheck()
        # The place of the last int shows how many floats were counted.
        ints = check.compare((values, 2), (copies, 2.0), "state")
        return ints, sorted(check._seen)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(encoding_check, "are_alike", lambda *_: False)
        ordinary = outcome(compare)

    assert ordinary == outcome(compare)


class Line(TypedDict):
    count: int
    note: NotRequired[str]


UNTYPED = st.recursive(
    st.sampled_from(
        [*LEAVES, Text("a"), bytearray(b"a"), {Text("a"): 1}, {(1,): 1}, {dt.date.min: 1}]
    ),
    lambda items: st.sampled_from(WRAPPERS[:6]).flatmap(items.map),
    max_leaves=3,
)
OF_DICTS = [Any, list[Any], *(list[dict[key, Any]] for key in (str, int, complex, Any))]  # type: ignore[valid-type] # made at run time
LINES = [{"count": 1}, {"note": "a"}, {"count": "1"}, {"count": 1, "note": "a", "other": 1}]


@st.composite
def many_values(draw: st.DrawFn) -> tuple[Any, list[Any]]:
    """Return an annotation, and values of which some may not fit it."""
    kind = draw(st.sampled_from(["example", "untyped", "typed dict"]))
    if kind == "example":
        drawn: Example = draw(EXAMPLES)
        return GenericAlias(list, drawn.hint), [drawn.sent] * COUNT
    if kind == "untyped":
        key = draw(st.sampled_from(["a", 1, Text("a"), 1j, (1, dt.date.min)]))
        return draw(st.sampled_from(OF_DICTS)), [{}] * 2 * COUNT + [{key: draw(UNTYPED)}]
    return list[Line], [{"count": 1, "note": "a"}] * COUNT + [draw(st.sampled_from(LINES))]


@contextlib.contextmanager
def without_quick_checks() -> Iterator[None]:
    def constant(value: object) -> property:
        return property(lambda _: value, lambda _self, _value: None)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(AnyConverter, "are_passthrough", lambda *_: False)
        patch.setattr(RecordConverter, "are_passthrough", lambda *_: False)
        patch.setattr(Converter, "needs_unpack", constant(True))
        patch.setattr(DictConverter, "_skipped", constant(frozenset()), raising=False)
        yield


@settings(max_examples=200)
@given(many_values(), st.sampled_from([Mode.CALL, Mode.STATE]))
@example((list[dict[int, Any]], [{"a": 1}]), Mode.CALL)
@example((list[dict[complex, int]], [{1j: 1}]), Mode.CALL)
@example((Any, [{"a": [1]}] * COUNT + [{(1,): 1, Text("a"): 1}]), Mode.CALL)
@example((list[Line], [{"count": 1, "note": "a"}] * COUNT + LINES[-1:]), Mode.CALL)
def test_a_value_has_the_same_bytes_and_copy_with_and_without_quick_checks(
    annotated: tuple[Any, list[Any]], mode: Mode
) -> None:
    hint, value = annotated

    def transfer() -> object:
        codec = ValueCodec(hint, mode=mode)
        data = encode(codec.pack(value))
        # `decode` would leave most of these values to msgspec alone.
        return data, codec._decode_converted(data)

    with without_quick_checks():
        ordinary = outcome(transfer)

    assert ordinary == outcome(transfer)


def test_a_wide_value_that_contains_itself_is_refused() -> None:
    value: list[Any] = []
    value += [value] * 100_000

    with pytest.raises(RecursionError):
        ValueCodec(Any).pack(value)


def test_plain_nested_values_are_not_copied() -> None:
    documents = [{"user": {"roles": ["a"]}} for _ in range(COUNT)]
    boxes = [Box(each) for each in documents]

    assert ValueCodec(Any).pack(documents) is documents
    assert ValueCodec(list[Box]).pack(boxes) is boxes


def test_a_flat_dict_is_sent_although_another_thread_resizes_it() -> None:
    counts: dict[str, Any] = {"a": 1, "b": 2}

    def resize(frame: Any, _event: str, _argument: object) -> Any:
        """Do what another thread may do between any two lines of the quick check."""
        if frame.f_code.co_name != "are_plain":
            return None
        counts[f"key {len(counts)}"] = 0
        return resize

    codec = ValueCodec(Any)
    earlier = sys.gettrace()
    sys.settrace(resize)
    try:
        packed = codec.pack(counts)
    finally:
        sys.settrace(earlier)

    assert len(counts) > 2
    assert packed is counts


def test_the_receiver_checks_the_limit_of_a_bool_in_a_record() -> None:
    class Order(TypedDict):
        counts: dict[str, list[tuple[pydantic.PositiveInt | None]]]

    with pytest.raises(Mismatch, match=">= 1"):
        ValueCodec(Order).decode(encode({"counts": {"tea": [[False]]}}))
