"""The ambient deadline and its clocks."""

import asyncio

import pytest

from liferaft.rpc.context.deadline import clear, deadline, lift, set_deadline, time_left

pytestmark = pytest.mark.looptime(noop_cycles=0)


async def test_there_is_no_deadline_by_default() -> None:
    before = time_left()
    with deadline(3.0):
        inside = time_left()

    assert [None, 3.0, None] == [before, inside, time_left()]


async def test_the_earlier_of_two_nested_deadlines_applies() -> None:
    with deadline(1.0), deadline(5.0):
        longer = time_left()
    with deadline(5.0), deadline(1.0):
        shorter = time_left()

    assert [1.0, 1.0] == [longer, shorter]


async def test_a_deadline_uses_the_event_loop_clock() -> None:
    with deadline(5.0):
        await asyncio.sleep(3.0)

        assert pytest.approx(2.0) == time_left()


async def test_tasks_inherit_the_deadline() -> None:
    async def look() -> float | None:
        return time_left()

    with deadline(5.0):
        task = asyncio.ensure_future(look())

    assert pytest.approx(5.0) == await task


async def test_a_timeout_of_none_keeps_the_outer_deadline() -> None:
    with deadline(5.0), deadline(None):  # type: ignore[arg-type]  # as from an untyped caller
        kept = time_left()
        clear()

        assert [5.0, None] == [kept, time_left()]


async def test_a_deadline_that_has_passed_is_not_lifted() -> None:
    loop = asyncio.get_running_loop()
    set_deadline(loop.time, loop.time() + 1.0)
    await asyncio.sleep(3.0)
    lift()

    assert pytest.approx(-2.0) == time_left()


async def test_a_block_cannot_extend_the_deadline_of_its_call() -> None:
    loop = asyncio.get_running_loop()
    set_deadline(loop.time, loop.time() + 1.0)
    with deadline(5.0):
        assert pytest.approx(1.0) == time_left()


def test_outside_an_event_loop_a_deadline_uses_the_system_clock() -> None:
    with deadline(1000.0):
        left = time_left()

    assert left is not None
    assert 900.0 < left <= 1000.0


def test_a_deadline_is_no_decorator_because_a_coroutine_would_run_outside_of_it() -> None:
    assert not callable(deadline(5))
