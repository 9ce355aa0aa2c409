"""Each converter with children passes its `Packing` on, so that no note of a child gets lost."""

from collections import OrderedDict, deque
from dataclasses import dataclass
from typing import Any, NamedTuple

import pydantic
import pytest
from typing_extensions import TypedDict

from liferaft.serialization.long_lists.columns import ROWS_MIN
from liferaft.serialization.packing import Packing
from liferaft.serialization.types.custom import CODECS, CustomCodec
from liferaft.serialization.values import ValueCodec


@dataclass
class Price:
    amount: float


class Unsendable: ...


@dataclass
class Offer:
    amount: float | Unsendable = 0.0


class Point(NamedTuple):
    x: float


class Measured(TypedDict):
    amount: float


class Named(TypedDict):
    name: str


class Model(pydantic.BaseModel):
    amount: float


class Length:
    def __init__(self, meters):
        self.meters = meters


def meters_of(length) -> float:
    return length.meters


CASES = {
    "list": (list[float], lambda n: [n, 0.5]),
    "list of one": (list[float], lambda n: [n]),
    "tuple": (tuple[str, float], lambda n: ("a", n)),
    "key": (dict[float, str], lambda n: {n: "a"}),
    "dict": (dict[str, float], lambda n: {"a": n}),
    "deque": (deque[float], lambda n: deque([n])),
    "record": (Price, Price),
    "unsendable field": (Offer, Offer),
    "named tuple": (Point, Point),
    "union": (float | None, lambda n: n),
    "tag": (Price | Model, Price),
    "rivals": (Measured | Named, lambda n: {"amount": n}),
    "codec": (Length, Length),
    "rows of models": (list[Model], lambda n: [Model.model_construct(amount=n)] * ROWS_MIN),
    "Any": (Any, Price),
    "Any, known already": (Any, lambda n: [Price(0.5), Price(n)]),
    "dict under Any": (Any, lambda n: {"a": Price(n)}),
    "container under Any": (Any, lambda n: OrderedDict(a=Price(n))),
    "view under Any": (Any, lambda n: {"a": Price(n)}.values()),
}


@pytest.mark.parametrize("number", [1, 1.0])
@pytest.mark.parametrize("name", CASES)
def test_a_note_of_an_inner_converter_reaches_the_caller(name, number, monkeypatch):
    monkeypatch.setitem(CODECS, Length, CustomCodec(Length, meters_of, Length))
    hint, make = CASES[name]
    packing = Packing()

    ValueCodec(hint, [Price]).converter.pack(make(number), packing)

    assert (type(number) is int) == packing.has_widened_int


def test_a_union_with_rivals_forgets_its_choices_after_each_value():
    packing = Packing()

    ValueCodec(list[Measured | Named]).converter.pack([{"name": "a"}], packing)

    assert packing.choices is None
