"""The simulated event loop skips waiting time, runs in a fixed order and uses no threads.

Simulated clocks can be wrong, but the monotonic clock never goes back.
"""

import asyncio
import time
from contextlib import suppress
from random import Random

import pytest

from liferaft.errors import LiferaftError
from liferaft.testing.sim.environment.loop import (
    WALL_START,
    Clock,
    SimulatedMachine,
    SimulationStuck,
    run_simulated,
    running_loop,
)


def test_a_virtual_hour_passes_at_once_and_exactly() -> None:
    async def sleep_an_hour() -> float:
        loop = asyncio.get_running_loop()
        before = loop.time()
        await asyncio.sleep(3600)
        return loop.time() - before

    real = time.monotonic()
    virtual = run_simulated(sleep_an_hour)

    assert 3600.0 == pytest.approx(virtual)
    assert time.monotonic() - real < 60


def test_timers_fire_in_the_order_of_their_deadlines() -> None:
    async def race() -> list[str]:
        order: list[str] = []

        async def arrive(name: str, after: float) -> None:
            await asyncio.sleep(after)
            order.append(name)

        await asyncio.gather(arrive("late", 2.0), arrive("early", 1.0), arrive("first", 0.5))
        return order

    assert ["first", "early", "late"] == run_simulated(race)


def test_a_task_group_cancels_its_tasks_in_the_same_order_in_each_run() -> None:
    async def main() -> list[asyncio.Task[None]]:
        cancelled: list[asyncio.Task[None]] = []
        with suppress(TimeoutError):
            async with asyncio.timeout(1), asyncio.TaskGroup() as group:
                for number in range(50):
                    task = group.create_task(asyncio.sleep(2), name=str(number))
                    task.add_done_callback(cancelled.append)
        return cancelled

    # The first run's tasks are kept, so that the second run's have other addresses.
    first, second = run_simulated(main), run_simulated(main)

    assert [task.get_name() for task in first] == [task.get_name() for task in second]


def test_a_deadlock_raises_instead_of_hanging() -> None:
    async def wait_forever() -> None:
        await asyncio.get_running_loop().create_future()

    with pytest.raises(SimulationStuck):
        run_simulated(wait_forever)


def test_a_thread_is_refused() -> None:
    async def ask_for_a_thread() -> None:
        await asyncio.to_thread(print)

    with pytest.raises(LiferaftError, match="threads are not available in a simulation"):
        run_simulated(ask_for_a_thread)


def test_code_of_a_machine_sees_its_clock_and_all_other_code_true_time() -> None:
    async def look() -> tuple[float, float]:
        loop = running_loop()
        machine = SimulatedMachine("n1", Clock(started_at=100.0))
        machine.clock.run_at(2.0, true=0.0)
        seen = loop.create_future()
        loop.call_soon(
            lambda: loop.call_later(1.0, lambda: seen.set_result(loop.time())),
            context=machine.context,
        )
        return await seen, loop.time()

    # One second of a clock that runs twice as fast is half a true second.
    assert (101.0, 0.5) == run_simulated(look)


def test_a_paused_machine_runs_its_pending_callbacks_when_it_resumes() -> None:
    async def pause() -> tuple[list[str], list[str]]:
        loop = running_loop()
        machine = SimulatedMachine("n1", Clock())
        done: list[str] = []
        loop.call_soon(loop.call_later, 1.0, done.append, "timer", context=machine.context)
        await asyncio.sleep(0.5)
        loop.pause(machine)
        loop.call_soon(done.append, "message", context=machine.context)
        await asyncio.sleep(10.0)
        while_paused = list(done)
        loop.resume(machine)
        await asyncio.sleep(0.0)
        return while_paused, done

    assert ([], ["message", "timer"]) == run_simulated(pause)


def test_an_unhandled_exception_in_a_callback_ends_the_run() -> None:
    async def raise_in_a_callback() -> None:
        asyncio.get_running_loop().call_soon(lambda: 1 / 0)
        await asyncio.sleep(1.0)

    with pytest.raises(LiferaftError, match="unhandled"):
        run_simulated(raise_in_a_callback)


def test_an_exact_clock_advances_at_the_rate_of_true_time() -> None:
    clock = Clock(started_at=500.0)

    assert (500.0, 510.0) == (clock.read(0.0), clock.read(10.0))


def test_a_clock_that_changes_its_rate_does_not_jump() -> None:
    clock = Clock()
    shown = [clock.read(10.0)]
    clock.run_at(2.0, true=10.0)
    shown += [clock.read(10.0), clock.read(20.0)]
    clock.run_at(0.5, true=20.0)
    shown += [clock.read(20.0), clock.read(22.0)]

    assert [10.0, 10.0, 30.0, 30.0, 31.0] == shown


def test_a_timer_never_fires_before_the_clock_shows_its_deadline() -> None:
    """A timer that fires early because of rounding would be rescheduled forever."""
    draw = Random(1)
    for _ in range(2_000):
        clock = Clock(started_at=draw.uniform(0.0, 1e6))
        clock.run_at(draw.uniform(0.1, 3.0), true=draw.uniform(0.0, 100.0))
        local = clock.read(100.0) + draw.uniform(0.0, 10.0)

        assert clock.read(clock.due(local)) >= local


def test_a_wall_clock_jump_does_not_affect_the_monotonic_clock() -> None:
    clock = Clock(started_at=7.0)
    clock.wall_error = -60.0

    assert WALL_START + 10.0 - 60.0 == pytest.approx(clock.wall(10.0))
    assert 17.0 == clock.read(10.0)
