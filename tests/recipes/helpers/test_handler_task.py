"""The handler of an async helper runs in a task of its own."""

import asyncio
import signal
from collections.abc import Callable, Coroutine
from contextlib import suppress
from contextvars import ContextVar
from typing import Any
from unittest.mock import Mock

import pytest

from liferaft.client.termination import catching_sigterm
from liferaft.recipes import AsyncCron, AsyncJobs, AsyncSession, Grant, LockLost, Task
from liferaft.recipes.helpers.base import call_handler
from liferaft.recipes.helpers.grant import lose
from liferaft.recipes.helpers.worker import Pool, _pools
from liferaft.rpc.context.cancellation import executing
from liferaft.rpc.runtime.typed_calls import acall
from liferaft.testing.simulated import SimulatedCluster
from tests.recipes.harness import simulated

tenant: ContextVar[str] = ContextVar("tenant")


async def mark_task_as_cancelled() -> None:
    """Do on each version of Python what a failed `TaskGroup` does before 3.13."""
    task = asyncio.current_task()
    assert task is not None
    task.cancel()
    with suppress(asyncio.CancelledError):
        await asyncio.sleep(1)


async def catch_failed_task_group() -> None:
    async def fail() -> None:
        raise OSError("the address is down")

    with suppress(ExceptionGroup):
        async with asyncio.TaskGroup() as group:
            group.create_task(fail())


Mark = Callable[[], Coroutine[Any, Any, None]]
each_mark = pytest.mark.parametrize("mark", [mark_task_as_cancelled, catch_failed_task_group])


@pytest.mark.slow
@each_mark
@simulated("Coordination")
async def test_a_marked_leader_is_cancelled_at_a_loss_and_leads_again(
    cluster: SimulatedCluster, mark: Mark
) -> None:
    events = []

    async def lead(_: Grant) -> None:
        await mark()
        try:
            await asyncio.sleep(60)
        except asyncio.CancelledError:
            events.append("cancelled")
            raise
        events.append("done")

    async with AsyncSession(cluster.client()) as session, AsyncSession(cluster.client()) as other:
        leading = asyncio.create_task(session.lead("scheduler", lead))
        await asyncio.sleep(1)
        await other.force_release("scheduler")
        await leading

    assert ["cancelled", "done"] == events


@pytest.mark.slow
@each_mark
@simulated("JobQueue")
async def test_a_marked_handler_is_cancelled_at_a_loss_and_its_worker_continues(
    cluster: SimulatedCluster, mark: Mark
) -> None:
    events = []

    async def handle(task: Task[str]) -> None:
        await mark()
        try:
            await asyncio.sleep(60)
        except asyncio.CancelledError:
            events.append(f"{task.value} cancelled")
            raise
        events.append(f"{task.value} done")
        await jobs.stop()

    jobs: AsyncJobs[str] = AsyncJobs("q", cluster=cluster.client())
    async with jobs:
        first = await jobs.put("first")
        await jobs.put("second")
        working = asyncio.create_task(jobs.work(handle))
        await asyncio.sleep(1)
        await jobs.delete(first)
        await working

    assert ["first cancelled", "second done"] == events


@pytest.mark.slow
@each_mark
@simulated("Schedule")
async def test_a_marked_run_that_awaits_something_cancelled_has_failed(
    cluster: SimulatedCluster, mark: Mark
) -> None:
    async def run(_: object) -> None:
        await mark()
        cancelled: asyncio.Future[None] = asyncio.Future()
        cancelled.cancel()
        await cancelled

    async with AsyncCron("report", "* * * * *", cluster=cluster.client()) as cron:
        running = asyncio.create_task(cron.run(run))
        await asyncio.sleep(150)

        assert not running.done()
        assert {"HandlerExited"} == {run.result.split(":")[0] for run in await cron.history()}
        await cron.stop()
        await running


@pytest.mark.slow
@simulated("JobQueue")
async def test_each_handler_begins_with_the_context_variables_of_its_worker(
    cluster: SimulatedCluster,
) -> None:
    seen = []

    async def handle(task: Task[str]) -> None:
        seen.append(tenant.get())
        tenant.set(task.value)
        if task.value == "last":
            await jobs.stop()

    jobs: AsyncJobs[str] = AsyncJobs("q", cluster=cluster.client())
    async with jobs:
        await jobs.put("first")
        await jobs.put("last")
        tenant.set("worker")
        await jobs.work(handle)

    assert ["worker", "worker"] == seen


@simulated("Coordination")
async def test_a_leader_sees_the_context_variables_of_its_caller(cluster: SimulatedCluster) -> None:
    async def lead(_: Grant) -> str:
        return tenant.get()

    async with AsyncSession(cluster.client()) as session:
        tenant.set("caller")

        assert "caller" == await session.lead("scheduler", lead)


@simulated("JobQueue")
async def test_a_job_is_done_if_its_worker_is_cancelled_just_after_the_handler_has_returned(
    cluster: SimulatedCluster,
) -> None:
    async def handle(_: object) -> None:
        working.cancel()

    async with AsyncJobs("q", cluster=cluster.client()) as jobs:
        job_id = await jobs.put("job")
        working = asyncio.create_task(jobs.work(handle))
        await asyncio.wait([working])

        assert working.cancelled()
        assert await jobs.job(job_id) is None


@pytest.mark.slow
@simulated("Coordination")
async def test_a_deposed_leader_that_is_cancelled_just_after_its_return_does_not_stand_again(
    cluster: SimulatedCluster,
) -> None:
    async def lead(_: Grant) -> None:
        with suppress(asyncio.CancelledError):
            await asyncio.sleep(60)
        asyncio.get_running_loop().call_soon(leading.cancel)

    async with AsyncSession(cluster.client()) as session, AsyncSession(cluster.client()) as other:
        leading = asyncio.create_task(session.lead("scheduler", lead))
        await asyncio.sleep(1)
        await other.force_release("scheduler")
        await asyncio.wait([leading], timeout=10)

        assert leading.cancelled()


@simulated("JobQueue")
async def test_a_job_is_done_if_its_time_limit_ends_just_after_the_handler_has_returned(
    cluster: SimulatedCluster,
) -> None:
    async def handle(_: object) -> None:
        await jobs.stop()
        # A blocking step has let the limit's timer become due. It runs after this turn.
        (handler,) = next(iter(_pools))._running.values()
        assert handler.limit is not None
        handler.limit.reschedule(0)

    jobs: AsyncJobs[str] = AsyncJobs("q", cluster=cluster.client())
    async with jobs:
        job_id = await jobs.put("job")
        await jobs.work(handle, time_limit=5)

        assert await jobs.job(job_id) is None


@simulated("JobQueue")
async def test_a_job_is_done_if_its_lease_ends_just_after_the_handler_has_returned(
    cluster: SimulatedCluster,
) -> None:
    async def handle(_: object) -> None:
        await jobs.stop()
        asyncio.get_running_loop().call_soon(jobs._attempts[job_id].renewal.set_state, "lost")

    jobs: AsyncJobs[str] = AsyncJobs("q", cluster=cluster.client())
    async with jobs:
        job_id = await jobs.put("job")
        await jobs.work(handle)

        assert await jobs.job(job_id) is None


@pytest.mark.parametrize("kind", [SystemExit, KeyboardInterrupt])
async def test_an_exit_of_the_handler_reaches_its_caller_and_not_the_event_loop(
    kind: type[BaseException],
) -> None:
    async def handle(_: object) -> None:
        raise kind

    with pytest.raises(kind):
        await call_handler(handle, None)


@pytest.mark.slow
@simulated("Schedule")
async def test_a_run_is_ok_if_its_time_limit_ends_just_after_the_function_has_returned(
    cluster: SimulatedCluster,
) -> None:
    async def run(_: object) -> None:
        await cron.stop()
        (handler,) = next(iter(_pools))._running.values()
        assert handler.limit is not None
        handler.limit.reschedule(0)

    cron = AsyncCron("report", "* * * * *", cluster=cluster.client())
    async with cron:
        await cron.run(run, time_limit=5)

        assert ["ok"] == [each.result for each in await cron.history()]


async def lose_during(cluster: SimulatedCluster, block: Any, cancel_before: float | None) -> str:
    """Run `block(session)`, lose its locks, and return how its task has ended."""
    async with AsyncSession(cluster.client()) as session:
        task = asyncio.create_task(block(session))
        await asyncio.sleep(2)
        if cancel_before is not None:
            task.cancel()
            if cancel_before:
                await asyncio.sleep(cancel_before)
    await asyncio.wait([task])
    return "cancelled" if task.cancelled() else type(task.exception()).__name__


@pytest.mark.slow
@pytest.mark.parametrize(
    ("cancel_before", "end"), [(None, "LockLost"), (0, "cancelled"), (1, "cancelled")]
)
@simulated("Coordination")
async def test_a_block_tells_a_loss_from_a_cancellation_after_a_failed_task_group(
    cluster: SimulatedCluster, cancel_before: float | None, end: str
) -> None:
    async def block(session: AsyncSession) -> None:
        async with session.lock("report"):
            await catch_failed_task_group()
            try:
                await asyncio.sleep(100)
            finally:
                await asyncio.sleep(5)

    assert end == await lose_during(cluster, block, cancel_before)


@simulated("Coordination")
async def test_the_loss_of_an_outer_lock_passes_through_an_inner_block(
    cluster: SimulatedCluster,
) -> None:
    events = []

    async def block(session: AsyncSession) -> None:
        async with session.lock("outer") as outer:
            with suppress(LockLost):
                async with session.lock("inner"):
                    await catch_failed_task_group()
                    lose(outer)
                    try:
                        await asyncio.sleep(100)
                    finally:
                        await asyncio.sleep(100)
            events.append("continued without the outer lock")

    assert "LockLost" == await lose_during(cluster, block, None)
    assert [] == events


@simulated("Coordination")
async def test_a_cancelled_leader_that_hides_the_cancellation_does_not_stand_again(
    cluster: SimulatedCluster,
) -> None:
    async def lead(_: Grant) -> None:
        with suppress(asyncio.CancelledError):
            await asyncio.sleep(100)
        await asyncio.sleep(100)

    assert "cancelled" == await lose_during(cluster, lambda each: each.lead("boss", lead), 1)


@pytest.mark.slow
@simulated("JobQueue")
async def test_an_expired_lease_counts_towards_the_last_attempt(cluster: SimulatedCluster) -> None:
    seen = []

    async def handle(task: Task[str]) -> None:
        seen.append((task.attempt, task.is_last_attempt))
        await jobs.stop()

    async with AsyncJobs("q", cluster=cluster.client()) as jobs:
        await jobs.put("job", attempts=2)
        await acall((await jobs._connected()).take, "q", 1)  # A worker takes the job, and dies.
        await jobs.work(handle)

    assert [(2, True)] == seen


@pytest.mark.slow
@simulated("Coordination")
async def test_a_cancelled_worker_in_a_block_stays_cancelled_after_a_loss(
    cluster: SimulatedCluster,
) -> None:
    async def work() -> None:
        try:
            await asyncio.sleep(100)
        finally:
            await asyncio.sleep(5)

    async def block(session: AsyncSession) -> None:
        async with session.lock("report"):
            await Pool(session._client.process, None).run(work, 1)

    assert "cancelled" == await lose_during(cluster, block, 1)


@pytest.mark.slow
@pytest.mark.parametrize("is_in_call", [True, False])
@simulated("Coordination")
async def test_sigterm_spares_only_the_election_of_a_running_method(
    cluster: SimulatedCluster, is_in_call: bool
) -> None:
    call = Mock(interruption=None)

    async def method() -> None:
        executing(call if is_in_call else None)
        await session.lead("boss", lambda _: asyncio.sleep(0))

    async with AsyncSession(cluster.client()) as session:
        with catching_sigterm(lambda _: None):
            async with session.lock("boss"):
                leading = asyncio.create_task(method())
                await asyncio.sleep(1)
                signal.raise_signal(signal.SIGTERM)
                await asyncio.sleep(1)
            await asyncio.sleep(5)
            assert is_in_call == leading.done()
        await asyncio.wait([leading])

    assert is_in_call != leading.cancelled()
