"""Loading a state never changes a stored field, even if a hook such as `__post_init__` does."""

import dataclasses
import datetime as dt
from collections import OrderedDict
from collections.abc import Callable, Iterator, Mapping, Sequence
from decimal import Decimal
from typing import Annotated, Any

import attrs
import msgspec
import numpy as np
import pydantic
import pytest

from liferaft.serialization.messagepack import encode
from liferaft.serialization.stored.encoding_check import EncodingCheck
from liferaft.serialization.stored.rules import ACTOR, REPLICATED, StateRules
from liferaft.serialization.stored.state_codec import StateCodec
from liferaft.serialization.values import ValueCodec

PRICES: dict[str, int] = {}


@pytest.fixture(autouse=True)
def prices() -> Iterator[None]:
    PRICES["tea"] = 300
    yield
    PRICES.clear()


@dataclasses.dataclass
class Sale:
    item: str
    cents: int = dataclasses.field(init=False)

    def __post_init__(self) -> None:
        self.cents = PRICES[self.item]


@dataclasses.dataclass(frozen=True, slots=True)
class FrozenSale:
    item: str
    cents: int = 0

    def __post_init__(self) -> None:
        object.__setattr__(self, "cents", PRICES[self.item])


@attrs.frozen
class AttrsSale:
    item: str
    cents: int = 0

    def __attrs_post_init__(self) -> None:
        object.__setattr__(self, "cents", PRICES[self.item])


class StructSale(msgspec.Struct, frozen=True):
    item: str
    cents: int = 0

    def __post_init__(self) -> None:
        msgspec.structs.force_setattr(self, "cents", PRICES[self.item])


class ModelSale(pydantic.BaseModel):
    item: str
    cents: int = 0

    def model_post_init(self, _context: Any, /) -> None:
        self.cents = PRICES[self.item]


class ExtraSale(pydantic.BaseModel, extra="allow"):
    item: str

    def model_post_init(self, _context: Any, /) -> None:
        self.cents = PRICES[self.item]


def reloaded(value: object, rules: StateRules = ACTOR) -> Any:
    """Store a value, raise the price, load the value, and check that it can be stored again."""
    codec = StateCodec(list.__class_getitem__(type(value)), rules)
    body = codec.encode([value], "sales", EncodingCheck())
    PRICES["tea"] = 450
    loaded = codec.decode(body)
    assert body == codec.encode(loaded, "sales", EncodingCheck())
    return loaded[0]


@pytest.mark.parametrize("rules", [ACTOR, REPLICATED], ids=["actor", "replicated"])
@pytest.mark.parametrize("cls", [Sale, FrozenSale, AttrsSale, StructSale, ModelSale])
def test_a_stored_field_wins_over_a_hook(cls: Any, rules: StateRules) -> None:
    assert 300 == reloaded(cls(item="tea"), rules).cents


def test_an_extra_field_of_a_model_wins_too() -> None:
    assert 300 == reloaded(ExtraSale(item="tea")).cents


@dataclasses.dataclass
class Line:
    item: str
    cents: int = 0


@dataclasses.dataclass
class Order:
    lines: list[Line]
    prices_seen: list[int] = dataclasses.field(default_factory=list)

    def __post_init__(self) -> None:
        self.prices_seen.append(PRICES["tea"])
        for line in self.lines:
            line.cents = PRICES[line.item]
        self.count = len(self.lines)


def test_a_hook_changes_no_stored_field_in_place() -> None:
    order = reloaded(Order([Line("tea")]))

    assert [Line("tea", 300)] == order.lines
    assert [300] == order.prices_seen


def test_a_hook_still_sets_an_attribute_that_is_no_field() -> None:
    assert 1 == reloaded(Order([Line("tea")])).count


def test_a_hook_still_sets_a_field_that_is_not_stored() -> None:
    assert 300 == StateCodec(FrozenSale, ACTOR).decode(encode(({"item": "tea"}, {}))).cents


@dataclasses.dataclass
class Spoiling:
    counts: list[Any]
    names: list[str]

    def __post_init__(self) -> None:
        self.names += self.counts


def test_a_hook_that_adds_a_value_of_another_type_changes_nothing() -> None:
    body = encode(({"counts": [1], "names": []}, {}))

    assert [] == StateCodec(Spoiling, ACTOR).decode(body).names


def test_a_model_gets_no_attribute_for_the_names_of_its_unset_fields() -> None:
    class Noted(ModelSale):
        note: str = ""

    assert ["item", "cents", "note"] == list(vars(reloaded(Noted(item="tea"))))


def test_a_hook_still_decides_in_a_call() -> None:
    assert 300 == ValueCodec(Sale).decode(encode({"item": "tea", "cents": 1})).cents


NOON = dt.datetime(2030, 1, 1, 12, tzinfo=dt.UTC)


@pytest.mark.parametrize(
    ("hint", "stored", "change"),
    [
        (int, 1, bool),
        (float, 2.0, int),
        (float, 2, int),
        (float, 2.5, np.float64),
        (float, -0.0, abs),
        (str, "1.5", Decimal),
        (Decimal, Decimal("1.50"), Decimal.normalize),
        (bytes, b"a", bytearray),
        (Annotated[bytes, msgspec.Meta(max_length=4)], b"a", bytearray),
        (Sequence[int], [1], tuple),
        (set[int], {1}, frozenset),
        (Any, [1], tuple),
        (Mapping[str, int], {"a": 1}, OrderedDict),
        (dict[str, int], {"1": 1}, lambda _: {Decimal(1): 1}),
        (dict[int, str], {1: "1"}, lambda _: {1: Decimal(1)}),
        (dt.datetime, NOON, lambda at: at.astimezone(dt.timezone(dt.timedelta(hours=1)))),
        (dt.datetime, NOON, lambda at: at.replace(fold=1)),
    ],
)
def test_a_hook_cannot_replace_a_field_by_a_similar_value(
    hint: Any, stored: object, change: Callable[[Any], object]
) -> None:
    def hook(box: Any) -> None:
        box.value = change(box.value)

    fields = [("value", hint), ("weight", float)]
    old = dataclasses.make_dataclass("Box", fields)
    new = dataclasses.make_dataclass("Box", fields, namespace={"__post_init__": hook})
    body = StateCodec(old, ACTOR).encode(old(stored, 0.5), "box", EncodingCheck())

    assert repr(old(stored, 0.5)) == repr(StateCodec(new, ACTOR).decode(body))


@dataclasses.dataclass
class Bill:
    sales: list[Sale]
    cents: int

    def __post_init__(self) -> None:
        if self.cents != sum(each.cents for each in self.sales):
            raise ValueError("wrong total")


def test_a_hook_checks_the_stored_fields_of_nested_records() -> None:
    assert 300 == reloaded(Bill([Sale("tea")], 300)).sales[0].cents


def test_a_hook_still_refuses_an_invalid_record() -> None:
    with pytest.raises(ValueError, match="wrong total"):
        StateCodec(Bill, ACTOR).decode(encode(({"sales": [], "cents": 1}, {})))


@pytest.mark.parametrize("count", [1, 2])
def test_an_attribute_from_a_hook_hides_no_field_that_only_the_class_holds(count: int) -> None:
    @dataclasses.dataclass
    class Taxed:
        rate: int = dataclasses.field(init=False, default=19)

        def __post_init__(self) -> None:
            self.label = "taxed"

    value = [Taxed() for _ in range(count)]
    body = StateCodec(list[Taxed], ACTOR).encode(value, "sales", EncodingCheck())

    assert [{"rate": 19}] * count == msgspec.msgpack.decode(body)[0]


def test_a_field_of_a_model_stays_unset_if_a_hook_assigns_it() -> None:
    body = encode(({"item": "tea", "cents": 0, "_unset": ["cents"]}, {}))

    assert {"item"} == StateCodec(ModelSale, ACTOR).decode(body).model_fields_set


def test_the_quick_check_of_times_refuses_a_value_of_another_class() -> None:
    with pytest.raises(ValueError, match="Expected `datetime`, got `time`"):
        ValueCodec(list[dt.datetime]).pack([NOON, dt.time()])


@attrs.define(slots=False)
class Labelled:
    name: str

    def __attrs_post_init__(self) -> None:
        self.label = self.name.title()


def test_an_attribute_from_the_hook_of_an_attrs_class_is_not_stored() -> None:
    value = [Labelled("tea"), Labelled("jam")]

    body = StateCodec(list[Labelled], ACTOR).encode(value, "lines", EncodingCheck())

    assert [{"name": "tea"}, {"name": "jam"}] == msgspec.msgpack.decode(body)[0]


RIGHTS = ["read"]


@dataclasses.dataclass
class Account:
    rights: list[str]

    def __post_init__(self) -> None:
        self.rights = RIGHTS


class UntrackedAccount(msgspec.Struct, gc=False):
    rights: list[str]

    def __post_init__(self) -> None:
        self.rights = RIGHTS


@pytest.mark.parametrize("cls", [Account, UntrackedAccount])
def test_a_hook_cannot_replace_a_field_by_an_equal_global_object(cls: type) -> None:
    account: Any = StateCodec(cls, ACTOR).decode(encode(({"rights": ["read"]}, {})))

    assert ["read"] == account.rights
    assert account.rights is not RIGHTS


@pytest.mark.parametrize("has_slots", [False, True])
@pytest.mark.parametrize("hooks", [{}, {"__post_init__": lambda _: None}], ids=["plain", "hook"])
def test_each_change_of_a_loaded_record_is_stored(
    hooks: dict[str, Any], *, has_slots: bool
) -> None:
    base = type("WithDict", (), hooks)
    line: Any = dataclasses.make_dataclass("Line", [("count", int)], bases=(base,), slots=has_slots)
    codec = StateCodec(list[line], ACTOR)
    lines: Any = codec.decode(encode(([{"count": 0}, {"count": 0}], {})))

    for count in (1, 2):
        lines[0].count = count
        body = codec.encode(lines, "lines", EncodingCheck())

        assert [{"count": count}, {"count": 0}] == msgspec.msgpack.decode(body)[0]
