"""`ManualClock` follows the rules of a cluster."""

import math
from random import Random
from typing import ClassVar

import pytest

import liferaft
from liferaft.testing.clock import ManualClock
from tests.replicated.schedules.harness import Leases
from tests.replicated.test_timers import Alarms


def test_each_timer_runs_at_its_due_time() -> None:
    clock = ManualClock(leases := Leases())
    for name, seconds in (("a", 2.0), ("b", 1.0), ("c", 4.0)):
        clock.stub.acquire(name, seconds=seconds)
    clock.advance(3.0)

    assert ({"b": 1.0, "a": 2.0}, 1) == (leases.ended_at, clock.pending_timers)


def test_the_clock_tells_when_the_next_timer_is_due() -> None:
    clock = ManualClock(Leases())
    assert math.inf == clock.next_timer_delay
    clock.stub.acquire("a", seconds=4.0)
    clock.advance(1.5)

    assert 2.5 == clock.next_timer_delay


def test_a_due_timer_runs_before_a_command_and_cannot_stop_the_time() -> None:
    clock = ManualClock(alarms := Alarms(), start_wall=100.0)
    clock.stub.arm("again", 0.0)
    clock.stub.ring_now("command")
    assert ["again", "command"] == alarms.rung
    clock.advance(1.0)

    assert 101.0 == clock.stub.wall()


def test_exceptions_of_queries_and_timers_reach_the_test() -> None:
    clock = ManualClock(Alarms())
    with pytest.raises(liferaft.UsageError, match="in a query"):
        clock.stub.arm_in_query()
    clock.stub.arm("exit", 1.0)
    with pytest.raises(SystemExit):
        clock.advance(1.0)


@pytest.mark.parametrize("seconds", [-1.0, math.nan, math.inf])
def test_the_clock_advances_only_by_a_finite_time(seconds: float) -> None:
    with pytest.raises(liferaft.InvalidArgument, match="cannot advance"):
        ManualClock(Alarms()).advance(seconds)


class Second:
    liferaft_version = 2
    liferaft_migrations: ClassVar[dict[int, object]] = {2: None}

    def touch(self) -> None: ...


class Third(Second):
    liferaft_version = 3

    def __init__(self) -> None:
        self.upgrades: list[tuple[int, float]] = []

    liferaft_migrations: ClassVar = {
        3: lambda self: self.upgrades.append((3, liferaft.monotonic())),
        2: lambda self: self.upgrades.append((2, liferaft.monotonic())),
    }


@pytest.mark.parametrize(("version", "expected"), [(1, [(2, 5.0), (3, 5.0)]), (None, [])])
def test_an_upgrade_runs_each_later_migration_once(
    version: int | None, expected: list[tuple[int, float]]
) -> None:
    clock = ManualClock(third := Third(), version=version)
    clock.advance(5)

    clock.upgrade()
    clock.upgrade()

    assert expected == third.upgrades


@pytest.mark.parametrize("version", [0, 3])
def test_a_version_that_the_class_never_had_is_refused(version: int) -> None:
    with pytest.raises(liferaft.ConfigurationError, match="cannot be upgraded from version"):
        ManualClock(Second(), version=version)


def test_a_class_instead_of_an_object_is_refused() -> None:
    with pytest.raises(liferaft.ConfigurationError, match=r"use ManualClock\(Second\(\)\)"):
        ManualClock(Second)


class Dice:
    def roll(self) -> float:
        return liferaft.random()


def test_the_seed_of_a_manual_clock_chooses_the_random_numbers() -> None:
    assert Random(5).random() == ManualClock(Dice(), seed=5).stub.roll()


class Gate:
    def __init__(self) -> None:
        self._is_open = False

    @property
    def is_open(self) -> bool:
        return self._is_open

    @is_open.setter
    def is_open(self, value: bool) -> None:
        self._is_open = value
        liferaft.after(5, self._close)

    @property
    def time(self) -> float:
        return liferaft.now()

    def _close(self) -> None:
        self._is_open = False


def test_a_property_is_read_anew_each_time_and_set_by_a_command() -> None:
    clock = ManualClock(Gate())
    seen = [clock.stub.is_open]

    clock.stub.is_open = True
    seen.append(clock.stub.is_open)
    clock.advance(5)
    seen.append(clock.stub.is_open)

    assert [False, True, False] == seen


def test_a_property_sees_the_time_of_the_clock() -> None:
    assert 7.0 == ManualClock(Gate(), start_wall=7.0).stub.time
