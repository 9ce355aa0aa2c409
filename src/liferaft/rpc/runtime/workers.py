"""Runs the methods of a served object: as tasks, on worker threads, or on the event loop itself."""

import asyncio
import collections
import contextlib
import contextvars
import functools
import inspect
import itertools
import types
from collections.abc import Awaitable, Callable
from concurrent import futures
from typing import Any, Final, TypeVar

import msgspec

from liferaft.errors import DeadlineExceeded, OutcomeUnknown, UsageError
from liferaft.interrupts import raise_on_loop_if_interrupt
from liferaft.operating_system import after_fork
from liferaft.rpc.context import call_chain, cancellation
from liferaft.rpc.context import deadline as ambient
from liferaft.rpc.context.django import call_like_a_request
from liferaft.rpc.runtime.threads import CallThread, ThreadPool, complete
from liferaft.rpc.wire.buffers import CallFrame

ResultT = TypeVar("ResultT")

TOO_LATE: Final = "the deadline passed before the method was started; nothing was executed"

TOO_SLOW: Final = "the deadline passed during the call"

STOPPING: Final = "the server was stopped while it executed the call"

NESTED_MAX: Final = 256
"""Maximum number of additional threads for nested calls. The limit stops infinite recursion."""

DEADLOCK_AFTER: Final = 1.0
"""Seconds that a nested call waits for a busy `is_serial` object before it fails as a deadlock.

The nested call is not refused at once, because the running call may have started it in a background
task, which is not a deadlock.
"""


def runs_on_loop(function: Callable[..., Any], *, is_declared_async: bool) -> bool:
    """Return whether to call a method on the event loop, and not on a worker thread.

    Wherever the method runs, its result is awaited if it is awaitable. A plain decorator around an
    `async def` may return the coroutine, or may block until the coroutine has finished
    (`asyncio.run`). Inspection cannot tell the two apart, so such a method runs on the loop only if
    the interface declares it as async.
    """
    while isinstance(function, functools.partial):
        function = function.func
    if is_declared_async:
        function = inspect.unwrap(function, stop=inspect.iscoroutinefunction)
    return any(
        inspect.iscoroutinefunction(each) or inspect.isasyncgenfunction(each)
        for each in (function, type(function).__call__)
    )


async def awaited(result: Any) -> Any:
    """Return the result of a method; await it first if it is awaitable."""
    return await result if inspect.isawaitable(result) else result


class Job(msgspec.Struct, eq=False, weakref=True):
    """A method to run. Derived classes encode its result and handle its outcome.

    `is_begun` is False until the interceptors have let the call through. The method runs in a copy
    of `context`; the default is the context in which the object was served. `chain` is the call
    chain that was received, and `id` is the id that this call appends to the chain.
    """

    function: Callable[[], Any]
    deadline: float | None
    handle: asyncio.Task[None] | futures.Future[None] | None = None
    interruption: BaseException | None = None
    is_begun: bool = True
    context: contextvars.Context | None = None
    chain: call_chain.Chain = ()
    id: str = ""

    def encode(self, result: Any) -> CallFrame:
        """Encode the result in the method's thread. If this raises, the job fails."""
        raise NotImplementedError

    def done(self, outcome: CallFrame | BaseException) -> None:
        """Handle the outcome, on the event loop's thread."""
        raise NotImplementedError


Exchange = Callable[[Job, bytes], contextvars.Context | None]
"""Sends the reply of a job from its worker. If the job now stands for the client's next call, the
function returns the context for that call; see `server.direct_calls`."""


class Workers:
    """Runs the methods of one object: as tasks, on worker threads, or on the event loop itself.

    At most `threads` blocking methods run at a time, or one method with `is_serial`. The outcome of
    each job is passed to its `done` exactly once. Worker threads start when blocking calls need
    them, and end in `stop`. A blocking method cannot be interrupted. Unless a cancelled method
    checks `cancellation.cancelled`, it runs to its end and its result is dropped.

    Two kinds of calls get an additional thread. A call that returns a stream keeps its thread for
    as long as the client reads. A nested call also gets a thread if the pool is full. A call is
    nested if it was caused by a running call of the same object, which probably waits for it.
    """

    def __init__(self, *, threads: int, is_serial: bool, pool: ThreadPool | None = None) -> None:
        self._threads = 1 if is_serial and threads else threads
        self._is_serial = is_serial
        self.exchange: Exchange | None = None
        self._waiting: collections.deque[tuple[Job, bool]] = collections.deque()
        self._jobs: dict[Job, None] = {}
        self._pool = pool or ThreadPool(self._threads, "liferaft-worker")
        self._additional: list[ThreadPool] = []
        # The chain ids of the running calls that occupy a thread. With `is_serial`, async calls are
        # included too.
        self._ids: set[str] = set()
        self._id_prefix = call_chain.new_id()
        self._id_numbers = itertools.count()
        self._nested: set[Job] = set()
        self._parts: dict[futures.Future[Any], Job] = {}
        self._idle: asyncio.Future[None] | None = None
        # Cache the loop, because `get_running_loop` makes a system call in Python 3.11.
        self._loop: asyncio.AbstractEventLoop | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = 0.0
        self._context = contextvars.copy_context()
        self._context.run(_leave_call)

    @property
    def is_used(self) -> bool:
        """Whether a job was started since the last `stop`."""
        return self._loop is not None

    @property
    def jobs(self) -> list[Job]:
        """The jobs that have been started and have not ended. Any thread may read this."""
        return list(self._jobs)

    @property
    def has_idle_threads(self) -> bool:
        """Whether blocking methods run on threads, and no method is running."""
        return self._threads > 0 and not self._jobs and not self._parts

    @property
    def additional_count(self) -> int:
        """The number of additional threads, including those of calls that were cancelled."""
        return sum(each.is_alive for each in self._additional)

    @property
    def is_own_call(self) -> bool:
        """Whether one of the running blocking methods has caused the current code to run."""
        return self._is_nested(call_chain.current.get())

    def occupants(self) -> list[Job]:
        """Return the jobs that hold a thread now, or with `is_serial` the whole object."""
        found = [job for part, job in self._parts.items() if part.running()]
        found += [
            job
            for job in self._jobs
            if self._is_serial or (isinstance(job.handle, futures.Future) and job.handle.running())
        ]
        return list(dict.fromkeys(found))

    def start(self, job: Job, *, is_async: bool) -> None:
        """Run a job, now or when its turn comes, unless its deadline has passed by then."""
        if self._is_serial and self._jobs:
            self._waiting.append((job, is_async))
            if self._is_nested(job.chain):
                asyncio.get_running_loop().call_later(DEADLOCK_AFTER, self._end_deadlock, job)
            return
        loop = self._loop
        if loop is None:
            loop = self._loop = asyncio.get_running_loop()
        if job.deadline is not None and job.deadline <= loop.time():
            job.done(DeadlineExceeded(TOO_LATE))
            return
        self._jobs[job] = None
        if job.context is None:
            context = self._context.copy()
        else:
            context = job.context.copy()
            context.run(_leave_call)
        if self._is_serial or (self._threads and not is_async):
            context.run(self._extend_chain, job)
        elif job.chain:
            context.run(call_chain.current.set, job.chain)
        if is_async:
            self._start_task(job, context, loop)
        elif self._threads:
            self._start_in_thread(job, context, loop)
        else:
            self._returned(job, context, context.run(_run_blocking, job, loop))

    def renew(self, job: Job) -> contextvars.Context:
        """Give a running job a new id and a new context, so that it can stand for another call."""
        self._ids.remove(job.id)
        job.id, context = "", self._context.copy()
        context.run(self._extend_chain, job)
        return context

    def thread_for(self, job: Job, *, is_stream: bool) -> CallThread:
        """Return a thread for the blocking parts of a job that runs as the current task.

        A part is one function that is submitted to the thread. Unless `is_stream` is True, submit
        only one function. Parts are never interrupted, and `stop` waits for them. Raises
        `UsageError` if there are too many nested calls.
        """
        if not self._threads:
            return CallThread(lambda function: complete(function, futures.Future()))
        self._extend_chain(job)
        pool = self._pool_for(job, is_stream=is_stream)
        loop = asyncio.get_running_loop()

        def submit(function: Callable[[], ResultT]) -> futures.Future[ResultT]:
            part = pool.submit(function)
            self._parts[part] = job
            part.add_done_callback(lambda _: _call_on_loop(loop, self._part_ended, part))
            return part

        return CallThread(submit, None if pool is self._pool else pool.close)

    def interrupt(self, job: Job, reason: BaseException) -> None:
        """End a job early if possible. Its outcome is then `reason`."""
        if job.interruption is not None:
            return
        job.interruption = reason
        for waiting in self._waiting:
            if waiting[0] is job:
                self._waiting.remove(waiting)
                job.done(reason)
                return
        handle = job.handle
        if isinstance(handle, asyncio.Task):
            # A task that is cancelled before its first step does not run, so it would never call
            # `_finish` itself.
            handle.add_done_callback(lambda _: self._finish(job, reason))
            handle.cancel()
        elif handle is not None and handle.cancel():
            self._finish(job, reason)  # the job never started, so no thread will finish it

    async def stop(self) -> None:
        """Cancel all jobs, wait for those that cannot be cancelled, and end all threads."""
        reason = OutcomeUnknown(STOPPING)
        is_own_call = self.is_own_call  # a callback that closes its stub cannot wait for itself
        for job, _ in list(self._waiting):
            self.interrupt(job, reason)
        for job in list(self._jobs):
            self.interrupt(job, reason)
        if (self._jobs or self._parts) and not is_own_call:
            self._idle = asyncio.get_running_loop().create_future()
            await self._idle
        pools = [self._pool, *self._additional]
        self._pool, self._additional = ThreadPool(self._threads, "liferaft-worker"), []
        for pool in pools:
            pool.close()
            if not is_own_call:
                pool.join()  # all jobs have ended, so this does not block
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._loop = None

    def _start_task(
        self, job: Job, context: contextvars.Context, loop: asyncio.AbstractEventLoop
    ) -> None:
        job.handle = loop.create_task(self._run_async(job, loop), context=context)
        deadline = job.deadline
        if deadline is not None and (self._timer is None or deadline < self._timer_at):
            self._watch(deadline, loop)

    async def _run_async(self, job: Job, loop: asyncio.AbstractEventLoop) -> None:
        ambient.set_deadline(loop.time, job.deadline)
        try:
            result = job.function()
            # Most calls return a coroutine, which needs no `awaited` wrapper.
            if type(result) is not types.CoroutineType:
                result = awaited(result)
            result = await result
            outcome: CallFrame | BaseException = _interrupt_if_late(job, loop) or job.encode(result)
        except asyncio.CancelledError as error:
            # Do not re-raise the cancellation: the task ends here, and no other task awaits it.
            outcome = job.interruption or error
        except BaseException as error:
            if asyncio.current_task(loop) is not job.handle:
                raise  # the garbage collector closes the coroutine of a loop that has ended
            raise_on_loop_if_interrupt(error)
            _interrupt_if_late(job, loop)
            outcome = error  # also SystemExit, which would otherwise end the event loop
        self._finish(job, outcome)

    def _start_in_thread(
        self, job: Job, context: contextvars.Context, loop: asyncio.AbstractEventLoop
    ) -> None:
        try:
            pool = self._pool_for(job, is_stream=False)
            run = functools.partial(self._run_in_thread, job, context, loop, self.exchange)
            job.handle = pool.submit(run)
        except RuntimeError as error:  # too many nested calls, or the system has no more threads
            self._finish(job, error)
            return
        if pool is not self._pool:
            pool.close()

    def _run_in_thread(
        self,
        job: Job,
        context: contextvars.Context,
        loop: asyncio.AbstractEventLoop,
        exchange: Exchange | None,
    ) -> None:
        """Run a job, and with `exchange` also the following calls of the same client."""
        is_late = job.deadline is not None and job.deadline <= loop.time()  # it may have waited
        outcome = DeadlineExceeded(TOO_LATE) if is_late else context.run(_run_blocking, job, loop)
        while (
            exchange and type(outcome) is bytes and (renewed := exchange(job, outcome)) is not None
        ):
            context, outcome = renewed, renewed.run(_run_blocking, job, loop)
        _call_on_loop(loop, self._returned, job, context, outcome)

    def _returned(self, job: Job, context: contextvars.Context, outcome: "_Outcome") -> None:
        """Finish a blocking method, or continue it as a task if it returned an awaitable."""
        if not isinstance(outcome, _Unfinished):
            self._finish(job, outcome)
        elif job.interruption is None:
            job.function = lambda: outcome.awaitable
            self._start_task(job, context, asyncio.get_running_loop())
        else:
            if inspect.iscoroutine(outcome.awaitable):
                outcome.awaitable.close()
            self._finish(job, job.interruption)

    def _finish(self, job: Job, outcome: CallFrame | BaseException) -> None:
        if job not in self._jobs:
            return
        del self._jobs[job]
        if job.id:
            self._ids.remove(job.id)
            self._nested.discard(job)
        job.done(outcome)
        while self._waiting and not self._jobs:
            following, is_async = self._waiting.popleft()
            self.start(following, is_async=is_async)
        if self._idle is not None:
            self._wake_stop()

    def _part_ended(self, part: futures.Future[Any]) -> None:
        del self._parts[part]
        self._wake_stop()

    def _wake_stop(self) -> None:
        is_idle = not self._jobs and not self._parts
        if is_idle and self._idle is not None and not self._idle.done():
            self._idle.set_result(None)

    # Nested calls and additional threads.

    def _extend_chain(self, job: Job) -> None:
        """Add the job to the call chain of the current context."""
        if not job.id:
            job.id = f"{self._id_prefix}{next(self._id_numbers)}"
            self._ids.add(job.id)
        call_chain.current.set((*job.chain, job.id))

    def _is_nested(self, chain: call_chain.Chain) -> bool:
        return not self._ids.isdisjoint(chain)

    def _pool_for(self, job: Job, *, is_stream: bool) -> ThreadPool:
        """Return the common pool, or an additional thread that must be closed after the job."""
        if self._is_nested(job.chain) and self._pool.is_full:
            if len(self._nested) >= NESTED_MAX:
                raise UsageError(
                    f"more than {NESTED_MAX} calls of this object wait for their own calls to it."
                    " The last call was not executed: look for a recursion without an end"
                )
            self._nested.add(job)
        elif not is_stream or self._threads == 1:
            # With `threads=1`, streams use the shared thread too, because the object may work only
            # on that thread (like a SQLite connection).
            return self._pool
        pool = ThreadPool(1, "liferaft-worker")
        self._additional = [*(each for each in self._additional if each.is_alive), pool]
        return pool

    def _end_deadlock(self, job: Job) -> None:
        if self._is_nested(job.chain):
            text = (
                "deadlock: a method called its own object, which executes one call at a time"
                " (is_serial=True). The nested call was not executed: call the method directly, or"
                " serve the object without is_serial"
            )
            self.interrupt(job, UsageError(text))

    # Deadlines. All jobs share one timer, because most calls end long before a timer would fire.

    def _watch(self, deadline: float, loop: asyncio.AbstractEventLoop) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer_at = deadline
        self._timer = loop.call_at(deadline, self._time_passed, loop)

    def _time_passed(self, loop: asyncio.AbstractEventLoop) -> None:
        self._timer = None
        now = loop.time()
        running = [
            job
            for job in self._jobs
            if isinstance(job.handle, asyncio.Task) and job.interruption is None
        ]
        for job in running:
            if job.deadline is not None and job.deadline <= now:
                self.interrupt(job, DeadlineExceeded(TOO_SLOW))
        later = [j.deadline for j in running if j.deadline is not None and j.deadline > now]
        if later:
            self._watch(min(later), loop)


class _Unfinished(msgspec.Struct, frozen=True):
    """The awaitable that a method has returned instead of a result."""

    awaitable: Awaitable[Any]


_Outcome = CallFrame | BaseException | _Unfinished


def _run_blocking(job: Job, loop: asyncio.AbstractEventLoop) -> _Outcome:
    ambient.set_deadline(loop.time, job.deadline)
    cancellation.executing(job)
    try:
        result = call_like_a_request(job.function)
        if hasattr(type(result), "__await__"):
            return _Unfinished(result)
        return _interrupt_if_late(job, loop) or job.encode(result)
    except BaseException as error:  # noqa: BLE001 - a method must not end a worker or the loop
        _interrupt_if_late(job, loop)
        return error


def _interrupt_if_late(job: Job, loop: asyncio.AbstractEventLoop) -> BaseException | None:
    """Return the error for the client if the job's method has ended after its deadline."""
    # `cancelled` may have ended the method in the middle of its work, and a busy client can read
    # the reply before its own timer fires.
    if job.deadline is None or job.deadline > loop.time():
        return None
    job.interruption = job.interruption or DeadlineExceeded(TOO_SLOW)
    return job.interruption


def _call_on_loop(loop: asyncio.AbstractEventLoop, *call: Any) -> None:
    with contextlib.suppress(RuntimeError):  # the loop is closed, so no reply can be sent
        loop.call_soon_threadsafe(*call)


def _leave_call() -> None:
    """Remove the deadline, cancellation and chain of a call from a context that outlives it."""
    ambient.clear()
    cancellation.executing(None)
    call_chain.current.set(())


after_fork(_leave_call)
