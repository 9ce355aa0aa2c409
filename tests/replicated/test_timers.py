"""Timers in the state machine: their order, identity, limits and snapshots."""

import contextlib
import math
import tracemalloc
from collections.abc import Iterator
from random import Random
from typing import Any

import pytest

import liferaft
from liferaft.cluster.engine.apply_queue import Halt
from liferaft.cluster.engine.executor import EntryUnfinished
from liferaft.cluster.upgrades.active_code import ActiveCode
from liferaft.errors import (
    CannotApply,
    ConfigurationError,
    InvalidArgument,
    InvariantViolated,
    UsageError,
)
from liferaft.raft.types import Entry
from liferaft.replicated import timers
from liferaft.replicated.machine import TIMERS_PART, ReplicatedMachine
from liferaft.replicated.timers import TimerCall, TimerQueue, Timers
from tests.replicated.commands import ALICE, Log, failure_of, result_of
from tests.rpc.modules import module_of


class Alarms:
    def __init__(self) -> None:
        self.rung: list[str] = []

    def arm(self, name: str, seconds: float) -> None:
        liferaft.after(seconds, self._ring, name)

    def cancel(self, name: str) -> bool:
        return liferaft.cancel_timer(self._ring, name)

    def ring_now(self, name: str) -> None:
        self._ring(name)

    @liferaft.query
    def arm_in_query(self) -> None:
        self.arm("a", 1.0)

    @liferaft.query
    def wall(self) -> float:
        return liferaft.now()

    def _ring(self, name: str) -> None:
        self.rung.append(str(liferaft.uuid4()) if name.startswith("random") else name)
        if name == "again":
            self.arm(name, 0.0)
        elif name == "cancel b":
            self.cancel("b")
        elif name == "exit":
            raise SystemExit
        elif name == "memory":
            raise MemoryError


class Replica:
    """A machine with its log. The leader's clock starts at 0."""

    def __init__(self, *, skipped_entry: str = "") -> None:
        self.alarms, self.log = Alarms(), Log()
        self.machine = ReplicatedMachine({"Book": self.alarms}, skipped_entry=skipped_entry)
        self.apply(self.log.opening(ALICE, clock=0.0))

    def apply(self, entry: Entry) -> bytes:
        for _ in range(100):
            with contextlib.suppress(EntryUnfinished):
                return self.machine.apply(entry)[0]
        raise AssertionError("the entry does not end")

    def call(self, method: str, *arguments: object, at: float = 0.0) -> bytes:
        return self.apply(self.log.call(ALICE, self.log.last_index, method, *arguments, clock=at))

    def arm(self, *names: str) -> "Replica":
        for name in names:
            result_of(self.call("arm", name, 1.0))
        return self

    def rung_at(self, clock: float) -> list[str]:
        self.apply(self.log.time(clock=clock))
        return self.alarms.rung


# Order.


def test_a_timer_runs_once_and_not_before_it_is_due() -> None:
    replica = Replica().arm("a")

    assert [] == replica.rung_at(0.999999)
    assert ["a"] == replica.rung_at(1.0)
    assert ["a"] == replica.rung_at(9.0)


def test_due_timers_run_before_the_command_by_due_time_and_then_as_armed() -> None:
    replica = Replica().arm("a", "c", "b", "a")
    replica.call("arm", "early", 0.5)
    replica.call("ring_now", "command", at=1.0)

    assert ["early", "c", "b", "a", "command"] == replica.alarms.rung


def test_the_clock_of_a_new_leader_makes_no_timer_due() -> None:
    replica = Replica().arm("a")
    replica.log.term += 1

    assert [] == replica.rung_at(1000.0)
    assert ["a"] == replica.rung_at(1001.0)


def test_arming_again_moves_a_timer() -> None:
    replica = Replica().arm("a")
    replica.call("arm", "a", 1.0, at=0.5)

    assert [] == replica.rung_at(1.4)
    assert ["a"] == replica.rung_at(1.5)


def test_cancel_returns_whether_the_timer_was_pending() -> None:
    replica = Replica().arm("a", "b")
    calls = (("a", 0.0), ("a", 0.0), ("b", 1.0))

    assert [True, False, False] == [result_of(replica.call("cancel", n, at=t)) for n, t in calls]
    assert ["b"] == replica.alarms.rung


def test_a_timer_can_cancel_a_timer_that_is_due_in_the_same_entry() -> None:
    assert ["cancel b"] == Replica().arm("cancel b", "b").rung_at(1.0)


def test_a_timer_that_an_entry_arms_waits_for_the_next_entry() -> None:
    replica = Replica().arm("again", "b")

    assert ["again", "b"] == replica.rung_at(1.0)
    assert ["again", "b", "again"] == replica.rung_at(1.0)


def test_the_timers_and_the_command_of_an_entry_share_one_generator() -> None:
    one, other = (Replica().arm("random 1", "random 2") for _ in range(2))
    for replica in (one, other):
        replica.call("ring_now", "random 3", at=1.0)

    assert 3 == len(set(one.alarms.rung))
    assert one.alarms.rung == other.alarms.rung


def test_the_queue_agrees_with_a_sorted_list(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(timers, "_BLOCK_TIMERS_MAX", 4)
    draw, queue, model = Random(1), TimerQueue(), dict[TimerCall, int]()
    for _ in range(3000):
        call = "object", "method", draw.randrange(60).to_bytes()
        was_pending = model.pop(call, None) is not None
        if draw.random() < 0.6:
            model[call] = draw.randrange(20)
            queue.put(model[call], call)
        else:
            assert was_pending == queue.remove(call)

        assert [(model[each], each) for each in sorted(model, key=model.__getitem__)] == list(queue)
        assert (len(model), min(model.values(), default=None)) == (queue.size_bytes, queue.next_due)


def test_moving_timers_needs_no_more_memory() -> None:
    queue = TimerQueue()
    tracemalloc.start()
    try:
        for due in range(20_000):
            queue.put(due, ("object", "method", (due % 100).to_bytes()))
        used_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert used_bytes < 100 * 1000


# Failures in a timer.


def test_an_exception_of_a_timer_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    replica = Replica().arm("exit", "b")
    result_of(replica.call("ring_now", "command", at=1.0))

    assert ["exit", "b", "command"] == replica.rung_at(9.0)
    assert "Book._ring raised SystemExit" in caplog.text


def test_a_timer_without_memory_halts_the_node() -> None:
    with pytest.raises(CannotApply, match=r"entry 3, a call of Book\._ring") as halted:
        Replica().arm("memory").rung_at(1.0)

    assert halted.value.is_state_lost


def test_a_skipped_entry_drops_its_timers(caplog: pytest.LogCaptureFixture) -> None:
    replica = Replica(skipped_entry="3").arm("memory")
    before, entry = list(replica.machine.digest_pieces()), replica.log.time(clock=1.0)
    with pytest.raises(CannotApply, match="is skipped") as halted:
        replica.apply(entry)
    assert before == list(replica.machine.digest_pieces())
    replica.machine.override(Halt(3, halted.value), 3)
    replica.apply(entry)

    assert [] == replica.rung_at(9.0)
    assert "skipped the timer Book._ring" in caplog.text


# Snapshots and comparisons.


def test_a_snapshot_replaces_the_timers_and_keeps_their_order() -> None:
    source, target = Replica().arm("a", "c", "b", "a"), Replica().arm("replaced")
    target.machine.prepare(source.machine.snapshot()).install()
    target.log = source.log

    assert source.machine.digest() == target.machine.digest()
    assert ["c", "b", "a", "d"] == target.arm("d").rung_at(1.0)


def test_between_the_steps_of_an_entry_a_snapshot_can_be_installed_but_not_taken() -> None:
    source, target = (Replica().arm("random 1", "random 2") for _ in range(2))
    entry = target.log.time(clock=1.0)
    with pytest.raises(EntryUnfinished):
        target.machine.apply(entry)
    with pytest.raises(InvariantViolated, match="between the steps"):
        list(target.machine.snapshot())
    target.machine.prepare(source.machine.snapshot()).install()
    assert list(source.machine.snapshot()) == list(target.machine.snapshot())
    target.apply(entry)

    assert source.rung_at(1.0) == target.alarms.rung


def test_replicas_compare_their_timers() -> None:
    one, other = Replica().arm("a").machine, Replica().arm("b").machine

    assert one.digest() != other.digest()
    (part,) = dict(set(one.digest_pieces()) ^ set(other.digest_pieces()))
    assert TIMERS_PART in part


class WithoutMethod:
    def __init__(self) -> None:
        self.rung: list[str] = []

    def clear(self) -> None:
        self.rung.clear()


class OtherParameter(WithoutMethod):
    def _ring(self, name: int) -> None:
        self.rung.append(str(name))


@pytest.mark.parametrize("cls", [WithoutMethod, OtherParameter])
def test_a_class_that_cannot_run_a_pending_timer_is_refused(cls: type) -> None:
    with pytest.raises(ConfigurationError, match=r"pending timer for Book\._ring"):
        ReplicatedMachine({"Book": cls()}).prepare(Replica().arm("a").machine.snapshot())


class Edited(WithoutMethod):
    def _ring(self, name: str) -> None:
        self.rung.append(name.upper())


def test_edited_code_runs_no_timer_before_it_is_active() -> None:
    old, edited = Replica().arm("a"), Edited()
    versions = old.machine.versions
    versions.activate(ActiveCode(1, dict(versions.own)))
    machine = ReplicatedMachine({"Book": edited})
    machine.prepare(old.machine.snapshot()).install()
    with pytest.raises(CannotApply) as halted:
        machine.apply(old.log.time(clock=1.0))

    assert (True, [], 1) == (halted.value.may_be_accepted, edited.rung, len(machine.timers))


# Identity, errors and limits.

ROOMS = """
@dataclass(frozen=True)
class Room:
    {fields}

class Rooms:
    ended: list[str]

    def __init__(self) -> None:
        self.ended = []

    def hold(self, seconds: float) -> None:
        liferaft.after(seconds, self._end, {arguments})

    def _end(self, {parameters}) -> None:
        self.ended.append(f"{{room.number}} {{guest}}")
"""
FIRST_ROOMS = {
    "fields": "number: int; wing: str = 'a'",
    "arguments": "Room(number=7), 'ann'",
    "parameters": "room: Room, guest: str, grace: int = 0",
}


def rooms_after(**changes: str) -> tuple[ReplicatedMachine, Log, Any]:
    """Arm a timer for 1 s, and load the snapshot into a changed class."""
    old, log = ReplicatedMachine({"Book": module_of(ROOMS.format(**FIRST_ROOMS)).Rooms()}), Log()
    old.apply(log.opening(ALICE, clock=0.0))
    result_of(old.apply(log.call(ALICE, 1, "hold", 1.0, clock=0.0)))
    rooms = module_of(ROOMS.format(**FIRST_ROOMS | changes)).Rooms()
    new = ReplicatedMachine({"Book": rooms})
    new.prepare(old.snapshot()).install()
    return new, log, rooms


@pytest.mark.parametrize(
    "changes",
    [
        {"fields": "number: int; wing: str = 'a'; floor: int = 0"},
        {"fields": "wing: str = 'a'; number: int = 0"},
        {"fields": "number: float; wing: str = 'a'"},
        {"parameters": "guest: str, room: Room, grace: int = 0", "arguments": "'ann', Room(7)"},
        {"parameters": "room: Room, guest: str, grace: int = 5"},
        {"parameters": "room: Room, guest: str"},
        {"parameters": "room: Room, guest: str, why: str = '', grace: int = 0"},
        {"parameters": "room: Room, guest: str, why: str = ''", "arguments": "Room(7), 'ann', ''"},
    ],
    ids=str,
)
def test_a_timer_keeps_its_identity_when_the_class_changes(changes: dict[str, str]) -> None:
    machine, log, rooms = rooms_after(**changes)
    result_of(machine.apply(log.call(ALICE, 2, "hold", 60.0, clock=0.5)))
    machine.apply(log.time(clock=2.0))
    assert (1, []) == (len(machine.timers), rooms.ended)

    with pytest.raises(EntryUnfinished):
        machine.apply(log.time(clock=61.0))
    assert rooms.ended in (["7 ann"], ["7.0 ann"])


@pytest.mark.parametrize(
    "changes",
    [
        {"fields": "number: int; side: str = 'a'"},
        {"parameters": "room: Room, name: str = ''"},
        {"fields": "number: int; wing: str = 'a'; key: int = field(default_factory=lambda: id(1))"},
    ],
    ids=str,
)
def test_a_change_that_would_alter_the_arguments_of_a_timer_is_refused(
    changes: dict[str, str],
) -> None:
    with pytest.raises(ConfigurationError, match=r"pending timer for Book\._end"):
        rooms_after(**changes)


class Methods:
    def typed(self, number: float, names: set[str], flag: bool = False) -> set[str]:
        del number, flag
        return names

    def untyped(self, name) -> None: ...  # type: ignore[no-untyped-def]

    async def awaited(self) -> None: ...

    def generator(self) -> Iterator[int]:
        yield 1

    def __mangled(self) -> int:
        return 7

    def mangled(self) -> object:
        return self.__mangled


METHODS = Methods()


def test_equal_arguments_name_the_same_timer() -> None:
    pending = Timers({"object": METHODS})
    pending.arm(0, 1, METHODS.typed, (1, {"a", "b"}))

    assert not pending.cancel(METHODS.typed, (1, {"a"}))
    assert pending.cancel(METHODS.typed, (1.0, {"b", "a"}, False))


def test_arguments_are_copied_and_methods_may_have_mangled_names() -> None:
    pending, names = Timers({"object": METHODS}), {"a"}
    pending.arm(0, 1, METHODS.typed, (1.0, names))
    pending.arm(0, 1, METHODS.mangled(), ())
    names.clear()

    assert [{"a"}, 7] == [pending.bind(call)() for _, call in pending.queue]


@pytest.mark.parametrize(
    ("method", "arguments", "message"),
    [
        (METHODS.typed, ("1", set()), r"typed\(number\)"),
        (METHODS.typed, (1.0,), "missing a required argument: 'names'"),
        (METHODS.typed, (1.0, {"x" * timers.TIMER_BYTES_MAX}), "65,536 are allowed"),
        (METHODS.untyped, (1,), "not annotated"),
        (METHODS.awaited, (), "must be a plain method"),
        (METHODS.generator, (), "must be a plain method"),
        (Methods().typed, (1.0, set()), "not a method of the replicated object"),
        (lambda: None, (), "not a method of the replicated object"),
        (None, (), "without calling it"),
    ],
)
def test_an_invalid_call_is_refused(
    method: object, arguments: tuple[Any, ...], message: str
) -> None:
    pending = Timers({"object": METHODS})
    with pytest.raises(InvalidArgument, match=message) as refused:
        pending.arm(0, 1.0, method, arguments)

    assert refused.value.is_call_error, "the command's client must not get this class"
    assert 0 == len(pending)


@pytest.mark.parametrize("seconds", [-1e-9, math.nan, math.inf, -math.inf, 1e300])
def test_an_invalid_delay_leaves_the_timer_as_it_was(seconds: float) -> None:
    replica = Replica().arm("a")

    assert "delay of a timer" in failure_of(replica.call("arm", "a", seconds)).message
    assert ["a"] == replica.rung_at(1.0)


@pytest.mark.parametrize(
    ("name", "seconds"), [("a", -1.0), ("x" * timers.TIMER_BYTES_MAX, 1.0)], ids=["past", "large"]
)
def test_a_command_with_a_refused_timer_is_logged_and_counts_as_executed(
    name: str, seconds: float, caplog: pytest.LogCaptureFixture
) -> None:
    failure = failure_of(Replica().call("arm", name, seconds))

    assert ("remote", "liferaft.errors.InvalidArgument") == (failure.kind, failure.type_name)
    assert "Its changes so far stay" in caplog.text


def test_a_wrong_argument_of_the_command_itself_is_still_refused(
    caplog: pytest.LogCaptureFixture,
) -> None:
    failure = failure_of(Replica().call("arm", 7, 1.0))

    assert ("raised", "InvalidArgument") == (failure.kind, failure.type_name)
    assert [] == caplog.messages


@pytest.mark.parametrize(("limit", "value"), [("TIMERS_MAX", 2), ("ALL_TIMERS_BYTES_MAX", 16)])
def test_at_a_limit_timers_can_be_moved_but_not_added(
    limit: str, value: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(timers, limit, value)
    replica = Replica().arm("a", "b", "a")
    failure = failure_of(replica.call("arm", "c", 1.0))

    assert "cancel timers" in failure.message
    assert failure.kind not in ("liferaft", "raised"), "clients may repeat after Overloaded"
    assert ["b", "a"] == replica.rung_at(1.0)


def test_clients_cannot_call_the_private_method_of_a_timer() -> None:
    assert "NoSuchObject" == failure_of(Replica().arm("a").call("_ring", "a")).type_name


def test_timers_cannot_be_changed_outside_of_a_command() -> None:
    alarms = Replica().arm("a").alarms
    with pytest.raises(UsageError, match=r"after\(\) was called outside of a command"):
        alarms.arm("b", 1.0)
    with pytest.raises(UsageError, match=r"cancel_timer\(\) was called outside of a command"):
        alarms.cancel("a")
