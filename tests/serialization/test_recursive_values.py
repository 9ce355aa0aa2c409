"""The work for a recursive value grows with its size, and does not double with each level."""

import functools
from dataclasses import dataclass, field
from typing import Any

import pydantic
import pytest
from typing_extensions import TypedDict

from liferaft.serialization.converters.records import RecordConverter
from liferaft.serialization.errors import Mismatch
from liferaft.serialization.messagepack import encode
from liferaft.serialization.modes import Mode
from liferaft.serialization.stored.encoding_check import EncodingCheck
from liferaft.serialization.stored.rules import ACTOR
from liferaft.serialization.stored.state_codec import StateCodec
from liferaft.serialization.values import ValueCodec
from tests.support.json_codec import json_codec

DEPTH = 10


class Number(TypedDict):
    next: "Number | Text | None"
    value: int


class Text(TypedDict):
    next: "Number | Text | None"
    value: str


class Leaf:
    """Counts how often a comparison reaches it."""

    __slots__ = ()
    visits = 0

    def __eq__(self, other):
        Leaf.visits += 1
        return type(other) is Leaf

    def __repr__(self):
        Leaf.visits += 1
        return "Leaf"

    def __hash__(self):
        return 0


class Cached(pydantic.BaseModel, frozen=True):
    children: tuple["Cached", ...] = ()
    weight: float = 0

    @functools.cached_property
    def first(self):
        return self.children[:1] or Leaf()

    def model_post_init(self, _):
        assert self.first


class Private(pydantic.BaseModel, frozen=True):
    children: tuple["Private", ...] = ()
    weight: float = 0
    _first: Any = None

    def model_post_init(self, _):
        self._first = self.children[:1] or Leaf()


@dataclass(frozen=True)
class Derived:
    children: tuple["Derived", ...] = ()
    weight: float = 0

    def __post_init__(self):
        object.__setattr__(self, "first", self.children[:1] or Leaf())


class Linked(pydantic.BaseModel):
    """Its `==` ignores a cycle, and a model that differs from its copy."""

    children: tuple["Linked", ...] = ()
    note: Private | None = None
    _parent: Any = None

    def model_post_init(self, _):
        for child in self.children:
            child._parent = self

    def __eq__(self, other):
        return self.children == other.children

    __hash__ = None


@dataclass
class Ignoring:
    note: Private = field(compare=False)


class Noted(pydantic.BaseModel):
    tree: Private
    ignored: Ignoring


def chain(last):
    value = {"next": None, "value": last}
    for _ in range(DEPTH):
        value = {"next": value, "value": "x"}
    return value


def tree(cls):
    return functools.reduce(lambda child, _: cls(children=(child,)), range(DEPTH), cls())


@pytest.fixture
def packed(monkeypatch):
    """The values that the converters of records get."""
    values, pack = [], RecordConverter.pack
    monkeypatch.setattr(RecordConverter, "pack", lambda c, v, p: values.append(v) or pack(c, v, p))
    return values


@pytest.mark.parametrize("mode", [Mode.CALL, Mode.STORED_CALL, Mode.STATE])
def test_a_union_of_typed_dicts_packs_each_level_a_few_times(packed, mode):
    codec = ValueCodec(Number | Text, mode=mode)

    assert chain("x") == codec.decode(encode(codec.pack(chain("x"))))
    assert len(packed) <= 5 * DEPTH


def test_a_response_packs_each_level_a_few_times(packed):
    response = json_codec(Number | Text, mode=Mode.RESPONSE).encode(chain("x"))

    assert chain("x") == json_codec(Number | Text).decode(response)
    assert len(packed) <= 5 * DEPTH


def test_a_wrong_value_is_refused_as_quickly_and_with_its_path(packed):
    with pytest.raises(Mismatch) as raised:
        ValueCodec(Number | Text).pack(chain(1.5))

    assert ".next" * DEPTH + ".value" == raised.value.path
    assert len(packed) <= 5 * DEPTH


def test_a_changed_value_is_packed_anew():
    codec, value = ValueCodec(Number | Text), chain("x")
    codec.pack(value)
    value["next"]["value"] = 1

    assert value == codec.decode(encode(codec.pack(value)))


@pytest.mark.parametrize("is_annotated", [True, False])
@pytest.mark.parametrize("cls", [Cached, Private, Derived])
def test_a_part_in_two_attributes_is_compared_once(monkeypatch, cls, is_annotated):
    monkeypatch.setattr(Leaf, "visits", 0)
    codec = ValueCodec(cls if is_annotated else Any, [cls])

    codec.pack(tree(cls))

    assert Leaf.visits <= DEPTH


def test_a_difference_deep_in_a_model_with_a_cache_is_found():
    value = leaf = tree(Private)
    while leaf.children:
        (leaf,) = leaf.children
    leaf._first = None

    with pytest.raises(Mismatch, match="would change"):
        ValueCodec(Private).pack(value)


@pytest.mark.parametrize("mode", [Mode.CALL, Mode.STATE])
def test_the_own_eq_of_a_deep_model_still_decides(mode):
    value = tree(Linked)
    value.note = Private()
    value.note._first = None
    codec = ValueCodec(Linked, mode=mode)

    assert value == codec.decode(encode(codec.pack(value)))


def test_a_deep_model_is_still_stored_if_its_eq_ignores_a_difference():
    value = Noted(tree=tree(Private), ignored=Ignoring(Private()))
    value.ignored.note._first = None
    codec = StateCodec(Noted, ACTOR)

    assert value == codec.decode(codec.encode(value, "noted", EncodingCheck()))


@pytest.mark.parametrize("cls", [Cached, Private, Derived])
def test_a_state_compares_such_a_part_once_and_restores_its_ints(monkeypatch, cls):
    monkeypatch.setattr(Leaf, "visits", 0)
    codec = StateCodec(tuple[cls, float, float], ACTOR)

    loaded = codec.decode(codec.encode((tree(cls), 1.0, 1), "tree", EncodingCheck()))

    assert Leaf.visits <= DEPTH
    assert "(0, 1.0, 1)" == repr((loaded[0].weight, *loaded[1:]))
