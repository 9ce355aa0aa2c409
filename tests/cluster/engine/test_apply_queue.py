"""Entries are applied in order, and a large number of them does not block the event loop."""

import sys
from collections.abc import Callable

from liferaft.cluster.engine.apply_queue import SLICE, ApplyQueue
from liferaft.cluster.engine.executor import EntryUnfinished
from liferaft.errors import CannotApply
from liferaft.raft.types import Entry, EntryKind


class Machine:
    """Records applied entries, of which each takes half a slice. It cannot apply `impossible`."""

    def __init__(self, impossible: int = 0) -> None:
        self.now = 0.0
        self.applied: list[int] = []
        self.applying = ApplyQueue(self._apply, lambda: self.now)
        self._impossible = impossible

    def _apply(self, entry: Entry, _until: float) -> None:
        if entry.index == self._impossible:
            raise CannotApply("impossible")
        self.now += SLICE / 2
        self.applied.append(entry.index)


def entries(first: int, last: int) -> tuple[Entry, ...]:
    return tuple(Entry(1, index, EntryKind.COMMAND, b"") for index in range(first, last + 1))


def test_entries_that_do_not_fit_into_a_slice_wait_for_the_next() -> None:
    machine = Machine()
    machine.applying.take(entries(1, 5))
    machine.applying.run_slice()
    first = list(machine.applied)
    machine.applying.run_slice()

    assert ([1, 2], [1, 2, 3, 4]) == (first, machine.applied)
    assert 1 == len(machine.applying.waiting)


def test_entries_that_a_halt_discards_no_longer_take_room() -> None:
    """Otherwise the driver would give a resumed node no further entries."""
    machine = Machine(impossible=2)
    machine.applying.take(entries(1, 5))
    machine.applying.run_slice()

    assert 0 == machine.applying.waiting_bytes


def test_later_entries_wait_for_earlier_ones() -> None:
    machine = Machine()
    machine.applying.take(entries(1, 3))
    machine.applying.run_slice()
    machine.applying.take(entries(4, 5))
    machine.applying.run_slice()
    machine.applying.run_slice()

    assert [1, 2, 3, 4, 5] == machine.applied


def test_a_slice_applies_an_entry_however_long_it_takes() -> None:
    applied: list[int] = []
    now = 0.0

    def apply(entry: Entry, _until: float) -> None:
        nonlocal now
        now += 10 * SLICE
        applied.append(entry.index)

    applying = ApplyQueue(apply, lambda: now)
    applying.take(entries(1, 2))
    applying.run_slice()

    assert [1] == applied


def test_a_slice_ends_with_the_entry_that_an_earlier_slice_began() -> None:
    """Otherwise each slice would end inside an entry, and a snapshot would wait for ever."""
    begun: set[int] = set()

    def apply(entry: Entry, _until: float) -> None:
        if entry.index not in begun:
            begun.add(entry.index)
            raise EntryUnfinished

    applying = ApplyQueue(apply, lambda: len(begun))
    applying.take(entries(1, 3))
    seen = []
    for _ in range(3):
        applying.run_slice()
        seen.append((len(applying.waiting), applying.is_inside_entry))

    assert [(3, True), (2, False), (2, True)] == seen


def test_nothing_is_applied_after_an_entry_that_cannot_be_applied() -> None:
    machine = Machine(impossible=2)
    machine.applying.take(entries(1, 5))
    machine.applying.run_slice()
    machine.applying.run_slice()

    assert [1] == machine.applied
    assert 0 == len(machine.applying.waiting)


def depth_of_commands(*, below: int) -> int:
    """Return how deep a command can recurse when the event loop uses `below` additional frames."""
    found: list[int] = []

    def deeper(depth: int) -> int:
        try:
            return deeper(depth + 1)
        except RecursionError:
            return depth

    def apply(_: Entry, _until: float) -> None:
        found.append(deeper(0))

    applying = ApplyQueue(apply, lambda: 0.0)
    applying.take(entries(1, 3))

    def run(frames: int, then: Callable[[], object]) -> None:
        if frames:
            run(frames - 1, then)
        else:
            then()

    run(below, applying.run_slice)
    assert len(set(found)) == 1
    return found[0]


def test_a_limit_that_the_application_set_holds_for_commands() -> None:
    before = sys.getrecursionlimit()
    sys.setrecursionlimit(3_000)
    try:
        found = depth_of_commands(below=10)
    finally:
        sys.setrecursionlimit(before)

    assert 2_990 < found <= 3_000


def test_a_huge_recursion_limit_is_not_used_for_measuring() -> None:
    """Measuring the stack with it would need all memory."""
    applied: list[Entry] = []

    def apply(entry: Entry, _until: float) -> None:
        applied.append(entry)

    applying = ApplyQueue(apply, lambda: 0.0)
    applying.take(entries(1, 1))
    before = sys.getrecursionlimit()
    sys.setrecursionlimit(10**9)
    try:
        applying.run_slice()
    finally:
        sys.setrecursionlimit(before)

    assert 1 == len(applied)


def test_commands_can_recurse_equally_deep_in_every_process() -> None:
    before = sys.getrecursionlimit()
    depths = {depth_of_commands(below=frames) for frames in (0, 1, 50, 500)}

    assert len(depths) == 1
    assert before - 10 < depths.pop() <= before
    assert sys.getrecursionlimit() == before


def test_a_limit_that_a_command_sets_does_not_hold_for_the_next_one() -> None:
    limits: list[int] = []

    def apply(_: Entry, _until: float) -> None:
        limits.append(sys.getrecursionlimit())
        sys.setrecursionlimit(limits[-1] + 100)

    applying = ApplyQueue(apply, lambda: 0.0)
    applying.take(entries(1, 2))
    applying.run_slice()

    assert limits[0] == limits[1]
