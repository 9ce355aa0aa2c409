"""Loading a state never changes a stored field, even if a hook such as `__post_init__` does."""

import dataclasses
from collections.abc import Iterator
from typing import Any

import attrs
import msgspec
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
