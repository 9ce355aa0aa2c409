"""The standard containers in calls, descriptions and stored state."""

from collections import Counter, OrderedDict, abc, defaultdict, deque
from typing import Any

import pydantic
import pytest

from liferaft.cli.json_input import read_json
from liferaft.errors import ConfigurationError
from liferaft.replicated.state.digest import encoded_state
from liferaft.replicated.state.encoding import state_of
from liferaft.replicated.state.splitting import join
from liferaft.rpc.schema.describer import TypeDescriber
from liferaft.rpc.schema.generation import Classes, interface_class
from liferaft.rpc.schema.interface import Interface, describe
from liferaft.serialization.errors import Mismatch
from liferaft.serialization.messagepack import encode
from liferaft.serialization.stored.encoding_check import EncodingCheck
from liferaft.serialization.values import ValueCodec
from liferaft.testing.sim.checks.replicas import _difference
from tests.fuzz.value_targets import named
from tests.support.json_codec import json_codec

MOVED = OrderedDict(a=1, b=2)
MOVED.move_to_end("a")
ROWS = [
    (MOVED, OrderedDict[str, int]),
    (Counter({("a", "b"): -1}), Counter[tuple[str, str]]),
    (deque([1]), deque[int]),
    (deque([(1, 2)], 2), deque[tuple[int, int]] | None),
    (defaultdict(set, a={1}), defaultdict[str, set[int]]),
]


def sent(value: object, hint: Any) -> Any:
    codec = ValueCodec(hint)
    return codec.decode(encode(codec.pack(value)))


def holder(value: object, hint: Any = Any) -> Any:
    instance = type("Holder", (), {"__annotations__": {"it": hint}})()
    instance.it = value
    return instance


@pytest.mark.parametrize(("value", "hint"), ROWS)
def test_a_container_keeps_its_order_and_setting(value: object, hint: Any) -> None:
    assert repr(value) == repr(sent(value, hint))
    assert repr(value) == repr(sent(value, hint | dict[str, int]))
    assert repr(value) == repr(sent(value, Any))
    assert hint == Classes({}).type_of(TypeDescriber(lambda *_: []).annotation("it", hint))


def test_a_class_from_a_description_has_the_container_and_its_default() -> None:
    class Cache:
        def fill(self, items: OrderedDict[str, int] = MOVED) -> deque[int]:
            return deque(items.values())

    made = Interface.of(interface_class(describe("Cache", Interface.of(Cache))))

    assert repr(MOVED) == repr(made.methods["fill"].parameters.sent["items"].default)


def test_dicts_and_views_arrive_plain() -> None:
    assert "{'b': 2, 'a': 1}" == repr(sent(MOVED, dict[str, int]))
    for hint in (Any, list[tuple[str, int]], abc.ItemsView[str, int]):
        assert [("b", 2), ("a", 1)] == sent(MOVED.items(), hint)


def test_json_has_only_the_items() -> None:
    assert b"[1]" == json_codec(deque[int]).encode(deque([1], 2))
    assert deque([1]) == read_json("[1]", deque[int], "it")


@pytest.mark.parametrize("is_strict", [False, True])
def test_a_model_from_json_has_the_factory_that_pydantic_chooses(is_strict: bool) -> None:
    class Index(pydantic.BaseModel, strict=is_strict):
        pages: defaultdict[str, list[int]]

    pages = json_codec(Index).decode('{"pages": {"a": [1]}}').pages

    assert ([1], []) == (pages["a"], pages["b"])


def test_another_factory_is_refused() -> None:
    with pytest.raises(Mismatch, match="factory"):
        sent(defaultdict(lambda: 1), Any)


@pytest.mark.parametrize("form", ["text", {"items": [1, 2], "maxlen": 1}, {}])
def test_an_invalid_form_is_refused(form: object) -> None:
    with pytest.raises(Mismatch):
        ValueCodec(Any).decode(encode(named("collections.deque", form)))


@pytest.mark.parametrize(
    ("value", "hint"),
    [
        (deque([1, 0.5] * 9000, 20_000), deque[float]),
        (Counter({n: -n for n in range(9000)}), Counter[float]),
        (OrderedDict(a=deque(["x" * 200_000] * 2, 3)), OrderedDict[str, deque[str]]),
    ],
)
def test_a_large_container_is_restored_from_slices(value: object, hint: Any) -> None:
    state = state_of(holder(value, hint))
    first, *others = state.pieces(EncodingCheck())
    whole = state.decode("it", first.body)
    for piece in others:
        whole = join(whole, state.decode("it", piece.body), piece.depth or 0)

    assert others
    assert repr(value) == repr(whole)


def test_a_shared_value_in_a_deque_is_refused() -> None:
    with pytest.raises(ConfigurationError, match="also in another part"):
        state_of(holder(deque([[1]] * 2), deque[list[int]]))


def test_the_simulator_sees_a_moved_key() -> None:
    assert _difference("", {"it": OrderedDict(a=1, b=2)}, {"it": MOVED}) is not None


def test_the_digest_covers_maxlen() -> None:
    assert encoded_state("a", holder(deque([1], 2))) != encoded_state("a", holder(deque([1], 3)))
