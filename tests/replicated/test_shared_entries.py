"""Commands that share an entry follow the same rules as commands in separate entries."""

import itertools
import math
import sys
from typing import Any

import pytest

import liferaft
from liferaft.cluster.engine.apply_queue import Halt
from liferaft.cluster.engine.executor import EntryUnfinished
from liferaft.cluster.upgrades.active_code import ActiveCode
from liferaft.errors import CannotApply, InvariantViolated
from liferaft.node import watchdog
from liferaft.raft.types import Entry
from liferaft.replicated.hosted_object import Supervision
from liferaft.replicated.machine import ReplicatedMachine
from tests.replicated.commands import ALICE, BOB, Log, encode_call, failure_of, result_of


class Diary:
    def __init__(self) -> None:
        self.lines: list[str] = []

    def write(self, line: str) -> int:
        if line == "memory":
            raise MemoryError
        self.lines.append(line)
        return len(self.lines)

    def write_after(self, seconds: float, line: str) -> None:
        liferaft.after(seconds, self.write, line)

    def repeat(self) -> None:
        self.lines.append("again")
        liferaft.after(0.0, self.repeat)

    def draw(self) -> str:
        self.lines.append(str(liferaft.uuid4()))
        return self.lines[-1]

    def draw_soon(self) -> None:
        liferaft.after(0.0, self.draw)


class Limits:
    def raise_limit(self) -> int:
        limit = sys.getrecursionlimit()
        sys.setrecursionlimit(limit + 100)
        return limit


class Stack:
    def describe(self) -> str:
        return watchdog._describe(sys._getframe())


class Replica:
    """A machine with the sessions of Alice and Bob. Its next entry has the index 3."""

    def __init__(self, instance: Any = None, **options: Any) -> None:
        self.diary, self.log = instance or Diary(), Log()
        self.machine = ReplicatedMachine({"Book": self.diary}, **options)
        for session in (ALICE, BOB):
            self.machine.apply(self.log.opening(session))

    def entry(self, *calls: tuple[Any, ...]) -> Entry:
        """Return an entry with calls of Alice, each given as a method and its arguments."""
        return self.log.calls(*((ALICE, encode_call(n, *c)) for n, c in enumerate(calls, 1)))

    def steps(self, entry: Entry, until: float = math.inf) -> list[list[bytes]]:
        """Apply an entry, and return the replies of each step."""
        steps: list[list[bytes]] = []
        for _ in range(100):
            try:
                return [*steps, self.machine.apply(entry, until)]
            except EntryUnfinished as step:
                steps.append(list(step.results))
        raise AssertionError("the entry does not end")

    def run(self, *calls: tuple[Any, ...], until: float = math.inf) -> list[Any]:
        return [result_of(each) for step in self.steps(self.entry(*calls), until) for each in step]

    def skip(self, entry: Entry) -> list[bytes]:
        with pytest.raises(CannotApply, match="is skipped") as halted:
            self.steps(entry)
        assert [] == self.diary.lines
        assert self.machine.override(Halt(entry.index, halted.value), entry.index)
        return [reply for step in self.steps(entry) for reply in step]


def test_each_command_of_an_entry_runs_once_in_its_own_session() -> None:
    replica, frame = Replica(), encode_call(1, "write", "x")
    entry = replica.log.calls((ALICE, frame), (b"?" * 16, frame), (BOB, frame), (ALICE, frame))
    alice, unknown, bob, copy = replica.machine.apply(entry)

    assert (1, 2, 1) == (result_of(alice), result_of(bob), result_of(copy))
    assert "expired" == failure_of(unknown).kind


def test_the_watchdog_names_the_command_of_the_entry_that_runs() -> None:
    replica = Replica(Stack())

    assert replica.run(("describe",), ("describe",))[1].startswith("at entry 3.2, in Book.describe")


def test_a_command_sees_no_overdue_timer_of_an_earlier_command_of_its_entry() -> None:
    replica = Replica()
    replica.run(("write_after", 0.0, "timer"), ("write", "command"))

    assert ["timer", "command"] == replica.diary.lines


def test_a_timer_that_arms_itself_runs_once_before_each_command() -> None:
    replica = Replica()
    replica.run(("repeat",), ("write", "a"), ("write", "b"))

    assert ["again", "again", "a", "again", "b"] == replica.diary.lines


def test_a_timer_that_is_not_due_ends_no_step() -> None:
    replica = Replica()

    assert 1 == len(replica.steps(replica.entry(("write_after", 1.0, "x"), ("write", "y"))))


def test_the_random_numbers_of_a_command_do_not_depend_on_the_others_in_its_entry() -> None:
    first, second = Replica().run(("draw",), ("draw",))

    assert first != second
    assert [1, second] == Replica().run(("write", "x"), ("draw",))


def test_the_state_does_not_depend_on_where_the_steps_end() -> None:
    calls = ("draw",), ("draw_soon",), ("draw",), ("repeat",), ("draw",), ("draw",)
    quick, slow = Replica(), Replica()

    assert quick.run(*calls) == slow.run(*calls, until=-math.inf)
    assert quick.machine.digest() == slow.machine.digest()
    assert 5 == len(set(quick.diary.lines) - {"again"})


def test_a_long_entry_is_interrupted_when_its_time_slice_ends() -> None:
    replica = Replica(supervision=Supervision(clock=lambda: len(replica.diary.lines)))
    steps = replica.steps(replica.entry(*[("write", "x")] * 4), until=3)

    assert [[1, 2, 3], [4]] == [list(map(result_of, step)) for step in steps]


def test_inside_an_entry_there_is_no_snapshot_and_no_checkpoint() -> None:
    replica = Replica()
    checkpoints: list[int] = []
    replica.machine.checkpoints.watch(1.0, checkpoints.append)
    frames = (encode_call(number, "write", "x") for number in (1, 2))
    entry = replica.log.calls(*zip(itertools.repeat(ALICE), frames), clock=200.0)
    with pytest.raises(EntryUnfinished):
        replica.machine.apply(entry, -math.inf)

    with pytest.raises(InvariantViolated, match="between the steps"):
        list(replica.machine.snapshot())
    assert ([], 2) == (checkpoints, replica.machine.applied_index)
    replica.steps(entry)
    assert [3] == checkpoints


def test_a_snapshot_replaces_a_partly_applied_entry() -> None:
    source, target = Replica(), Replica()
    entry = target.entry(("draw",), ("draw",))
    with pytest.raises(EntryUnfinished):
        target.machine.apply(entry, -math.inf)
    target.machine.prepare(source.machine.snapshot()).install()

    assert source.steps(entry) == target.steps(entry)
    assert source.machine.digest() == target.machine.digest()


def test_a_recursion_limit_does_not_hold_for_the_next_command_of_the_entry() -> None:
    before = sys.getrecursionlimit()
    try:
        assert [before] * 2 == Replica(Limits()).run(("raise_limit",), ("raise_limit",))
    finally:
        sys.setrecursionlimit(before)


def test_a_lack_of_memory_names_the_command_in_its_entry() -> None:
    with pytest.raises(CannotApply, match=r"entry 3\.2, a call of Book\.write") as halted:
        Replica().run(("write", "a"), ("write", "memory"), ("write", "c"))

    assert "--skip-entry 3.2 " in halted.value.advice
    assert halted.value.is_state_lost


def test_only_the_named_command_of_an_entry_is_skipped() -> None:
    replica = Replica(skipped_entry="3.2")
    _, skipped, _ = replica.skip(replica.entry(("write", "a"), ("write", "memory"), ("write", "c")))

    assert ["a", "c"] == replica.diary.lines
    assert "OutcomeUnknown" == failure_of(skipped).type_name


def test_only_the_timers_before_the_skipped_command_are_dropped() -> None:
    replica = Replica(skipped_entry="3.2")
    replica.skip(
        replica.entry(
            ("write_after", 0.0, "memory"),
            ("write", "skipped"),
            ("write_after", 0.0, "timer"),
            ("write", "last"),
        )
    )

    assert ["timer", "last"] == replica.diary.lines


@pytest.mark.parametrize("name", ["3", "3.3"])
def test_a_name_that_no_command_of_the_entry_has_skips_nothing(
    name: str, caplog: pytest.LogCaptureFixture
) -> None:
    assert [1, 2] == Replica(skipped_entry=name).run(("write", "a"), ("write", "b"))
    assert "skips nothing, because entry 3 has only the commands 3.1 to 3.2" in caplog.text


def test_a_command_for_other_code_halts_the_node_before_the_first_command_of_its_entry() -> None:
    replica = Replica()
    versions = replica.machine.versions
    versions.activate(ActiveCode(1, dict(versions.own), (versions.report.environment,)))
    versions.is_inactive = True  # as on a node with a further object
    with pytest.raises(CannotApply, match=r"entry 3\.2 calls Book\.unknown") as halted:
        replica.run(("write", "a"), ("unknown",))

    assert ([], False) == (replica.diary.lines, halted.value.is_state_lost)
    assert replica.machine.can_snapshot
