"""`Jobs` and `AsyncJobs`: the helpers of `JobQueue`, for producers and for workers."""

import asyncio
import math
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Any, Final, NoReturn

import msgspec

import liferaft
from liferaft.recipes.errors import (
    BadInput,
    JobLost,
    NotGranted,
    check_name,
    check_range,
    check_seconds,
)
from liferaft.recipes.helpers.base import (
    TEMPORARY,
    AsyncHelper,
    Cluster,
    Grant,
    Renewal,
    describe,
    guarded_by,
    log,
    lose,
    pause_after,
)
from liferaft.recipes.helpers.blocking import (
    Blocking,
    blocking,
    blocking_context,
    blocking_iterator,
)
from liferaft.recipes.queue import VISIBILITY_MIN, Counts, Job, JobQueue, State

TICKET_SECONDS: Final = 30.0
"""An idle worker asks for a new ticket after this time."""

CONCURRENCY_MAX: Final = 1000


class Task(Grant):
    """One attempt at a job. `attempt` counts from 1."""

    def __init__(self, job: Job, renewal: Renewal) -> None:
        super().__init__(job.token, renewal, f"job {job.id}", JobLost)
        self.id, self.attempt, self.body = job.id, job.attempt, job.body

    @property
    def value(self) -> Any:
        """The value that the producer has put: `body`, decoded from JSON."""
        return msgspec.json.decode(self.body)


class AsyncJobs(AsyncHelper[JobQueue]):
    """One queue of jobs for asyncio: `AsyncJobs("mail")`, or `AsyncJobs(cluster, "mail")`.

    A job is executed at least once: if a worker dies or is paused, another one gets its job after
    `visibility` seconds. While the worker runs, the helper keeps extending that time.
    """

    def __init__(
        self, cluster: Cluster, queue: str | None = None, *, visibility: float = 30.0
    ) -> None:
        if queue is None:
            cluster, queue = "", str(cluster)
        check_name("the queue's name", queue)
        check_seconds("visibility", visibility, VISIBILITY_MIN)
        super().__init__(JobQueue, cluster)
        self._queue = queue
        self._visibility = visibility

    async def put(
        self,
        value: object,
        *,
        priority: int = 0,
        delay: float = 0.0,
        key: str | None = None,
        attempts: int = 5,
        backoff: float = 1.0,
    ) -> int:
        """Add a job, and return its id.

        Args:
            value: anything that can be encoded as JSON.
            priority: jobs with a higher one are taken first.
            delay: seconds before the job becomes ready.
            key: for 24 hours, a `put` with the same key adds nothing, and returns the same id.
            attempts: after this many failures the job becomes a dead letter.
            backoff: seconds between the first failure and the next attempt. It doubles each time.
        """
        try:
            body = msgspec.json.encode(value).decode()
        except (TypeError, ValueError) as error:
            raise BadInput(
                f"the job cannot be encoded as JSON: {error}. Nothing was added"
            ) from None
        stub = await self._connected()
        return await liferaft.acall(
            stub.put, self._queue, body, priority, delay, key, attempts, backoff
        )

    @asynccontextmanager
    async def take(self, *, timeout: float | None = None) -> AsyncIterator[Task]:
        """Wait for a job, and hold it. Raises `NotGranted` after `timeout` seconds without one.

        The job is completed at the end of the block. If the block raises an exception, the attempt
        has failed. If it is cancelled or interrupted, the job is given back. If the job is lost,
        the block is cancelled, and the statement raises `JobLost`.
        """
        stub = await self._connected()
        job, began = await self._wait_for_job(stub, timeout)

        def on_state(state: str) -> None:
            if state == "lost":
                lose(task)

        async def report(method: Callable[..., None], *arguments: str) -> bool:
            seconds_left = renewal.seconds_left
            lose(task)
            renewal.task.cancel()
            call = partial(liferaft.acall, method, *identity, *arguments)
            return await self._deliver(call, seconds_left)

        identity = job.id, job.token
        extend = partial(liferaft.acall, stub.extend, *identity, self._visibility)
        renewal = self._keep(self._visibility, began, extend, on_state)
        task = Task(job, renewal)
        try:
            async with guarded_by(task):
                yield task
        except Exception as error:
            await report(stub.fail, describe(error))
            raise
        except BaseException:
            await report(stub.give_back)
            raise
        if not await report(stub.complete):
            raise JobLost(
                f"job {job.id} is done, but the cluster has not confirmed that: it may run again"
            )

    async def work(
        self, handler: Callable[[Task], Awaitable[object]], *, concurrency: int = 1
    ) -> NoReturn:
        """Await `handler(task)` for each job, up to `concurrency` at a time, until it is cancelled.

        Each job is held as in `take`. Exceptions of the handler are logged.
        """

        async def work() -> None:
            while True:
                task = None
                try:
                    async with self.take() as task:
                        await handler(task)
                except JobLost as error:
                    log.warning("%s", error)
                except Exception:
                    if task is None:
                        raise
                    log.exception("attempt %d of job %d failed", task.attempt, task.id)

        check_range("concurrency", concurrency, 1, CONCURRENCY_MAX)
        workers = [asyncio.create_task(work()) for _ in range(concurrency)]
        try:
            done, _ = await asyncio.wait(workers, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for worker in workers:
                worker.cancel()
            await asyncio.gather(*workers, return_exceptions=True)
        raise done.pop().exception() or AssertionError("a worker ends only with an exception")

    async def counts(self) -> Counts:
        """Return the number of jobs in each state."""
        return await liferaft.acall((await self._connected()).counts, self._queue)

    async def jobs(self, state: State = "ready") -> AsyncIterator[Job]:
        """Yield the jobs that are "ready", "delayed", "running" or "dead"."""
        stub, last = await self._connected(), None
        while page := await liferaft.acall(stub.jobs, self._queue, state, last):
            last = page[-1].priority, page[-1].id
            for job in page:
                yield job

    async def retry(self, job_id: int) -> bool:
        """Give a dead letter all its attempts again; return whether the job was a dead letter."""
        return await liferaft.acall((await self._connected()).retry, self._queue, job_id)

    async def delete(self, job_id: int) -> bool:
        """Delete a job, and return whether it existed. A worker that holds it loses it."""
        return await liferaft.acall((await self._connected()).delete, self._queue, job_id)

    async def _wait_for_job(self, stub: JobQueue, timeout: float | None) -> tuple[Job, float]:
        """Return a job, and the time before the call that took it."""
        # The timeout does not cancel `take`, which would leave a job running without a worker.
        check_seconds("timeout", timeout or 0)
        end = self._client.monotonic() + (math.inf if timeout is None else timeout)
        while True:
            began = self._client.monotonic()
            wait = max(0.0, min(TICKET_SECONDS, end - began))
            try:
                answer = await liferaft.acall(stub.take, self._queue, self._visibility, wait)
                if isinstance(answer, Job):
                    return answer, began
                if not wait:
                    raise NotGranted(f"the queue {self._queue!r} had no job within {timeout:g} s")
                with suppress(liferaft.DeadlineExceeded), liferaft.deadline(wait):
                    await liferaft.acall(stub.called, self._queue, answer)
            except TEMPORARY as error:
                if not wait:
                    raise
                await pause_after(error)


class Jobs(Blocking[AsyncJobs]):
    """One queue of jobs for blocking code. It has the parameters and methods of `AsyncJobs`.

    Blocking code cannot be cancelled, so a long job must call `task.check()` between its steps.
    """

    def __init__(
        self, cluster: Cluster, queue: str | None = None, *, visibility: float = 30.0
    ) -> None:
        super().__init__(partial(AsyncJobs, cluster, queue, visibility=visibility))

    def work(self, handler: Callable[[Task], object], *, concurrency: int = 1) -> NoReturn:
        """Call `handler(task)` for each job, until Ctrl-C, `sys.exit` or `close`.

        With a `concurrency` above 1, the handler runs on that many threads.
        """
        check_range("concurrency", concurrency, 1, CONCURRENCY_MAX)
        self._call_back(
            lambda jobs, call: jobs.work(call, concurrency=concurrency), handler, concurrency
        )
        raise AssertionError("`work` ends only with an exception")

    put = blocking(AsyncJobs.put)
    take = blocking_context(AsyncJobs.take)
    counts = blocking(AsyncJobs.counts)
    jobs = blocking_iterator(AsyncJobs.jobs)
    retry = blocking(AsyncJobs.retry)
    delete = blocking(AsyncJobs.delete)
