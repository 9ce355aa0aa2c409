"""In a command, time and random numbers come from the log, and otherwise from the machine."""

import time
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from liferaft.errors import UsageError
from liferaft.replicated.log_time import MICROSECONDS, LogTime
from liferaft.replicated.object_api import (
    CommandContext,
    QueryContext,
    monotonic,
    now,
    random,
    running_in,
    uuid4,
)
from liferaft.replicated.timers import Timers


@contextmanager
def command(wall_now: float, log_time: float, seed: int) -> Iterator[CommandContext]:
    context = CommandContext(LogTime(round(log_time * MICROSECONDS)), Timers({}), seed)
    context.wall_now = wall_now
    with running_in(context):
        yield context


def test_a_command_gets_its_time_from_the_log() -> None:
    with command(wall_now=12.5, log_time=7.5, seed=1):
        seen = now(), monotonic()

    assert (12.5, 7.5) == seen


def test_the_same_seed_gives_every_replica_the_same_random_numbers() -> None:
    def draw() -> tuple[float, float, str]:
        with command(wall_now=0.0, log_time=7.5, seed=42):
            return random(), random(), str(uuid4())

    assert draw() == draw()


def test_another_seed_gives_other_random_numbers() -> None:
    with command(wall_now=0.0, log_time=7.5, seed=1):
        one = uuid4()
    with command(wall_now=0.0, log_time=7.5, seed=2):
        other = uuid4()

    assert one != other


def test_a_drawn_uuid_is_a_valid_version_4() -> None:
    with command(wall_now=0.0, log_time=7.5, seed=7):
        drawn = uuid4()

    assert (4, "specified in RFC 4122") == (drawn.version, drawn.variant)


def test_a_wall_clock_of_zero_from_the_log_is_used() -> None:
    with command(wall_now=0.0, log_time=7.5, seed=1):
        assert 0.0 == now()


def test_outside_of_a_command_time_and_random_numbers_come_from_the_machine() -> None:
    before = time.time()

    assert before <= now() <= time.time()
    before = time.monotonic()
    assert before <= monotonic() <= time.monotonic()
    assert uuid4() != uuid4()


def test_a_nested_command_context_restores_the_outer_one() -> None:
    with command(wall_now=1.0, log_time=7.5, seed=1):
        with command(wall_now=2.0, log_time=7.5, seed=1):
            assert 2.0 == now()
        assert 1.0 == now()


def test_a_query_has_no_log_time_and_uses_the_local_clock_and_random_numbers() -> None:
    with running_in(QueryContext()):
        before = time.time()
        assert before <= now() <= time.time()
        assert uuid4() != uuid4()
        with pytest.raises(UsageError, match="read it in a command"):
            monotonic()


def test_a_context_notes_that_log_time_was_read() -> None:
    with command(wall_now=1.0, log_time=7.5, seed=1) as context:
        now()
        before = context.log_time.is_used
        monotonic()

    assert (False, True) == (before, context.log_time.is_used)
