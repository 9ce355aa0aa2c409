"""Values that change by encoding and decoding are found, named, and refused."""

import enum
from collections import OrderedDict, defaultdict
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from typing import Any, NamedTuple
from uuid import UUID
from zoneinfo import ZoneInfo

import attrs
import msgspec
import pydantic
import pytest

from liferaft.errors import ConfigurationError
from liferaft.serialization.stored import encoding_check
from liferaft.serialization.stored.encoding_check import EncodingCheck, restore_ints
from liferaft.serialization.types.custom import CODECS, CustomCodec


@pytest.fixture(autouse=True, params=[1, 1000], ids=["by columns", "one by one"])
def column_length_min(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Try each way to compare, although the values of these tests are small."""
    monkeypatch.setattr(encoding_check, "_COLUMN_LENGTH_MIN", request.param)


class Colour(enum.Enum):
    RED = "red"


class Rank(enum.IntEnum):
    LOW = 1


class Planet(enum.Enum):
    """The members have more attributes than their values."""

    EARTH = "earth"

    def __init__(self, name: str) -> None:
        self.weight = 5.97


class Point(NamedTuple):
    x: int
    y: float = 0.5


@dataclass
class Item:
    text: str
    tags: set[str] = field(default_factory=set)


@dataclass(frozen=True)
class Frozen:
    text: str


class Special(Item):
    pass


class Node(msgspec.Struct):
    items: list[Item]


class Fact(msgspec.Struct, frozen=True):
    text: str


def come_back(value: object, hint: Any) -> None:
    after = msgspec.msgpack.decode(msgspec.msgpack.encode(value), type=hint)
    ints = EncodingCheck().compare(value, after, "Bank.it")

    assert repr(value) == repr(restore_ints(after, ints))


@pytest.mark.parametrize(
    ("value", "hint"),
    [
        ({b"k": b"v"}, dict[bytes, bytes]),
        ({(1, "a"): [None, True]}, dict[tuple[int, str], list[bool | None]]),
        ({frozenset({1, 2}): {3, 4}}, dict[frozenset[int], set[int]]),
        ([float("nan"), -0.0], list[float]),
        ([Item("a", {"x"})], list[Item]),
        ({Frozen("a"): Node([Item("b")])}, dict[Frozen, Node]),
        ({Point(1): Point(2, 1.5)}, dict[Point, Point]),
        ([Colour.RED, None], list[Colour | None]),
        ({Rank.LOW: 1}, dict[Rank, int]),
        ([Decimal("1.00"), Decimal("sNaN")], list[Decimal]),
        (UUID(int=7), UUID),
        ([datetime(2020, 1, 1, tzinfo=UTC), datetime(2020, 1, 1)], list[datetime]),  # noqa: DTZ001 - one without a zone
        ((date(2020, 1, 1), time(1, 2), timedelta(days=-1)), tuple[date, time, timedelta]),
        (bytearray(b"x"), bytearray),
    ],
)
def test_all_types_of_msgspec_are_restored(value: object, hint: object) -> None:
    come_back(value, hint)


FROM_ROME = datetime(2020, 1, 1, tzinfo=timezone(timedelta(hours=1)))


@pytest.mark.parametrize(
    ("value", "hint", "what"),
    [
        ({"a": defaultdict(int)}, dict[str, dict[str, int]], r"it\['a'\] has the type defaultd"),
        (OrderedDict({1: 2}), dict[int, int], "Bank.it has the type OrderedDict"),
        ([{3}], list[set[float]], r"it\[0\] has an int where a float is declared"),
        ((1,), list[int], "the type tuple, and would become list"),
        ([Special("a")], list[Item], r"it\[0\] has the type Special"),
        (Node([Item("a")]), dict[str, Any], "the type Node"),
        ([FROM_ROME], list[datetime], r"it\[0\] is .*3600.*, and would become .*utc"),
        (Rank.LOW, float, "the type Rank, and would become float"),
        (Rank.LOW, int, "the type Rank, and would become int"),
    ],
)
def test_a_value_that_changes_by_encoding_is_named(value: object, hint: object, what: str) -> None:
    with pytest.raises(ConfigurationError, match=what):
        come_back(value, hint)


def test_additional_attributes_of_a_record_are_found() -> None:
    item = Item("a")
    item.note = "remember"  # type: ignore[attr-defined] # on purpose

    with pytest.raises(ConfigurationError, match=r"Bank\.it\.note is no field"):
        come_back(item, Item)


@pytest.mark.parametrize(
    ("before", "after", "what"),
    [
        ([1], [1, 2], "has 1 elements, and would have 2"),
        ({1: 1}, {}, "has 1 elements, and would have 0"),
        ({1: 1, "a": 1}, {"a": 1, 1: 1}, r"the key 1 of Bank\.it has the type int"),
        ({1, 2}, {1}, "has 2 elements, and would have 1"),
        ({1, 2}, {1, 3}, "would lose 2"),
        (Colour.RED, None, "the type Colour"),
        (Item("a"), Item("a", {"b"}), r"Bank\.it\.tags has 0 elements, and would have 1"),
    ],
)
def test_differences_in_number_and_order_are_found(
    before: object, after: object, what: str
) -> None:
    with pytest.raises(ConfigurationError, match=what):
        EncodingCheck().compare(before, after, "Bank.it")


SHARED: list[object] = [[1], {1: 1}, {1}, bytearray(), Item("a"), Node([])]


@pytest.mark.parametrize("shared", SHARED, ids=lambda shared: type(shared).__name__)
def test_a_value_with_two_references_is_refused(shared: object) -> None:
    """After decoding, a command that changes one of them would no longer change the other."""
    with pytest.raises(
        ConfigurationError, match=r"it\[1\] is a .* that is also in another part of the state"
    ):
        come_back([shared, shared], list[type(shared)])  # type: ignore[misc] # made at run time


class PlainAccount:
    pass


@attrs.define(eq=False)
class AttrsAccount:
    balance: int = 0


class ModelAccount(pydantic.BaseModel):
    balance: int = 0

    def __hash__(self) -> int:
        return 1


@pytest.mark.parametrize("cls", [PlainAccount, AttrsAccount, ModelAccount])
def test_a_hash_does_not_allow_two_references(cls: type, monkeypatch: pytest.MonkeyPatch) -> None:
    codec = CustomCodec(PlainAccount, lambda _: 0, lambda _: PlainAccount())
    monkeypatch.setitem(CODECS, PlainAccount, codec)
    shared = cls()

    with pytest.raises(ConfigurationError, match="also in another part of the state"):
        EncodingCheck().compare([shared, shared], [cls(), cls()], "Bank.it")


def test_a_value_that_decodes_to_itself_may_be_shared(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(CODECS, ZoneInfo, CustomCodec(ZoneInfo, str, ZoneInfo))

    EncodingCheck().compare(2 * [ZoneInfo("UTC")], 2 * [ZoneInfo("UTC")], "Bank.it")


def test_sharing_is_found_between_attributes_and_objects_too() -> None:
    encoding_check = EncodingCheck()
    shared = [1]
    encoding_check.compare(shared, [1], "Bank.it")

    with pytest.raises(
        ConfigurationError, match=r"Shop\.it is a list that is also in another part"
    ):
        encoding_check.compare(shared, [1], "Shop.it")


@pytest.mark.parametrize("shared", [Frozen("a"), Fact("a"), (1, 2), Point(1), "text", Colour.RED])
def test_immutable_values_may_be_shared(shared: object) -> None:
    come_back([shared, shared], list[type(shared)])  # type: ignore[misc] # made at run time


class Weights(NamedTuple):
    one: float
    other: float = 0


@dataclass(frozen=True)
class Measured:
    weight: float
    history: list[float] = field(default_factory=list, hash=False)


class Scale(msgspec.Struct, frozen=True):
    limit: float
    by_weight: dict[float, Measured | None]


@pytest.mark.parametrize(
    ("value", "hint"),
    [
        (3, float),
        ([0.5, 1, 2.0, 3], list[float]),
        ({1: 2.0, 2.0: 3}, dict[float, float]),
        ([Weights(1, 2.0), Weights(1.5)], list[Weights]),
        ({(1, 2.0): (3.5, 4)}, dict[tuple[int, float], tuple[float, float]]),
        (({1.5, 2.5}, {"a": 1, "b": 2.0}), tuple[set[float], dict[str, float]]),
        (
            {"a": (1.0, Measured(1, [2, 3.0]), {4: None, 5.0: Measured(6.0)})},
            dict[str, tuple[float, Measured, dict[float, Measured | None]]],
        ),
        (Scale(1, {2: Measured(3.5, [4]), 0.25: None, 5.0: Measured(2**60 + 1)}), Scale),
        ({Measured(1): 2, Measured(3.0): 1}, dict[Measured, float]),
        (2**63 + 1, float),
        ([Planet.EARTH, 1], list[Planet | float]),
    ],
)
def test_an_int_where_a_float_is_declared_comes_back_as_an_int(value: Any, hint: Any) -> None:
    """Type checkers permit it, it is frequent, and clients see the difference in replies."""
    come_back(value, hint)


def test_the_floats_of_each_state_are_numbered_from_the_first_on() -> None:
    encoding_check = EncodingCheck()

    assert {1: 2} == encoding_check.compare([0.5, 2], [0.5, 2.0], "Bank.it")
    assert {0: 3} == encoding_check.compare(3, 3.0, "Bank.other")


def test_a_state_with_its_own_restore_method_may_share_values() -> None:
    shared = [1]

    EncodingCheck(may_share=True).compare([shared, shared], [[1], [1]], "Bank.snapshot()")


@dataclass
class Account:
    owner: str
    balance: float = 0.0


@dataclass
class Closing(Account):
    is_open: bool = field(default=True, init=False)  # a class attribute until it is set


class Entry(msgspec.Struct):
    text: str
    amount: float = 0.0


class Twin(msgspec.Struct):
    """Has the same fields as an entry, but is another class."""

    text: str
    amount: float = 0.0


class Single(msgspec.Struct):
    amount: float


PLAIN_RECORDS = (Account, Closing, Entry, Single, Frozen, Fact)


@pytest.mark.parametrize("record", PLAIN_RECORDS)
def test_many_records_of_plain_values_come_back(record: Any) -> None:
    values = [record(0.5 if record is Single else "a") for _ in range(3)]

    come_back(values, list[record])
    come_back(dict(enumerate(values)), dict[int, record])


@pytest.mark.parametrize("record", [Account, Entry])
def test_the_floats_of_many_records_are_numbered_record_by_record(record: Any) -> None:
    come_back([record("a", 0.5), record("b", 1.5), record("c", 2)], list[record])
    come_back(([record("a", 0.5), record("b", 1.5)], [0.5, 3]), tuple[list[record], list[float]])


@pytest.mark.parametrize("record", [Account, Entry, Single])
def test_a_record_with_two_references_among_many_is_found(record: Any) -> None:
    values = [record(0.5 if record is Single else "a") for _ in range(3)]

    with pytest.raises(
        ConfigurationError, match=rf"it\[3\] is a {record.__name__} that is also in another"
    ):
        come_back([*values, values[0]], list[record])
    with pytest.raises(
        ConfigurationError, match=rf"it\[1\]\[0\] is a {record.__name__} that is also"
    ):
        come_back([values, values[1:]], list[list[record]])
    EncodingCheck(may_share=True).compare([values[0], values[0]], values[1:], "Bank.snapshot()")


def test_additional_attributes_of_one_of_many_records_are_found() -> None:
    accounts = [Account("a"), Account("b")]
    accounts[1].note = "remember"  # type: ignore[attr-defined] # on purpose

    with pytest.raises(ConfigurationError, match=r"Bank\.it\[1\]\.note is no field"):
        come_back(accounts, list[Account])


def test_additional_attributes_are_found_if_a_default_is_omitted() -> None:
    accounts = [Closing("a"), Closing("b")]
    for account in accounts:
        account.note = "remember"  # type: ignore[attr-defined] # on purpose

    with pytest.raises(ConfigurationError, match=r"Bank\.it\[0\]\.note is no field"):
        come_back(accounts, list[Closing])


def test_a_type_that_one_of_many_records_does_not_keep_is_named() -> None:
    entries, mixed = [Entry("a"), Entry("b")], [Entry("a"), Twin("b")]
    with pytest.raises(
        ConfigurationError, match=r"it\[1\] has the type Entry, and would become Twin"
    ):
        EncodingCheck().compare(entries, mixed, "Bank.it")
    with pytest.raises(
        ConfigurationError, match=r"it\[1\] has the type Twin, and would become Entry"
    ):
        EncodingCheck().compare(mixed, entries, "Bank.it")
    entries = [Entry("a"), Entry(Rank.LOW)]  # type: ignore[arg-type] # on purpose
    with pytest.raises(
        ConfigurationError, match=r"it\[1\]\.text has the type Rank, and would become"
    ):
        EncodingCheck().compare(entries, [Entry("a"), Entry("b")], "Bank.it")
