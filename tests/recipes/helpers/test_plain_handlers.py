"""A helper gets a function that returns nothing to await, or only a generator."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from functools import partial
from unittest.mock import Mock

import pytest

from liferaft.errors import UsageError
from liferaft.recipes import AsyncCron, AsyncJobs, AsyncSession, Jobs, Session
from liferaft.recipes.helpers.base import call_handler
from liferaft.testing import LocalActors
from liferaft.testing.simulated import SimulatedCluster
from tests.recipes.harness import simulated


@pytest.mark.slow
@simulated("JobQueue")
async def test_a_job_of_a_plain_function_is_done_once(cluster: SimulatedCluster) -> None:
    handler = Mock()
    async with AsyncJobs("q", cluster=cluster.client()) as jobs:
        await jobs.put("job", backoff=0)
        working = asyncio.create_task(jobs.work(handler))
        await asyncio.sleep(2)
        await jobs.stop()
        await working

    assert 1 == handler.call_count


@pytest.mark.slow
@simulated("Schedule")
async def test_a_run_of_a_plain_function_succeeds(cluster: SimulatedCluster) -> None:
    async with AsyncCron("report", "* * * * *", cluster=cluster.client()) as cron:
        has_run = asyncio.Event()
        running = asyncio.create_task(cron.run(Mock(side_effect=lambda _: has_run.set())))
        await has_run.wait()
        await cron.stop()
        await running

        assert ["ok"] == [run.result for run in await cron.history()]


@simulated("Coordination")
async def test_a_leader_gets_the_result_of_a_plain_function(cluster: SimulatedCluster) -> None:
    async with AsyncSession(cluster=cluster.client()) as session:
        assert 7 == await session.lead("chief", Mock(return_value=7))


def test_a_plain_function_causes_a_warning(caplog: pytest.LogCaptureFixture) -> None:
    handler = Mock()
    with LocalActors() as world:
        world.work(AsyncCron("report", "* * * * *"), handler)
        world.advance(60)

    assert 1 == handler.call_count
    assert "use `async def`" in caplog.text


async def test_a_generator_is_no_successful_handler() -> None:
    def blocking(value: int) -> Iterator[int]:
        yield value

    async def awaiting(value: int) -> AsyncIterator[int]:
        yield value

    for handler in (blocking, awaiting):
        with pytest.raises(UsageError, match="remove its `yield`"):
            await call_handler(handler, 1)


def yield_value(value: object) -> Iterator[object]:
    yield value


def test_a_blocking_leader_with_yield_is_refused() -> None:
    with LocalActors(), Session() as session, pytest.raises(UsageError, match="remove its `yield`"):
        session.lead("chief", yield_value)


def test_a_blocking_worker_does_not_complete_the_job_of_a_generator() -> None:
    def stop_and_make_generator(task: object) -> Iterator[object]:
        jobs.stop()
        return yield_value(task)

    jobs: Jobs[str] = Jobs("q")
    with LocalActors(), jobs:
        jobs.put("job", attempts=1)
        jobs.work(stop_and_make_generator)
        (letter,) = jobs.dead_letters()

    assert "remove its `yield`" in letter.error


def test_a_test_reports_a_blocking_handler_with_yield() -> None:
    with LocalActors() as world, Jobs("q") as jobs:
        world.work(jobs, yield_value)
        jobs.put("job", attempts=1)

        with pytest.raises(AssertionError, match="remove its `yield`"):
            world.advance(1)


async def test_the_refusal_of_a_generator_does_not_show_the_arguments_of_the_handler() -> None:
    def charge(job: object, api_key: str) -> Iterator[object]:
        yield job

    with pytest.raises(UsageError, match=r"generator .*charge") as raised:
        await call_handler(partial(charge, api_key="secret"), "job")

    assert "secret" not in str(raised.value)


def test_a_blocking_leader_that_wraps_a_generator_is_refused() -> None:
    with LocalActors(), Session() as session, pytest.raises(UsageError, match="consume it"):
        session.lead("scheduler", lambda _: yield_value("work"))
