"""`Jobs` and `AsyncJobs`: the helpers of `JobQueue`, for producers and for workers."""

import asyncio
import math
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AbstractContextManager, asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass
from functools import cached_property, partial
from typing import Any, Final, Generic, overload

from typing_extensions import override

from liferaft.errors import DeadlineExceeded, InterfaceMismatch, LiferaftError, UsageError
from liferaft.recipes.errors import (
    JobLost,
    NotGranted,
    check_duration,
    check_name,
    check_range,
)
from liferaft.recipes.helpers.base import (
    RELEASE_WAIT,
    TEMPORARY,
    Cluster,
    describe,
    has_succeeded,
    log,
    pause_after,
    persist,
)
from liferaft.recipes.helpers.blocking import (
    as_attempt,
    blocking,
    calling_thread,
    current_attempts,
)
from liferaft.recipes.helpers.grant import VALID_PART, Grant, Renewal, guarded_by
from liferaft.recipes.helpers.outcome import as_failure, is_interruption
from liferaft.recipes.helpers.values import Values, ValueT
from liferaft.recipes.helpers.worker import AsyncWorker, BlockingWorker, Pool
from liferaft.recipes.queue import (
    TRACEBACK_CHARACTERS_MAX,
    VISIBILITY_MIN,
    Counts,
    Job,
    JobQueue,
    State,
)
from liferaft.rpc.context.deadline import deadline
from liferaft.rpc.protocol.handshake import KnownCluster
from liferaft.rpc.runtime.typed_calls import acall
from liferaft.system.durations import Duration, seconds_of
from liferaft.system.iteration import never_cut_short

TICKET_SECONDS: Final = 30.0
"""An idle worker asks for a new ticket after this time."""

OFFER_SECONDS: Final = 30.0
"""Until all nodes know `complete_and_take`, a busy worker asks for it again after this time."""

CONCURRENCY_MAX: Final = 1000

EXIT_PAUSE: Final = 5.0
"""Seconds for which no worker gets a job whose thread still runs, unless its back-off is longer."""

UNCONFIRMED_MAX: Final = 10 * CONCURRENCY_MAX
"""A helper remembers this many jobs that are done, but whose completion has not counted."""

JOB_VARIABLE: Final = "LIFERAFT_JOB"
"""`liferaft queue work` gives its command the job's id in this environment variable."""


class Task(Grant, Generic[ValueT]):
    """One attempt at a job. `attempt` counts from 1."""

    def __init__(self, job: Job, renewal: Renewal, values: Values[ValueT]) -> None:
        super().__init__(job.token, renewal, f"job {job.id}", JobLost)
        self.id = job.id
        self.attempt = job.attempt
        self._job = job
        self._values = values
        self._has_shown_loss = False
        # The job's cluster, until the handler has ended. A task that it has started may continue.
        self._running_in: KnownCluster | None = None

    @property
    @override
    def is_lost(self) -> bool:
        """Whether the work must end. If this was true, a return does not complete the job."""
        self._has_shown_loss = super().is_lost
        return self._has_shown_loss

    @property
    def is_last_attempt(self) -> bool:
        """Whether a failure of this attempt makes the job a dead letter."""
        return self._job.attempt >= self._job.attempts_max

    @cached_property
    def value(self) -> ValueT:
        """The value that the producer has put, decoded as the queue's type."""
        return self._values.decode(self._job.data, self.id)

    @cached_property
    def body(self) -> str:
        """The value as JSON text."""
        return self._job.body


@dataclass
class _Attempt(Generic[ValueT]):
    """A job that this helper holds. `token` is the newest one that it got for the job."""

    job: Job
    task: Task[ValueT]
    renewal: Renewal
    token: int
    is_done: bool = False

    def note_return(self) -> None:
        """Count the job as done, unless its code knew that it was lost when it returned."""
        # Code that knows of the loss may have returned in the middle of its work. Async code
        # learns of it by a cancellation, and blocking code only if it asks.
        task = self.task
        was_cancelled = calling_thread.get() is None and task not in self.renewal.grants
        if not (was_cancelled or task._has_shown_loss):  # noqa: SLF001 - not a public attribute
            self.is_done = True

    def stop_renewal(self) -> float:
        """End the renewals, and return the seconds for which the worker waits for its report."""
        # Read this before `stop` sets it to 0. The report may take the rest of the lease, because
        # no other worker gets the job until then. A completion also counts later.
        seconds = max(self.renewal.seconds_left, RELEASE_WAIT if self.is_done else 0)
        self.renewal.stop()
        return seconds


@dataclass
class _NextJob:
    """Passes the job that came with a completion to the next round of the same task of a worker.

    Nothing renews the job or gives it back while it is `taken`. So it is stored only if it
    `is_wanted`, and the task must not wait for anything until it holds the job.
    """

    is_wanted: Callable[[], bool]
    taken: tuple[Job, float] | None = None  # with the time from which its lease counts

    def pop(self) -> tuple[Job, float] | None:
        taken = self.taken
        self.taken = None
        return taken


class _Isolation:
    """Lets a suspect run alone, so that it costs no other job an attempt if it kills the worker.

    A job can be harmed from the call that takes it until its report, so each task of a worker is
    `sharing` for all that time.
    """

    def __init__(self) -> None:
        self._sharers = 0
        self._has_left = asyncio.Event()
        self._is_open = asyncio.Event()
        self._is_open.set()

    @property
    def has_suspect(self) -> bool:
        return not self._is_open.is_set()

    @asynccontextmanager
    async def sharing(self) -> AsyncIterator[None]:
        while self.has_suspect:
            await self._is_open.wait()
        self._sharers += 1
        try:
            yield
        finally:
            self._sharers -= 1
            self._has_left.set()
            if not self._sharers:
                self._is_open.set()

    async def wait_until_alone(self) -> None:
        """Wait until the other tasks have left, and keep them out until this one has."""
        self._is_open.clear()
        try:
            while self._sharers > 1:
                self._has_left.clear()
                await self._has_left.wait()
        except asyncio.CancelledError:
            self._is_open.set()
            raise


class AsyncJobs(AsyncWorker[JobQueue], Generic[ValueT]):
    """One queue of jobs for asyncio: `AsyncJobs("mail")`.

    A job is executed at least once: if a worker dies or is paused, another one gets its job.

    The helper connects at its first call. Its methods can also raise the errors of any remote call,
    such as `Unreachable` or `CommandTimedOut`: see docs/explanation/delivery.md.

    Args:
        queue: the name of the queue, of 1 to 256 characters.
        value_type: the type of the values, such as a dataclass. By default it is `Any`, which
            allows built-in types.
        cluster: the addresses of the nodes, or a `liferaft.Client`; by default the configured ones.
        visibility: seconds after which a worker that is dead or paused loses its job. While the
            worker runs, the helper keeps extending this time.

    Raises:
        BadInput: if the name or `visibility` is out of range, or the type cannot be stored.
        ConfigurationError: if a setting of the client is invalid.
    """

    @overload
    def __init__(
        self,
        queue: str,
        value_type: type[ValueT],
        *,
        cluster: Cluster = "",
        visibility: Duration = 30.0,
    ) -> None: ...

    @overload
    def __init__(
        self,
        queue: str,
        value_type: Any = Any,
        *,
        cluster: Cluster = "",
        visibility: Duration = 30.0,
    ) -> None: ...

    def __init__(
        self,
        queue: str,
        value_type: Any = Any,
        *,
        cluster: Cluster = "",
        visibility: Duration = 30.0,
    ) -> None:
        check_name("the queue's name", queue)
        visibility = check_duration("visibility", visibility, VISIBILITY_MIN)
        super().__init__(JobQueue, cluster)
        self._queue = queue
        self._values: Values[ValueT] = Values(value_type)
        self._visibility = visibility
        self._attempts: dict[int, _Attempt[ValueT]] = {}
        self._offered_by: str | None = None  # the cluster that knows `complete_and_take`
        self._asked_at = -math.inf

    @override
    def _reset(self) -> None:
        super()._reset()
        self._attempts = {}

    async def put(
        self,
        value: ValueT,
        *,
        priority: int = 0,
        delay: Duration = 0.0,
        key: str | None = None,
        unique: str | None = None,
        attempts: int = 5,
        backoff: Duration = 1.0,
    ) -> int:
        """Add a job.

        Args:
            value: a value of the queue's type, or without one of a built-in type.
            priority: jobs with a higher one are taken first.
            delay: seconds before the job becomes ready.
            key: an idempotency key. For 24 hours, a `put` with the same key adds nothing.
            unique: until this job is taken or deleted, a `put` with the same one adds nothing.
            attempts: after this many failures the job becomes a dead letter; from 1 to 1,000.
            backoff: seconds between the first failure and the next attempt. It doubles each time.

        Returns:
            The id of the job, or of the earlier job if `key` or `unique` has prevented this one.

        Raises:
            BadInput: if the value would not arrive unchanged, or an argument is out of range.
            QuotaExceeded: if the queues are full.
            UsageError: if a handler passes the `key` of its own job. Nothing was added.
        """
        data = self._values.encode(value)
        delay = seconds_of(delay)
        backoff = seconds_of(backoff)
        stub = await self._connected()
        job_id, is_added = await acall(
            stub.put, self._queue, data, priority, delay, key, attempts, backoff, unique
        )
        if not is_added:
            refuse_own_job(job_id, self._known)
        return job_id

    @asynccontextmanager
    async def take(self, *, timeout: Duration | None = None) -> AsyncIterator[Task[ValueT]]:
        """Wait for a job, and hold it during an `async with` block, which a loss cancels.

        The job is completed at the end of the block. If the block raises an exception or calls
        `sys.exit`, the attempt has failed. If it is cancelled or interrupted, the job is given
        back.

        Args:
            timeout: seconds to wait for a job. With 0 the call does not wait. With None it waits
                without a limit, also through outages.

        Returns:
            A context manager that gives the `Task`.

        Raises:
            NotGranted: if there is no job within `timeout`.
            JobLost: if the job is lost during the block, or the cluster has not confirmed its
                completion. It may run again.
            BadInput: if the job does not fit the queue's type. Its attempt has failed.
        """
        async with self._next(timeout, _Isolation(), _NextJob(lambda: False)) as attempt:
            _check_value(attempt.task)
            yield attempt.task

    async def work(
        self,
        handler: Callable[[Task[ValueT]], Awaitable[object]],
        *,
        concurrency: int = 1,
        time_limit: Duration | None = None,
    ) -> None:
        """Await `handler(task)` for each job, up to `concurrency` at a time.

        Each job is held as in `take`, and failures are logged. After `time_limit` seconds, the
        handler is cancelled, and its attempt has failed.

        After `stop` or SIGTERM, this returns when the running jobs are done. A second SIGTERM
        cancels them, and gives them back.

        Args:
            handler: the work of one attempt. It gets a `Task`. A return completes the job, and an
                exception fails the attempt.
            concurrency: the number of jobs that run at a time, from 1 to 1,000.
            time_limit: seconds that one attempt may take; by default there is no limit.

        Raises:
            BadInput: if `concurrency` or `time_limit` is out of range.
        """
        check_range("concurrency", concurrency, 1, CONCURRENCY_MAX)
        await self._run_pool(partial(self._work, handler, _Isolation()), time_limit, concurrency)

    async def counts(self) -> Counts:
        """Count the jobs of this queue.

        Returns:
            The number of jobs in each state, and that of idle workers.
        """
        return await acall((await self._connected()).counts, self._queue)

    @never_cut_short
    async def jobs(self, state: State = "ready") -> AsyncIterator[Job]:
        """List the jobs in one state, without taking them.

        Args:
            state: "ready", "delayed", "running" or "dead".

        Yields:
            Each job, the highest priority first, and within one the oldest first.
        """
        async for page in self._job_pages(state):
            for job in page:
                yield job

    async def _job_pages(self, state: State) -> AsyncIterator[list[Job]]:
        stub = await self._connected()
        last = None
        while page := await acall(stub.jobs, self._queue, state, last):
            last = page[-1].priority, page[-1].id
            yield page

    async def job(self, job_id: int) -> Job | None:
        """Look up a job in any state.

        Args:
            job_id: the result of `put`.

        Returns:
            The job, or None if it is completed or deleted.
        """
        return await acall((await self._connected()).job, self._queue, job_id)

    async def delete(self, job_id: int) -> bool:
        """Delete a job in any state. A worker that holds it loses it.

        Args:
            job_id: the result of `put`.

        Returns:
            Whether the queue had the job.
        """
        return await acall((await self._connected()).delete, self._queue, job_id)

    @never_cut_short
    async def dead_letters(self) -> AsyncIterator[Job]:
        """List the jobs that have failed in each attempt. They stay until retried or dropped.

        Yields:
            Each dead letter with its `error` and `traceback`, in the order of `jobs`.
        """
        async for job in self.jobs("dead"):
            yield job

    async def retry_dead(self, letter_id: int | None = None) -> int:
        """Retry one job that failed permanently (a dead letter), or all such jobs.

        For all dead letters, this takes many small commands. If one of them raises, the earlier
        ones remain in effect.

        Args:
            letter_id: the `id` of a dead letter, or None for all of this queue.

        Returns:
            The number of retried dead letters; 0 if none has the id.
        """
        stub = await self._connected()
        if letter_id is None:
            return await self._change_dead(stub.retry_dead)
        return int(await acall(stub.retry, self._queue, letter_id))

    async def drop_dead(self, letter_id: int | None = None) -> int:
        """Delete one dead letter, or all.

        For all dead letters, this takes many small commands. If one of them raises, the earlier
        ones remain in effect.

        Args:
            letter_id: the `id` of a dead letter, or None for all of this queue.

        Returns:
            The number of dropped dead letters; 0 if none has the id.
        """
        stub = await self._connected()
        if letter_id is None:
            return await self._change_dead(stub.drop_dead)
        return int(await acall(stub.drop, self._queue, letter_id))

    async def _change_dead(self, command: Callable[[str, int], tuple[int, int]]) -> int:
        total = 0
        last_token = 0
        while True:
            count, last_token = await acall(command, self._queue, last_token)
            if not count:
                return total
            total += count

    async def _work(
        self,
        handler: Callable[[Task[ValueT]], Awaitable[object]],
        isolation: _Isolation,
        pool: Pool,
    ) -> None:
        next_job = _NextJob(lambda: not (pool.is_stopping or isolation.has_suspect))
        while True:
            task = None
            try:
                async with self._next(None, isolation, next_job) as attempt:
                    task = attempt.task
                    pool.begin_work()
                    _check_value(task)
                    give_up = partial(self._report_unfinished, attempt, pause=EXIT_PAUSE)
                    await pool.call_in_own_task(
                        handler, task, f"job {task.id}", give_up, attempt.note_return
                    )
            except JobLost as error:
                log.warning("%s", error)
            except Exception:
                # Without a job, the error is not the handler's. `_next` has already retried the
                # errors of an outage, so another attempt would fail in the same way.
                if task is None:
                    raise
                log.exception(
                    "attempt %d of job %d of %r failed", task.attempt, task.id, self._queue
                )
            pool.end_work()

    # Holding a job.

    @asynccontextmanager
    async def _holding(
        self, job: Job, began: float, next_job: _NextJob
    ) -> AsyncIterator[_Attempt[ValueT]]:
        """Renew a job during the block, and report the block's outcome."""
        stub = await self._connected()
        seconds = self._client.process.lease_seconds(self._visibility)
        extend = partial(acall, stub.extend, job.id, job.token, seconds)
        renewal = self._keep(self._visibility, began, extend)
        task = Task(job, renewal, self._values)
        attempt = _Attempt(job, task, renewal, job.token)
        self._attempts[job.id] = attempt
        try:
            async with guarded_by(task):
                with _handling(task, self._known):
                    yield attempt
                attempt.note_return()
        except BaseException as error:
            # `guarded_by` also raises after a block that has finished with a lost job.
            if not attempt.is_done:
                del self._attempts[job.id]
                # A thread is interrupted by marking its task as lost, while the lease continues.
                was_stopped = isinstance(error, JobLost) and task.is_lost and renewal.seconds_left
                is_failure = not (was_stopped or is_interruption(error))
                await self._report_unfinished(attempt, as_failure(error) if is_failure else None)
                raise
        if next_job.is_wanted() and self._is_next_job_offered(stub):
            is_confirmed = await self._report_and_take(stub, attempt, next_job)
        else:
            complete = partial(self._complete, attempt)
            is_confirmed = await self._deliver(complete, attempt.stop_renewal())
        if not is_confirmed:
            raise JobLost(
                f"job {job.id} is done, but the cluster has not confirmed that: it may run again"
            )

    async def _report_unfinished(
        self, attempt: _Attempt[ValueT], error: Exception | None, pause: float = 0.0
    ) -> None:
        """Report a failure. With None, give the job back, so that it keeps its attempt."""
        stub = self._stub
        job = attempt.job
        assert stub is not None
        if error is None:
            call = partial(acall, stub.give_back, job.id, job.token, pause)
        else:
            # Only a dead letter keeps its traceback.
            is_last = attempt.task.is_last_attempt
            text = self._client.process.format_traceback(error) if is_last else ""
            traceback = text[-TRACEBACK_CHARACTERS_MAX:]
            call = partial(acall, stub.fail, job.id, job.token, describe(error), traceback, pause)
        await self._deliver(call, attempt.stop_renewal())

    async def _complete(self, attempt: _Attempt[ValueT]) -> None:
        assert self._stub is not None
        try:
            await acall(self._stub.complete, attempt.job.id, attempt.token)
        except JobLost:
            # Remember the attempt: it may be this helper that has taken the job again.
            if len(self._attempts) > UNCONFIRMED_MAX:
                self._attempts.pop(attempt.job.id, None)
            raise
        self._attempts.pop(attempt.job.id, None)

    # Taking a job.

    def _is_next_job_offered(self, stub: JobQueue) -> bool:
        """Return the cluster's last answer. A new question must not delay a completion."""

        async def ask() -> None:
            # A leader of an older release lacks the query too.
            with suppress(InterfaceMismatch, *TEMPORARY):
                if await acall(stub.offers_next_job):
                    self._offered_by = self._known.identity

        # A cluster that was restored from an older backup may have older nodes again.
        is_offered = self._offered_by == self._known.identity
        if not is_offered and self._client.process.monotonic() >= self._asked_at + OFFER_SECONDS:
            self._asked_at = self._client.process.monotonic()
            self._start(ask())
        return is_offered

    async def _report_and_take(
        self, stub: JobQueue, attempt: _Attempt[ValueT], next_job: _NextJob
    ) -> bool:
        """Complete a job and take `next_job`. Return whether the completion is confirmed."""
        began = self._client.process.monotonic()
        taking = self._start_report(self._complete_and_take(stub, attempt))
        await self._wait_for_job(stub, taking, attempt.stop_renewal())
        if not has_succeeded(taking) or not next_job.is_wanted() or self._is_too_late(began):
            await self._give_back(stub, taking)
        elif isinstance(job := taking.result(), Job):
            next_job.taken = job, began
        return has_succeeded(taking)

    async def _complete_and_take(self, stub: JobQueue, attempt: _Attempt[ValueT]) -> Job | int:
        job_id = attempt.job.id
        seconds = self._client.process.lease_seconds(self._visibility)
        try:
            # After a timeout, a job that the call has taken would lose an attempt without running.
            with deadline(math.inf):
                answer = await acall(
                    stub.complete_and_take, job_id, attempt.token, self._queue, seconds
                )
        except LiferaftError:
            # Each new call could take a further job. `complete` is safe to repeat, and it raises
            # the error again if that concerns the finished job.
            await persist(partial(self._complete, attempt))
            return 0
        self._attempts.pop(job_id, None)
        return answer

    @asynccontextmanager
    async def _next(
        self, timeout: Duration | None, isolation: _Isolation, next_job: _NextJob
    ) -> AsyncIterator[_Attempt[ValueT]]:
        """Wait for a job, and hold it."""
        timeout = None if timeout is None else check_duration("timeout", timeout)
        clock = asyncio.get_running_loop().time  # A test stops the clock of the process.
        end = clock() + (math.inf if timeout is None else timeout)
        stub = await self._connected(timeout)
        while True:
            async with isolation.sharing():
                wait = max(0.0, min(TICKET_SECONDS, end - clock()))
                try:
                    answer, began = next_job.pop() or await self._take(stub, wait)
                except TEMPORARY as error:
                    if not wait:
                        raise
                    await pause_after(error)
                    continue
                if isinstance(answer, Job):
                    if refusal := self._refusal_of(stub, answer, isolation):
                        await self._deliver(refusal)
                        continue
                    async with self._holding(answer, began, next_job) as attempt:
                        if answer.is_suspect:
                            await isolation.wait_until_alone()
                        yield attempt
                    return
            if not wait:
                raise NotGranted(f"the queue {self._queue!r} had no job within {timeout:g} s")
            # A ticket holds no job, so the next round must take one however this wait ends.
            try:
                with suppress(DeadlineExceeded), deadline(wait):
                    await acall(stub.called, self._queue, answer)
            except TEMPORARY as error:
                await pause_after(error)

    def _refusal_of(
        self, stub: JobQueue, job: Job, isolation: _Isolation
    ) -> Callable[[], Awaitable[object]] | None:
        """Return the call that disposes of a job which must not run here now, or None."""
        give_back = partial(acall, stub.give_back, job.id, job.token)
        # After an outage, the job of one task of a worker can come back to another one.
        if earlier := self._attempts.get(job.id):
            earlier.token = job.token
            if earlier.is_done:
                return partial(self._complete, earlier)
            return partial(give_back, EXIT_PAUSE)
        return give_back if job.is_suspect and isolation.has_suspect else None

    async def _take(self, stub: JobQueue, wait: float) -> tuple[Job | int, float]:
        """Return the answer of `JobQueue.take`, and the time from which a job's lease counts."""
        began = self._client.process.monotonic()
        seconds = self._client.process.lease_seconds(self._visibility)
        taking = asyncio.ensure_future(acall(stub.take, self._queue, seconds, wait))
        # After `close` nothing awaits the call, and asyncio would log its `StubClosed`.
        taking.add_done_callback(lambda _: taking.cancelled() or taking.exception())
        await self._wait_for_job(stub, taking)
        answer = taking.result()
        if self._is_too_late(began):
            await self._give_back(stub, taking)
            raise DeadlineExceeded("the cluster answered after the visibility timeout")
        return answer, began

    async def _wait_for_job(
        self, stub: JobQueue, taking: asyncio.Future[Job | int], timeout: float | None = None
    ) -> None:
        try:
            # The cluster may execute the call even if it is cancelled here. Only its reply has the
            # token with which the job can be given back.
            await asyncio.wait([taking], timeout=timeout)
        except asyncio.CancelledError:
            await self._give_back(stub, taking)
            raise

    def _is_too_late(self, began: float) -> bool:
        """Return whether a job requested at `began` would be lost before its handler starts."""
        process = self._client.process
        return process.monotonic() >= began + VALID_PART * process.lease_seconds(self._visibility)

    async def _give_back(self, stub: JobQueue, taking: asyncio.Future[Job | int]) -> None:
        """Give back the job that a call has taken or still takes, so that it loses no attempt."""

        async def give_back() -> None:
            await asyncio.wait([taking])
            if has_succeeded(taking) and isinstance(job := taking.result(), Job):
                await acall(stub.give_back, job.id, job.token)

        await self._deliver(give_back)


class Jobs(BlockingWorker[AsyncJobs[ValueT]]):
    """One queue of jobs for blocking code: `Jobs("mail")`.

    Blocking code cannot be cancelled, so a long job must call `task.check()` between its steps.

    A job is executed at least once: if a worker dies or is paused, another one gets its job.

    The helper connects at its first call. Its methods can also raise the errors of any remote call,
    such as `Unreachable` or `CommandTimedOut`: see docs/explanation/delivery.md.

    Args:
        queue: the name of the queue, of 1 to 256 characters.
        value_type: the type of the values, such as a dataclass. By default it is `Any`, which
            allows built-in types.
        cluster: the addresses of the nodes, or a `liferaft.Client`; by default the configured ones.
        visibility: seconds after which a worker that is dead or paused loses its job. While the
            worker runs, the helper keeps extending this time.

    Raises:
        BadInput: if the name or `visibility` is out of range, or the type cannot be stored.
        ConfigurationError: if a setting of the client is invalid.
    """

    @overload
    def __init__(
        self,
        queue: str,
        value_type: type[ValueT],
        *,
        cluster: Cluster = "",
        visibility: Duration = 30.0,
    ) -> None: ...

    @overload
    def __init__(
        self,
        queue: str,
        value_type: Any = Any,
        *,
        cluster: Cluster = "",
        visibility: Duration = 30.0,
    ) -> None: ...

    def __init__(
        self,
        queue: str,
        value_type: Any = Any,
        *,
        cluster: Cluster = "",
        visibility: Duration = 30.0,
    ) -> None:
        super().__init__(
            lambda: AsyncJobs(queue, value_type, cluster=cluster, visibility=visibility)
        )

    def work(
        self,
        handler: Callable[[Task[ValueT]], object],
        *,
        concurrency: int = 1,
        time_limit: Duration | None = None,
    ) -> None:
        """Call `handler(task)` for each job, until `stop`, SIGTERM or Ctrl-C.

        With a `concurrency` above 1, the handler runs on that many threads.

        After `time_limit` seconds the attempt has failed, and `task.check()` raises. If the handler
        has not ended a second later, the other jobs are finished, and **the process exits** with
        status 1. A second SIGTERM gives the running jobs back, and exits with status 143.

        Args:
            handler: the work of one attempt. It gets a `Task`. A return completes the job, and an
                exception fails the attempt.
            concurrency: the number of jobs that run at a time, from 1 to 1,000.
            time_limit: seconds that one attempt may take; by default there is no limit.

        Raises:
            BadInput: if `concurrency` or `time_limit` is out of range.
        """
        check_range("concurrency", concurrency, 1, CONCURRENCY_MAX)
        self._work(
            lambda jobs, call: jobs.work(call, concurrency=concurrency, time_limit=time_limit),
            handler,
            concurrency,
        )

    # `blocking` would lose the type of the values, so `put` and `take` repeat their signatures.
    def put(
        self,
        value: ValueT,
        *,
        priority: int = 0,
        delay: Duration = 0.0,
        key: str | None = None,
        unique: str | None = None,
        attempts: int = 5,
        backoff: Duration = 1.0,
    ) -> int:
        """Add a job.

        Args:
            value: a value of the queue's type, or without one of a built-in type.
            priority: jobs with a higher one are taken first.
            delay: seconds before the job becomes ready.
            key: an idempotency key. For 24 hours, a `put` with the same key adds nothing.
            unique: until this job is taken or deleted, a `put` with the same one adds nothing.
            attempts: after this many failures the job becomes a dead letter; from 1 to 1,000.
            backoff: seconds between the first failure and the next attempt. It doubles each time.

        Returns:
            The id of the job, or of the earlier job if `key` or `unique` has prevented this one.

        Raises:
            BadInput: if the value would not arrive unchanged, or an argument is out of range.
            QuotaExceeded: if the queues are full.
            UsageError: if a handler passes the `key` of its own job. Nothing was added.
        """
        job_id = self._run(
            lambda jobs: jobs.put(
                value,
                priority=priority,
                delay=delay,
                key=key,
                unique=unique,
                attempts=attempts,
                backoff=backoff,
            )
        )
        if not delay:
            self._helper._client.process.run_ready_jobs()  # noqa: SLF001 - the same helper
        return job_id

    def take(
        self, *, timeout: Duration | None = None
    ) -> "AbstractContextManager[Task[ValueT], None]":
        """Wait for a job, and hold it during a `with` block.

        The job is completed at the end of the block. If the block raises an exception or calls
        `sys.exit`, the attempt has failed. If it is cancelled or interrupted, the job is given
        back.

        Args:
            timeout: seconds to wait for a job. With 0 the call does not wait. With None it waits
                without a limit, also through outages.

        Returns:
            A context manager that gives the `Task`.

        Raises:
            NotGranted: if there is no job within `timeout`.
            JobLost: if the job is lost during the block, or the cluster has not confirmed its
                completion. It may run again.
            BadInput: if the job does not fit the queue's type. Its attempt has failed.
        """
        held: AbstractContextManager[Task[ValueT], Any] = self._enter(
            lambda jobs: jobs.take(timeout=timeout), is_attempt=True
        )
        return held

    def jobs(self, state: State = "ready") -> Iterator[Job]:
        """List the jobs in one state, without taking them.

        Args:
            state: "ready", "delayed", "running" or "dead".

        Yields:
            Each job, the highest priority first, and within one the oldest first.
        """
        return self._iterate_pages(lambda jobs: jobs._job_pages(state))  # noqa: SLF001 - its async form

    def dead_letters(self) -> Iterator[Job]:
        """List the jobs that have failed in each attempt. They stay until retried or dropped.

        Yields:
            Each dead letter with its `error` and `traceback`, in the order of `jobs`.
        """
        return self.jobs("dead")

    counts = blocking(AsyncJobs.counts)
    delete = blocking(AsyncJobs.delete)
    job = blocking(AsyncJobs.job)
    retry_dead = blocking(AsyncJobs.retry_dead)
    drop_dead = blocking(AsyncJobs.drop_dead)


@contextmanager
def _handling(task: Task[Any], cluster: KnownCluster) -> Iterator[None]:
    task._running_in = cluster  # noqa: SLF001 - not a public attribute
    try:
        with as_attempt(task):
            yield
    finally:
        task._running_in = None  # noqa: SLF001 - not a public attribute


def refuse_own_job(earlier_id: int, cluster: KnownCluster | None = None) -> None:
    """Raise `UsageError` if the job that has prevented a `put` is the one that the caller handles.

    The handler expects the job to run again, but its return would complete the job. The queues of
    one cluster share their ids, so the queue's name does not matter.
    """
    is_own = os.environ.get(JOB_VARIABLE) == str(earlier_id)
    for task in current_attempts.get():
        if isinstance(task, Task) and task.id == earlier_id and cluster is not None:
            running_in = task._running_in  # noqa: SLF001 - not a public attribute
            is_own |= running_in is not None and running_in.identity == cluster.identity
    if is_own:
        raise UsageError(
            f"the handler of job {earlier_id} has put a job with that job's own key, so nothing was"
            " added. To postpone a job, put it with `delay` and without `key`. Pass `unique`"
            " instead to prevent duplicates"
        )


def _check_value(task: Task) -> None:
    """Decode the value now: a handler could do half of its work first, or catch the error."""
    _ = task.value
