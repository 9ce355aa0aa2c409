"""`AsyncJobs` in virtual time."""

import asyncio
import gc
import sys
from contextlib import suppress
from datetime import date

import pytest
from typing_extensions import override

from liferaft.errors import BadInput, UsageError
from liferaft.recipes import AsyncJobs, JobLost, NotGranted, Task
from liferaft.recipes.queue import JobQueue
from liferaft.testing.simulated import SimulatedCluster
from tests.recipes.harness import commands, cut_off, simulated
from tests.support.stubs import stub_of

job_queue = simulated("JobQueue")


async def work_on_one(jobs: AsyncJobs, seconds: float) -> int:
    async with jobs.take() as task:
        await asyncio.sleep(seconds)
    return task.attempt


@pytest.mark.slow
@job_queue
async def test_a_long_job_stays_with_its_worker(cluster: SimulatedCluster) -> None:
    async with AsyncJobs("q", cluster=cluster.client(), visibility=2) as jobs:
        await jobs.put({"to": "ann"})
        async with jobs.take() as task:
            with pytest.raises(NotGranted, match="no job within 20 s"):
                await jobs.take(timeout=20).__aenter__()

        assert ({"to": "ann"}, 0) == (task.value, (await jobs.counts()).running)


@pytest.mark.slow
@job_queue
async def test_a_worker_that_is_cut_off_stops_before_the_job_runs_again(
    cluster: SimulatedCluster,
) -> None:
    async with (
        AsyncJobs("q", cluster=cluster.client(), visibility=5) as first,
        AsyncJobs("q", cluster=cluster.client()) as second,
    ):
        await first.put("job", backoff=0)
        working = asyncio.create_task(work_on_one(first, 100))
        await asyncio.sleep(1)
        cut_off(cluster, "app-1")
        async with second.take() as task:
            assert (2, True) == (task.attempt, working.done())

        with pytest.raises(JobLost):
            await working


@job_queue
async def test_a_cancelled_worker_gives_its_job_back_at_once(cluster: SimulatedCluster) -> None:
    async with AsyncJobs("q", cluster=cluster.client()) as jobs:
        await jobs.put("job")
        with suppress(TimeoutError):
            await asyncio.wait_for(work_on_one(jobs, 100), 1)

        async with jobs.take(timeout=0) as task:
            assert 1 == task.attempt


@pytest.mark.slow
@job_queue
async def test_a_pool_continues_after_failures_and_a_job_wakes_one_worker(
    cluster: SimulatedCluster, caplog: pytest.LogCaptureFixture
) -> None:
    async def handle(task: Task) -> None:
        if task.value == "bad":
            raise OSError("no such mailbox")

    async with AsyncJobs("q", cluster=cluster.client()) as jobs:
        pool = asyncio.create_task(jobs.work(handle, concurrency=20))
        await jobs.put("bad", attempts=2)
        await asyncio.sleep(3)
        before = commands(cluster)
        await jobs.put("good")
        await asyncio.sleep(0.2)

        assert 4 == commands(cluster) - before  # put, take, complete, and the next take
        assert ["OSError: no such mailbox"] == [job.error async for job in jobs.dead_letters()]
        assert "attempt 2 of job" in caplog.text
        with pytest.raises(BadInput, match="cannot restore a value of type `object`"):
            await jobs.put(object())
        pool.cancel()
        await asyncio.wait([pool])


@pytest.mark.slow
@job_queue
async def test_a_worker_that_is_cancelled_at_any_moment_uses_no_attempt(
    cluster: SimulatedCluster,
) -> None:
    async with AsyncJobs("q", cluster=cluster.client()) as jobs:
        await jobs.put("job")
        for step in range(20):
            with suppress(TimeoutError):
                await asyncio.wait_for(work_on_one(jobs, 100), 0.0005 * step)
            await asyncio.sleep(0.1)

            assert [0] == [job.attempt async for job in jobs.jobs()]


@job_queue
async def test_closing_after_a_take_was_cancelled_in_an_outage_leaves_no_unhandled_error(
    cluster: SimulatedCluster,
) -> None:
    async with AsyncJobs("q", cluster=cluster.client()) as jobs:
        await jobs.counts()
        cut_off(cluster, "app-1")
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(work_on_one(jobs, 0), 0.1)
    await asyncio.sleep(1)

    gc.collect()  # The simulator fails if a task is collected with an unread exception.


@job_queue
async def test_a_job_that_arrives_after_its_timeout_uses_no_attempt(
    cluster: SimulatedCluster,
) -> None:
    async with AsyncJobs("q", cluster=cluster.client(), visibility=3) as jobs:
        await jobs.put("job", attempts=1)
        for node in cluster.nodes:
            cluster.pause(node)
            asyncio.get_running_loop().call_later(4, cluster.resume, node)

        assert 1 == await work_on_one(jobs, 0)


@pytest.mark.slow
@job_queue
async def test_stop_lets_running_jobs_finish_and_a_leaked_cancellation_is_a_failure(
    cluster: SimulatedCluster,
) -> None:
    async def handle(task: Task) -> None:
        if task.value == "leak":
            raise asyncio.CancelledError
        await asyncio.sleep(5)

    async with AsyncJobs("q", cluster=cluster.client()) as jobs:
        pool = asyncio.create_task(jobs.work(handle, concurrency=3))
        for value in ("leak", "long"):
            await jobs.put(value, attempts=1)
        await asyncio.sleep(1)
        await jobs.stop()
        await pool
        counts = await jobs.counts()

        assert (0, 0, 1) == (counts.ready, counts.running, counts.dead)


class Unprintable(Exception):
    @override
    def __str__(self) -> str:
        raise KeyError("reason")


async def finish(jobs: AsyncJobs, pool: asyncio.Task[None]) -> list[tuple[str, str]]:
    """Stop a worker, and return the values and errors of the dead letters."""
    await jobs.stop()
    await pool
    return [(job.body, job.error) async for job in jobs.dead_letters()]


@pytest.mark.slow
@job_queue
async def test_a_handler_that_exits_or_hangs_fails_and_the_worker_continues(
    cluster: SimulatedCluster,
) -> None:
    async def handle(task: Task) -> None:
        if task.value == "exit":
            sys.exit(2)
        if task.value == "unprintable":
            raise Unprintable
        if task.value == "hang twice":
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(1000)
        with suppress(*([asyncio.CancelledError] if task.value == "ignore" else [])):
            await asyncio.sleep(4 if task.value == "good" else 1000)

    async with AsyncJobs("q", cluster=cluster.client()) as jobs:
        for value in ("exit", "hang", "ignore", "hang twice", "unprintable", "good"):
            await jobs.put(value, attempts=1)
        with pytest.raises(BadInput, match="time_limit is nan"):
            await jobs.work(handle, time_limit=float("nan"))
        pool = asyncio.create_task(jobs.work(handle, time_limit=5))
        await asyncio.sleep(35)

        assert [
            ('"exit"', "HandlerExited: the handler raised SystemExit(2)"),
            ('"hang"', "TimeLimitExceeded: job 2 has reached its time limit of 5 s"),
            ('"ignore"', "TimeLimitExceeded: job 3 has reached its time limit of 5 s"),
            ('"hang twice"', "TimeLimitExceeded: job 4 has reached its time limit of 5 s"),
            ('"unprintable"', "Unprintable: (its __str__ has failed)"),
        ] == await finish(jobs, pool)
        assert None is await jobs.job(6)


@pytest.mark.slow
@job_queue
async def test_a_handler_that_returns_because_its_job_is_lost_has_not_done_it(
    cluster: SimulatedCluster,
) -> None:
    async def handle(task: Task) -> None:
        attempts.append(task.attempt)
        with suppress(asyncio.CancelledError):
            await asyncio.sleep(100 if task.attempt == 1 else 0)

    attempts: list[int] = []
    async with AsyncJobs("q", cluster=cluster.client(), visibility=2) as jobs:
        await jobs.put("job")
        pool = asyncio.create_task(jobs.work(handle))
        await asyncio.sleep(1)
        cut_off(cluster, "app-1")
        await asyncio.sleep(5)
        cluster.heal()
        await asyncio.sleep(20)
        await finish(jobs, pool)

        assert [1, 2] == attempts


@job_queue
@pytest.mark.slow
async def test_a_job_that_was_done_during_an_outage_does_not_run_again(
    cluster: SimulatedCluster,
) -> None:
    async def handle(task: Task) -> None:
        runs.append(task.value)
        await asyncio.sleep(0.5)
        cut_off(cluster, "app-1")

    runs: list[int] = []
    async with AsyncJobs("q", cluster=cluster.client(), visibility=2) as jobs:
        pool = asyncio.create_task(jobs.work(handle, concurrency=4))
        # Whether the report or another task of the worker comes first depends on the duration.
        for seconds in range(4, 10):
            await jobs.put(seconds, backoff=0)
            await asyncio.sleep(seconds)
            cluster.heal()
            await asyncio.sleep(10)
        await finish(jobs, pool)

        assert (list(range(4, 10)), []) == (runs, [job async for job in jobs.jobs()])


@pytest.mark.slow
@job_queue
async def test_after_a_crash_each_job_runs_alone(cluster: SimulatedCluster) -> None:
    async def handle(task: Task) -> None:
        await asyncio.sleep(0.5)
        running[task.value] = (await jobs.counts()).running
        await asyncio.sleep(0.5)

    running: dict[str, int] = {}
    async with AsyncJobs("q", cluster=cluster.client()) as jobs:
        dead_worker = stub_of(cluster, JobQueue)
        for value in "abcd":
            await jobs.put(value, attempts=2, backoff=0)
            await dead_worker.take("q", 1)
        await asyncio.sleep(2)
        pool = asyncio.create_task(jobs.work(handle, concurrency=4))
        await asyncio.sleep(6)
        for value in "xy":
            await jobs.put(value)
        await asyncio.sleep(2)

        assert [] == await finish(jobs, pool)
        assert {"a": 1, "b": 1, "c": 1, "d": 1, "x": 2, "y": 2} == running


@job_queue
async def test_the_result_of_put_is_the_earlier_id_if_nothing_was_added(
    cluster: SimulatedCluster,
) -> None:
    async with AsyncJobs("q", cluster=cluster.client()) as jobs:
        first, second = [await jobs.put("job", unique="u") for _ in range(2)]

        assert type(second) is int
        assert (first, f"{first}") == (second, f"{second}")
        assert await jobs.job(second)
        assert [0, 0] == [await jobs.retry_dead(second), await jobs.drop_dead(second)]
        assert await jobs.delete(second)


@job_queue
async def test_a_job_of_another_type_fails_without_reaching_the_handler(
    cluster: SimulatedCluster,
) -> None:
    seen: list[Task[date]] = []

    async def handle(task: Task[date]) -> None:
        seen.append(task)
        await typed.stop()

    client = cluster.client()
    async with (
        AsyncJobs("q", cluster=client) as plain,
        AsyncJobs("q", date, cluster=client) as typed,
    ):
        for _ in range(2):
            await plain.put(7, attempts=1)
        await typed.put(date(2030, 1, 2))
        with pytest.raises(BadInput, match="does not fit this worker's type date"):
            await typed.take().__aenter__()
        await typed.work(handle)

        assert [date(2030, 1, 2)] == [task.value for task in seen]
        assert [True, True] == ["got `int`" in job.error async for job in plain.dead_letters()]


@pytest.mark.slow
@job_queue
async def test_the_calls_for_all_dead_letters_end_while_workers_fail(
    cluster: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def handle(task: Task) -> None:
        raise OSError(task.value)

    monkeypatch.setattr("liferaft.recipes.queue._SLICE", 2)
    async with AsyncJobs("q", cluster=cluster.client()) as jobs:
        pool = asyncio.create_task(jobs.work(handle, concurrency=3))
        for number in range(7):
            await jobs.put(number, attempts=1)
        for change in (jobs.retry_dead, jobs.drop_dead):
            await asyncio.sleep(2)
            assert 7 == await change()
        await jobs.stop()
        await pool


@job_queue
async def test_a_listing_does_not_seem_complete_after_a_timeout(cluster: SimulatedCluster) -> None:
    async with AsyncJobs("q", cluster=cluster.client()) as jobs:
        await jobs.put("job")
        listing = jobs.jobs()
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0):
                await anext(listing)

        with pytest.raises(UsageError, match="items may be missing"):
            await anext(listing)
