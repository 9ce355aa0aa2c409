"""Values without annotations keep their types, or are refused."""

import asyncio
import dataclasses
import datetime as dt
import enum
import importlib
import logging
import re
import threading
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable
from contextlib import closing
from decimal import Decimal
from typing import Any, cast
from unittest import mock

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import liferaft
from liferaft.actors.arguments import decode_arguments, encode_arguments, timer_identity
from liferaft.actors.classes import ActorClass, plain_attributes
from liferaft.actors.dump import readable
from liferaft.actors.state.untyped import as_written, needed_annotation
from liferaft.actors.store.rows import Row
from liferaft.rpc.schema.description import MODULE
from liferaft.rpc.schema.interface import MethodSignature
from liferaft.testing import LocalActors

BARE: Any = object()
"""Stands for a missing annotation."""


@dataclasses.dataclass
class Stop:
    town: str = "Gent"


class Light(enum.Enum):
    RED = 1
    GREEN = 2


def unannotated(function: Callable[..., Any]) -> Callable[..., Any]:
    """Remove the annotations that mypy demands."""
    function.__annotations__ = {}
    return function


class Box:
    def __init__(self) -> None:
        self.value = cast("Any", None)  # An annotation would reach liferaft too.

    @unannotated
    def put(self, value: Any) -> None:
        self.value = value

    @unannotated
    def plan(self, value: Any) -> None:
        liferaft.after(1, self._forward, value)

    @unannotated
    def _forward(self, value: Any) -> None:
        liferaft.send(boxes["other"].put, value)

    @unannotated
    def get(self, fallback: Any = (1, 2)) -> Any:
        return fallback if self.value is None else self.value

    @unannotated
    def visit(self) -> None:
        self.put([Stop()])

    @unannotated
    def stops(self) -> Any:
        self.put("changed")
        return [Stop()]


boxes = liferaft.Actors(Box)


def code_of(value: object, hint: Any = BARE, name: str = "value", **members: object) -> ActorClass:
    """Return a class with one attribute, which starts as `value`."""

    def __init__(self: object) -> None:  # noqa: N807 - it becomes the constructor
        setattr(self, name, value)

    annotations = {} if hint is BARE else {name: hint}
    members |= {"__init__": __init__, "__annotations__": annotations, "get": Box.get}
    return ActorClass(type("Box", (), members)())


def stored(code: ActorClass, state: bytes | None = None) -> bytes:
    return code.dump(code.load(code.cls(), state))[0]


def loaded(code: ActorClass, state: bytes) -> Any:
    """Return the value of the only attribute, after all migrations."""
    [value] = vars(code.load(code.cls(), state, mock.Mock(), 1).instance).values()
    return value


def method_with(parameter: Any = BARE, result: Any = BARE, **members: object) -> MethodSignature:
    def put(self: object, value: object) -> None: ...

    hints = {"value": parameter, "return": result}
    put.__annotations__ = {name: hint for name, hint in hints.items() if hint is not BARE}
    return code_of(None, BARE, "value", put=put, **members).method("put", "call")


def outline(value: Any) -> object:
    """Return a form of a value that `==` compares with its types, order and settings."""
    if isinstance(value, dict):
        factory = getattr(value, "default_factory", None)
        return type(value), factory, [(outline(key), outline(value[key])) for key in value]
    if isinstance(value, set | frozenset):
        return type(value), sorted(map(repr, value))
    if isinstance(value, list | tuple | deque):
        return type(value), getattr(value, "maxlen", None), list(map(outline, value))
    return repr(value)


SCALARS = (
    st.booleans()
    | st.integers(-(2**63), 2**63 - 1)
    | st.floats(allow_nan=False)
    | st.text(st.characters(codec="utf-8"), max_size=5)
    | st.binary(max_size=5)
    | st.decimals(allow_nan=False)
    | st.dates()
    | st.datetimes()
    | st.uuids()
    | st.fractions(max_denominator=9, min_value=-9, max_value=9)
)
KEYS = st.none() | SCALARS | st.tuples(SCALARS, SCALARS)


def containers(items: st.SearchStrategy[Any]) -> st.SearchStrategy[Any]:
    lists = st.lists(st.none() | items, max_size=3)
    dicts = st.dictionaries(KEYS, items, max_size=3)
    return st.one_of(
        lists,
        lists.map(tuple),
        st.builds(deque, lists, st.sampled_from([None, 3])),
        dicts,
        dicts.map(OrderedDict),
        st.builds(defaultdict, st.sampled_from([None, int, list, deque]), dicts),
        st.lists(KEYS, max_size=3).map(Counter),
        st.sets(KEYS, max_size=3),
        st.frozensets(KEYS, max_size=3),
    )


@pytest.mark.slow
def test_random_values_pass_through_an_unannotated_actor_unchanged() -> None:
    @settings(max_examples=100, deadline=None)
    @given(st.recursive(SCALARS, containers, max_leaves=8))
    def check(value: object) -> None:
        boxes["a"].plan(value)  # It passes a call, a timer, a message, the state and a result.
        world.advance(2)
        state = boxes.state("other")

        assert outline(value) == outline(boxes["other"].get())
        assert state is not None
        assert outline(value) == outline(state.attributes["value"])

    with LocalActors(Box) as world:
        check()


ALIKE = [(int, 1), (str, "a"), (list[float], [0.5]), (dict[str, int | None], {"a": None})]
UNLIKE = [
    (set[int], {1}),
    (tuple[int, int], (1, 2)),
    (Decimal, Decimal("0.50")),
    (list[dt.date], [dt.date(2027, 1, 1)]),
    (deque[int], deque([1], 2)),
    (bytearray, bytearray(b"a")),
]
LOOKALIKES = [(set[int], [1]), (Decimal, "0.50"), (Stop, {"town": "Gent"}), (Light, "RED")]


@pytest.mark.parametrize(("hint", "value"), ALIKE + UNLIKE)
def test_an_annotation_can_be_added(hint: Any, value: object) -> None:
    bare, annotated = method_with(), method_with(hint)
    mail = encode_arguments(bare, (value,))
    own_mail = encode_arguments(annotated, (value,))

    assert repr(value) == repr(loaded(code_of(None, hint), stored(code_of(value))))
    assert repr((value,)) == repr(decode_arguments(annotated, mail, "call"))
    assert timer_identity(annotated, own_mail) == timer_identity(annotated, mail)


@pytest.mark.parametrize(("hint", "value"), LOOKALIKES)
def test_a_new_annotation_converts_no_value(hint: Any, value: object) -> None:
    with pytest.raises(liferaft.InvalidState, match="Expected"):
        loaded(code_of(None, hint), stored(code_of(value)))
    with pytest.raises(liferaft.InvalidArgument, match=r"put\(value\): Expected"):
        decode_arguments(method_with(hint), encode_arguments(method_with(), (value,)), "call")


@pytest.mark.parametrize(("hint", "value"), ALIKE)
def test_the_annotation_of_a_basic_type_can_be_removed(hint: Any, value: object) -> None:
    mail = encode_arguments(method_with(hint, hint), (value,))

    assert repr(value) == repr(loaded(code_of(None), stored(code_of(value, hint))))
    assert repr((value,)) == repr(decode_arguments(method_with(), mail, "call"))


@pytest.mark.parametrize(("hint", "value"), UNLIKE)
def test_another_type_is_refused_without_its_annotation(hint: Any, value: object) -> None:
    with pytest.raises(liferaft.InvalidState, match="annotate it with the earlier type"):
        loaded(code_of(None), stored(code_of(value, hint)))
    with pytest.raises(liferaft.InvalidArgument, match="Both need the same annotation"):
        decode_arguments(method_with(), encode_arguments(method_with(hint), (value,)), "timer")


@pytest.mark.parametrize(("caller", "worker"), [(BARE, set[int]), (set[int], BARE)])
def test_a_result_needs_its_annotation_at_both_ends(caller: Any, worker: Any) -> None:
    mail = encode_arguments(method_with(result=caller), (1,))

    with pytest.raises(liferaft.InvalidArgument, match="the result of put"):
        decode_arguments(method_with(result=worker), mail, "call")
    assert (1,) == decode_arguments(method_with(result=worker), mail, "message")


def test_an_int_among_floats_stays_in_its_place() -> None:
    state = stored(code_of([1, 1.0], list[float]))

    assert "[1, 1.0]" == repr(loaded(code_of(None), state))


def test_a_caller_with_a_description_may_send_an_encoded_value() -> None:
    mail = encode_arguments(method_with(Any, Any, __module__=MODULE), ({"town": "Gent"},))

    assert (Stop(),) == decode_arguments(method_with(Stop, Stop), mail, "call")


@pytest.mark.parametrize(
    ("writer", "value", "reader"),
    [
        (dict[str, set[int]], {"a": {1}}, dict),
        (dict[str, Decimal], {"a": Decimal(1)}, dict[str, Any]),
        (list[Stop], [Stop()], list),
        (list, ["1"], list[Decimal]),
        (set[Decimal], {Decimal(1)}, set),
        (set, {"1"}, set[Decimal]),
        (set, {1}, list),
    ],
)
def test_a_partial_annotation_changes_no_type(writer: Any, value: object, reader: Any) -> None:
    mail = encode_arguments(method_with(writer), (value,))
    call = encode_arguments(method_with(result=reader), (1,))

    with pytest.raises(liferaft.InvalidState):
        loaded(code_of(None, reader), stored(code_of(value, writer)))
    with pytest.raises(liferaft.InvalidArgument):
        decode_arguments(method_with(reader), mail, "call")
    with pytest.raises(liferaft.InvalidArgument, match="the result of put"):
        decode_arguments(method_with(result=writer), call, "call")


@pytest.mark.parametrize(
    ("writer", "value", "reader"),
    [
        (dict[str, tuple[Decimal, Any]], {"a": (Decimal(1), {1})}, dict[str, tuple[Decimal, Any]]),
        (dict[float, Any], {1: {1}}, dict[float, Any]),
        (list, [Decimal(1)], list[Decimal]),
        (list, [Decimal(1)], BARE),
        (list[int], [1], list),
    ],
)
def test_a_partial_annotation_keeps_a_fitting_value(writer: Any, value: Any, reader: Any) -> None:
    mail = encode_arguments(method_with(writer), (value,))

    assert repr(value) == repr(loaded(code_of(None, reader), stored(code_of(value, writer))))
    assert (value,) == decode_arguments(method_with(reader), mail, "call")


def test_a_record_can_gain_a_field_of_the_type_any() -> None:
    noted = dataclasses.make_dataclass("Stop", [("town", str), ("note", Any, None)])

    assert noted("Gent") == loaded(code_of(None, noted), stored(code_of(Stop())))


def test_a_form_follows_its_stored_name() -> None:
    renamed = code_of({1}, set[int], "new", liferaft_stored_as={"new": "value"})

    with pytest.raises(liferaft.InvalidState, match="annotate it"):
        loaded(code_of(None), stored(renamed))
    assert {2} == loaded(renamed, stored(code_of({2})))


def test_a_class_without_the_attribute_keeps_its_form() -> None:
    state = stored(code_of(None, name="other"), stored(code_of({1}, set[int])))

    with pytest.raises(liferaft.InvalidState, match="annotate it"):
        loaded(code_of(None), state)


def doubled(value: set[int]) -> tuple[Decimal, ...]:
    return tuple(Decimal(2 * each) for each in value)


def as_stop(value: set[int]) -> Stop:
    return Stop(str(value))


def as_town(value: Stop) -> str:
    return value.town


def migrating(*functions: object, hint: Any = BARE) -> ActorClass:
    steps = {number: {"value": each} for number, each in enumerate(functions, 2)}
    return code_of(None, hint, liferaft_version=max(steps), liferaft_migrations=steps)


@pytest.mark.parametrize("old", [BARE, set[int]])
@pytest.mark.parametrize("new", [BARE, tuple[Decimal, ...]])
def test_a_migration_reads_and_fills_unannotated_attributes(old: Any, new: Any) -> None:
    value = loaded(migrating(doubled, hint=new), stored(code_of({1}, old)))

    assert "(Decimal('2'),)" == repr(value)


def test_only_a_migration_can_read_a_record_that_it_has_left_in_an_unannotated_attribute() -> None:
    state = stored(code_of({1}))

    with pytest.raises(liferaft.InvalidState, match="annotate it"):
        loaded(migrating(as_stop), state)
    assert "{1}" == loaded(migrating(as_stop, as_town), state)


def test_a_migration_with_a_partial_annotation_changes_no_type() -> None:
    def keep(value: list[Any]) -> list[Any]:
        return value

    with pytest.raises(liferaft.InvalidState, match="annotate it"):
        loaded(migrating(keep), stored(code_of([Decimal(1)], list[Decimal])))


def test_a_migration_drops_the_form_of_the_value_that_it_replaces() -> None:
    def count(value: set[int]) -> int:
        return len(value)

    def wrap(value: Any) -> list[int]:
        return [value]

    code = migrating(count, wrap, hint=list[int])

    assert [1] == loaded(code, stored(code_of({7}, set[int])))


def test_a_migration_keeps_the_forms_of_other_values() -> None:
    code = code_of(None, liferaft_version=2, liferaft_migrations={2: {}})

    with pytest.raises(liferaft.InvalidState, match="annotate it"):
        loaded(code, stored(code_of({1}, set[int])))


@pytest.mark.parametrize("value", [Stop("Brugge"), Light.GREEN])
def test_an_attribute_that_starts_as_a_record_or_an_enum_has_that_class(value: object) -> None:
    assert value == loaded(code_of(value), stored(code_of(value)))


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (dict[str, int], defaultdict(int, a=1)),
        (dict[str, deque[int]], defaultdict(deque, a=deque([1]))),
        (dict[str, int], Counter(a=1)),
        (dict, OrderedDict(a=1)),
    ],
)
def test_a_dict_keeps_the_kind_with_which_it_starts(hint: Any, value: object) -> None:
    code = code_of(value, hint)

    assert repr(value) == repr(loaded(code, stored(code)))


def test_a_custom_state_needs_no_annotation() -> None:
    code = code_of({1}, liferaft_snapshot=lambda self: self.value, liferaft_restore=Box.put)

    assert [{1}] == list(plain_attributes(stored(code)).values())


def test_a_stored_array_can_be_changed() -> None:
    code = code_of(importlib.import_module("numpy").zeros(2))

    assert loaded(code, stored(code)).flags.writeable


@pytest.mark.parametrize("make", [threading.Lock, threading.RLock, asyncio.Lock, logging.getLogger])
def test_a_lock_or_a_logger_is_not_stored(make: Callable[[], object]) -> None:
    assert {} == plain_attributes(stored(code_of(make())))


@pytest.mark.parametrize("make", [threading.Lock, threading.RLock])
@pytest.mark.parametrize(
    "change", [lambda box: box.value.acquire(), lambda box: setattr(box, "value", 1)]
)
def test_a_lock_must_not_become_state(make: Any, change: Callable[[Any], object]) -> None:
    code = code_of(make())
    actor = code.load(code.cls(), None)
    change(actor.instance)

    with pytest.raises(liferaft.InvalidState, match=r"Box\.value is not stored"):
        code.dump(actor)


def test_an_attribute_that_only_a_command_creates_needs_an_annotation() -> None:
    code = code_of(None)
    actor = code.load(code.cls(), None)
    actor.instance.extra = 1

    with pytest.raises(liferaft.InvalidState, match="annotate it in the class"):
        code.dump(actor)


@pytest.mark.slow
def test_a_record_fails_only_its_call_and_the_error_shows_the_annotation() -> None:
    with LocalActors(Box, allow_failures=True):
        box = boxes["a"]
        with pytest.raises(liferaft.InvalidState, match=re.escape("`self.value: list[Stop] =")):
            box.visit()
        with pytest.raises(TypeError, match=re.escape("Write `-> list[Stop]`")):
            box.stops()
        with pytest.raises(liferaft.InvalidArgument, match="Write `value: Light`"):
            box.put(Light.RED)

        assert (1, 2) == box.get()


def test_a_caller_with_a_description_can_leave_out_a_default_that_is_not_sent() -> None:
    with LocalActors(Box), closing(liferaft.Actors.named("Box")) as described:
        assert (1, 2) == described["a"].get()


def test_a_default_that_is_not_sent_is_that_of_the_worker() -> None:
    caller = code_of(None).method("get", "call")
    worker = code_of(None, put=lambda self, fallback=5: fallback).method("put", "call")

    assert (5,) == decode_arguments(worker, encode_arguments(caller, (...,)), "call")


@pytest.mark.parametrize(
    ("value", "annotation"),
    [
        ({"a": [], "b": [Stop(), None]}, "dict[str, list[Stop | None]]"),
        (deque([(1, Light.RED)]), "deque[tuple[int, Light]]"),
        ([(), (Stop(),)], "list[tuple[Stop, ...]]"),
        (Counter([Light.RED]), "Counter[Light]"),
        ([object()], None),
    ],
)
def test_the_advised_annotation_fits_all_items(value: object, annotation: str | None) -> None:
    assert annotation == needed_annotation(value)


def test_a_value_of_an_unknown_class_is_shown_as_it_is_encoded() -> None:
    data = msgspec.msgpack.encode([msgspec.msgpack.Ext(2, b"Unheard"), 5])

    assert [b"Unheard", 5] == as_written(msgspec.Raw(data))


def test_a_dump_has_only_types_that_json_can_print() -> None:
    fields = dict.fromkeys(Row.__struct_fields__, ()) | {"state": stored(code_of({Decimal(1)}))}
    [actor] = readable("ActorStore", "_rows._table", [[list(fields.values())]])
    state = actor["state"]

    assert {"value": [b"set", [[b"Decimal", "1"]]]} == state.decode(state.value)
