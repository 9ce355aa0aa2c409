"""Runs the handlers of jobs, schedules and actors: their time limit, and the end of the worker.

A `Pool` has tasks that each wait for work, and pass it to the handler. It ends in three ways:

    stop        `stop()` or the first SIGTERM: idle tasks end now, and busy ones after their work
    interrupt   a cancellation, Ctrl-C or the second SIGTERM: the handlers are cancelled
    exit        a blocking handler continues after its time limit or after the second SIGTERM

A thread cannot be cancelled, so only the end of the process stops such a *stuck* handler. Its job
is renewed until then, and the other handlers finish first, also those of the process's other pools.
"""

import asyncio
import signal
from collections.abc import Awaitable, Callable, Coroutine, Sized
from contextlib import suppress
from functools import partial
from typing import Any, Final, TypeAlias, TypeVar

from msgspec import Struct
from typing_extensions import override

from liferaft.client.process import Process
from liferaft.errors import UsageError
from liferaft.recipes.errors import TimeLimitExceeded, check_duration
from liferaft.recipes.helpers.base import (
    RELEASE_WAIT,
    AsyncHelper,
    Cluster,
    ObjectT,
    call_handler,
    log,
)
from liferaft.recipes.helpers.blocking import Blocking, HandOver, calling_thread, is_in_handler
from liferaft.recipes.helpers.outcome import as_failure, ends_worker
from liferaft.system.durations import Duration
from liferaft.system.tasks import log_failure

ValueT = TypeVar("ValueT")
WorkerT = TypeVar("WorkerT", bound="AsyncWorker[Any]")

GiveUp: TypeAlias = Callable[[Exception | None], Coroutine[Any, Any, object]]
"""Reports an attempt as failed, or with None as interrupted, just before the process exits."""

GRACE: Final = 1.0
"""Seconds in which a blocking handler can notice that it must end, before it counts as stuck."""

CLEANUP: Final = 15.0
"""Seconds for the `finally` blocks of an async handler after its time limit."""

TERMINATED: Final = 128 + signal.SIGTERM
"""The exit status that a shell reports for SIGTERM."""


POLL_INTERVAL: Final = 0.05
"""A pool with a stuck handler looks at the other pools this often."""

_pools: Final[dict["Pool", int]] = {}
"""The running pools of all threads, each with the id of its process, because a fork copies this."""


class _Handler(Struct):
    """A running handler. With a time limit, it has that `limit` and the error for it."""

    give_up: GiveUp
    is_blocking: bool
    limit: asyncio.Timeout | None = None
    too_long: Exception | None = None


class Pool:
    """The tasks of one call of `work` or `run`. `time_limit` is in seconds.

    `other_work` has the handlers that the owner runs without a task.
    """

    def __init__(
        self, process: Process, time_limit: Duration | None, other_work: Sized = ()
    ) -> None:
        if time_limit is not None:
            time_limit = check_duration("time_limit", time_limit, 0.001)
        self._process = process
        self._loop = asyncio.get_running_loop()
        self._time_limit = time_limit
        self._other_work = other_work
        self._is_blocking = calling_thread.get() is not None
        self.is_interrupted = False
        self._tasks: dict[asyncio.Task[Any], None] = {}
        self._busy: set[asyncio.Task[Any]] = set()
        self._running: dict[asyncio.Task[Any], _Handler] = {}
        self._stuck: dict[asyncio.Task[Any], Exception | None] = {}
        self._changed = asyncio.Event()
        self._is_stopping = False
        self._stop_error: Exception | None = None
        self._abort_status = TERMINATED

    async def run(self, loop: Callable[[], Coroutine[Any, Any, None]], count: int) -> None:
        """Run `count` copies of an endless loop until the pool ends. Raises what one raises."""
        call_soon = self._loop.call_soon_threadsafe
        with self._process.catching_sigterm(lambda count: call_soon(self._terminate, count)):
            self._tasks = {asyncio.create_task(loop()): None for _ in range(count)}
            for task in self._tasks:
                task.add_done_callback(lambda _: self.stop())
            _pools[self] = self._process.id()
            try:
                cancellation = await self._wait_for_end()
            finally:
                del _pools[self]
        errors = [task.exception() for task in self._tasks if not task.cancelled()]
        # A stuck handler that has returned after all has stopped the worker nevertheless.
        for failure in (cancellation, *errors, self._stop_error):
            if failure is not None:
                raise failure

    def start(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Add a task that is busy until it ends. Its end stops the pool only if it has raised."""
        task = self._loop.create_task(work)
        self._tasks[task] = None
        self._busy.add(task)
        task.add_done_callback(self._forget)
        return task

    def _forget(self, task: asyncio.Task[None]) -> None:
        self._busy.discard(task)
        if task.cancelled() or task.exception() is None:
            del self._tasks[task]
        if self._is_stopping or task in self._tasks:
            self.stop()

    def stop(self) -> None:
        """End the idle tasks now, and the busy ones at `end_work`."""
        if not self._is_stopping:
            self._is_stopping = True
            for task in self._tasks:
                if task not in self._busy:
                    task.cancel()
        self._changed.set()

    @property
    def is_stopping(self) -> bool:
        """Whether no further work may begin."""
        return self._is_stopping

    def begin_work(self) -> None:
        """Declare that `stop` must not cancel the current task."""
        self._busy.add(self._current_task())

    def end_work(self) -> None:
        """Declare that the current task is idle, which ends it if the pool is stopping."""
        self._busy.discard(self._current_task())
        if self._is_stopping:
            raise asyncio.CancelledError

    async def call(
        self,
        handler: Callable[[ValueT], Awaitable[object]],
        value: ValueT,
        subject: str,
        give_up: GiveUp,
        *,
        is_blocking: bool = False,
    ) -> None:
        """Await `handler(value)`. Raises an `Exception` for each failure, also for `sys.exit`.

        `is_blocking` says that the handler waits for a thread, as all of a blocking helper do.
        """
        task = self._current_task()
        self._running[task] = _Handler(give_up, is_blocking or self._is_blocking)
        try:
            if self._time_limit is None:
                await handler(value)
            else:
                await self._call_with_limit(partial(handler, value), subject, self._time_limit)
        except BaseException as error:
            if isinstance(error, Exception) or ends_worker(error):
                raise
            raise as_failure(error) from error
        finally:
            del self._running[task]

    async def call_in_own_task(
        self,
        function: Callable[[ValueT], object],
        value: ValueT,
        subject: str,
        give_up: GiveUp,
        on_return: Callable[[], None] = lambda: None,
    ) -> None:
        """Like `call`, for a user's function; see `call_handler`.

        `on_return` is called as soon as the function has returned within its time limit.
        """
        task = self._current_task()

        def returned() -> None:
            if limit := self._running[task].limit:
                if limit.expired():
                    return
                limit.reschedule(None)  # It must not expire before the worker's task wakes up.
            on_return()

        is_in_handler.set(True)
        handler = partial(call_handler, function, on_return=returned)
        await self.call(handler, value, subject, give_up)

    async def _call_with_limit(
        self, call: Callable[[], Awaitable[object]], subject: str, seconds: float
    ) -> None:
        task = self._current_task()
        limit = asyncio.timeout(seconds)
        too_long = TimeLimitExceeded(f"{subject} has reached its time limit of {seconds:g} s")
        self._running[task].limit = limit
        self._running[task].too_long = too_long
        enforcing = asyncio.create_task(self._enforce(task, seconds, too_long))
        log_failure(enforcing, log, f"the time limit of {subject} is no longer enforced")
        try:
            async with limit:
                await call()
        except BaseException as error:
            if limit.expired():
                raise too_long from error
            raise
        finally:
            enforcing.cancel()
        # The handler may have returned only because of the limit.
        if limit.expired():
            raise too_long

    def exceeded_limit(self) -> Exception | None:
        """Return the error for the current task's handler if it has reached its time limit."""
        handler = self._running[self._current_task()]
        return handler.too_long if handler.limit and handler.limit.expired() else None

    async def _enforce(self, task: asyncio.Task[Any], seconds: float, error: Exception) -> None:
        """End a handler that continues after the cancellation at its time limit."""
        is_blocking = self._running[task].is_blocking
        await asyncio.sleep(seconds + (GRACE if is_blocking else CLEANUP))
        if is_blocking:
            self._mark_stuck(task, error)
            return
        log.warning("%s, and has not ended: cancelling it again", error)
        while True:
            task.cancel()
            try:
                await asyncio.sleep(CLEANUP)
            finally:
                task.uncancel()  # The task continues with other work.

    async def _wait_for_end(self) -> asyncio.CancelledError | None:
        """Wait until all tasks have ended, or exit. Return the cancellation, if there was one."""
        cancellation = None
        # While another pool has a stuck handler, the program must not go on and end with status 0.
        while (stuck := self._stuck_pools()) or not all(task.done() for task in self._tasks):
            if self in stuck and self._stop_other_pools() and self._is_settled:
                await self._exit()
            self._changed.clear()
            try:
                await (asyncio.sleep(POLL_INTERVAL) if stuck else self._changed.wait())
            except asyncio.CancelledError as error:
                # Keep waiting, because the tasks must report their work.
                cancellation = cancellation or error  # `guarded_by` needs the first reason.
                self._interrupt()
        return cancellation

    def _terminate(self, count: int) -> None:
        if count == 1:
            if self._running or self._other_work:
                log.warning("finishing the running work; a second SIGTERM interrupts it")
            self.stop()
        else:
            self.abort(TERMINATED)

    def abort(self, status: int) -> None:
        """Interrupt the handlers. If a blocking one continues, exit with this status."""
        self._abort_status = status
        self._interrupt()
        self._loop.call_later(GRACE, self._mark_blocking_as_stuck)

    def _mark_blocking_as_stuck(self) -> None:
        for task, handler in self._running.items():
            if handler.is_blocking:
                self._mark_stuck(task, None)

    def _interrupt(self) -> None:
        self.is_interrupted = True
        self.stop()
        # Cancel each task only once, or its cleanup would be cancelled too.
        busy, self._busy = self._busy, set()
        for task in self._tasks:
            if task in busy:
                task.cancel()

    def _mark_stuck(self, task: asyncio.Task[Any], error: Exception | None) -> None:
        if task in self._running and task not in self._stuck:
            self._stuck[task] = error
            if error is not None:
                log.error("%s, and its thread continues: exiting after the other work", error)
            self._stop_for(error)

    def _stop_for(self, error: Exception | None) -> None:
        self._stop_error = self._stop_error or error
        self.stop()

    @property
    def _is_settled(self) -> bool:
        """Whether each task has ended or is stuck. Any thread may read it."""
        return all(task.done() or self._is_stuck(task) for task in self._tasks.copy())

    def _other_pools(self) -> list["Pool"]:
        own = self._process.id()
        return [each for each, pid in _pools.copy().items() if pid == own and each != self]

    def _stuck_pools(self) -> list["Pool"]:
        pools = (self, *self._other_pools())
        return [each for each in pools if any(map(each._is_stuck, each._stuck.copy()))]  # noqa: SLF001

    def _stop_other_pools(self) -> bool:
        """Stop the other pools of the process, and return whether all have settled."""
        others = self._other_pools()
        for pool in others:
            with suppress(RuntimeError):  # It has just ended, and its loop is closed.
                pool._loop.call_soon_threadsafe(pool._stop_for, self._stop_error)  # noqa: SLF001
        return all(pool._is_settled for pool in others)  # noqa: SLF001

    def _is_stuck(self, task: asyncio.Task[Any]) -> bool:
        return task in self._stuck and task in self._running

    async def _exit(self) -> None:
        errors = {task: self._stuck[task] for task in filter(self._is_stuck, self._tasks)}
        try:
            reports = [
                asyncio.create_task(self._running[task].give_up(errors[task])) for task in errors
            ]
            await asyncio.wait(reports, timeout=RELEASE_WAIT)
            if self._stuck_pools() != [self]:
                await asyncio.sleep(RELEASE_WAIT)  # The others report their jobs now.
        finally:
            # The jobs are no longer renewed, so not even a cancellation may prevent the exit.
            self._process.exit(1 if any(errors.values()) else self._abort_status)

    def _current_task(self) -> asyncio.Task[Any]:
        task = asyncio.current_task(self._loop)  # Finding the loop costs a system call in 3.11.
        assert task is not None
        return task


class AsyncWorker(AsyncHelper[ObjectT]):
    """Base class of the async helpers that run a user's handler in a `Pool`."""

    def __init__(self, interface: type[ObjectT], cluster: Cluster) -> None:
        super().__init__(interface, cluster)
        self._pools: list[Pool] = []
        self._is_stopped = False

    @override
    def _reset(self) -> None:
        super()._reset()
        self._pools = []
        self._is_stopped = False

    @override
    def _change_cluster(self) -> None:
        # The worker of a test would go on to take the jobs of the configured cluster.
        if self._pools:
            raise UsageError(
                f"this {type(self).__name__} still works for {self._client.address}; nothing was"
                " sent. Stop its worker before a test with `LocalActors` begins or ends"
            )
        super()._change_cluster()

    async def stop(self) -> None:
        """Begin no more work. `work` or `run` returns when its running handlers have ended."""
        self._adopt_loop()
        self._is_stopped = True
        for pool in self._pools:
            pool.stop()

    async def _run_pool(
        self,
        loop: Callable[[Pool], Coroutine[Any, Any, None]],
        time_limit: Duration | None,
        count: int = 1,
    ) -> None:
        self._check_open()
        pool = Pool(self._client.process, time_limit)
        if not self._is_stopped:
            self._pools.append(pool)
            try:
                await pool.run(partial(loop, pool), count)
            finally:
                self._pools.remove(pool)


class BlockingWorker(Blocking[WorkerT]):
    """Base class of the blocking forms of an `AsyncWorker`."""

    def stop(self) -> None:
        """Begin no more work. `work` or `run` returns when its running handlers have ended."""
        self._run(lambda helper: helper.stop())

    def _work(
        self,
        start: Callable[[WorkerT, HandOver], Coroutine[Any, Any, object]],
        handler: Callable[[Any], object],
        threads: int = 1,
    ) -> None:
        def interrupt(count: int) -> None:
            if count > 1:
                raise SystemExit(TERMINATED)

        # The pool runs on the background thread, which cannot set the handler of a signal.
        with self._helper._client.process.catching_sigterm(interrupt):  # noqa: SLF001 - the same helper
            self._call_back(start, handler, threads, is_attempt=True)
