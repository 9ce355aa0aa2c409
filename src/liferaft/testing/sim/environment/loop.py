"""An asyncio event loop on a virtual clock, which makes runs fast and reproducible.

When no callback is ready, the clock jumps to the next timer. Sockets, threads and real time are not
available; an attempt to use them raises an error, because they would make runs differ. An exception
that no task handles ends the run.

The loop runs the code of several machines. Code in the context of a machine
(`SimulatedMachine.context`) sees the clock of that machine, and stops while the machine is paused.
Code outside any machine sees the loop's own clock, which is called true time.

A machine's monotonic clock starts at any value and runs at its own rate, but never goes back. The
wall clock may jump in both directions. "True" time is that of the event loop; no node can read it.
"""

import asyncio
import contextvars
import heapq
import itertools
import math
from collections.abc import Callable, Coroutine
from concurrent.futures import Executor
from contextlib import suppress
from contextvars import Context, ContextVar
from typing import Any, Final, NoReturn, TypeVar, TypeVarTuple, Unpack

import msgspec
from typing_extensions import override

from liferaft.errors import LiferaftError
from liferaft.replicated.query_guard import CHECK_INTERVAL, QueryGuard
from liferaft.system.interrupts import InterruptibleRunner

WALL_START = 1_700_000_000.0
"""The correct wall-clock time at true time 0, in seconds since 1970."""

CANCELLATIONS_MAX: Final = 100
"""A task of a killed machine that outlasts this many cancellations ignores them."""


class Clock:
    """The monotonic clock and the wall clock of a machine.

    All times are in seconds; `true` is a time of the event loop.
    """

    def __init__(self, *, started_at: float = 0.0) -> None:
        self.wall_error = 0.0
        self._rate = 1.0
        self._true = 0.0
        self._local = started_at

    def read(self, true: float) -> float:
        """Return the time of the monotonic clock."""
        return self._local + (true - self._true) * self._rate

    def due(self, local: float) -> float:
        """Return the first true time at which the monotonic clock shows `local` or more.

        Rounding must not make the result too early. A timer that fires too early would be set again
        for the same time, without end.
        """
        true = self._true + (local - self._local) / self._rate
        while self._local + (true - self._true) * self._rate < local:  # inlined `self.read`
            true = math.nextafter(true, math.inf)
        return true

    def run_at(self, rate: float, *, true: float) -> None:
        """Change the rate of the monotonic clock from now on."""
        self._local, self._true, self._rate = self.read(true), true, rate

    def wall(self, true: float) -> float:
        """Return the time of the wall clock, in seconds since 1970."""
        return WALL_START + true + self.wall_error


ResultT = TypeVar("ResultT")
ArgumentsT = TypeVarTuple("ArgumentsT")


class SimulationStuck(LiferaftError):
    """A deadlock in the simulated code: all tasks wait, and no timer is set."""


class SimulatedMachine:
    """A simulated machine: its clock, and the context in which its code runs."""

    def __init__(self, name: str, clock: Clock) -> None:
        self.name: Final = name
        self.clock: Final = clock
        self._context: Final = contextvars.copy_context()
        self._context.run(_here.set, self)
        self.held: list[_Handle] = []
        self.is_killed = False
        self.work_seconds = 0.0
        """The total duration of the computations that `work` has simulated."""
        self.query_guard: Final = QueryGuard()
        """The guard for the queries of the machine's node; `compute` checks it."""
        self.busy_until: float | None = None
        """The true time that the running callback has reached by `work`; None without any."""

    @property
    def context(self) -> Context:
        """A new copy of the context, so that tasks do not share context variables."""
        return self._context.copy()

    def work(self, seconds: float) -> None:
        """Simulate a computation in the running callback: the next callback runs that much later.

        The machine is paused for `seconds` and then resumed, even if a fault has paused it too.
        """
        loop = running_loop()
        self.work_seconds += seconds
        if self.busy_until is None:
            self.busy_until = loop.true_time
            loop.pause(self)
            # Use an empty context, so that `_end_work` runs although this machine is paused.
            loop.call_soon(self._end_work, context=Context())
        self.busy_until += seconds

    def compute(self, seconds: float, *, holds_gil: bool = False) -> None:
        """Simulate the `work` of a query, and the thread that checks the `query_guard` meanwhile.

        With `holds_gil`, that thread cannot run. Raises `QueryInterrupted` as a real query would.
        """
        if not self.query_guard.requests:
            return  # The simulator evaluates the query only to check it.
        checks = 0 if holds_gil else int(seconds / CHECK_INTERVAL)
        for _ in range(checks):
            self.work(CHECK_INTERVAL)
            self.query_guard.check(CHECK_INTERVAL)
        self.work(max(0.0, seconds - checks * CHECK_INTERVAL))

    def _end_work(self) -> None:
        loop = running_loop()
        assert self.busy_until is not None
        loop.call_at_true(self.busy_until, loop.resume, self)
        self.busy_until = None


_here: ContextVar[SimulatedMachine | None] = ContextVar("liferaft_simulated_host", default=None)


def current_machine() -> SimulatedMachine:
    """Return the machine whose code is running."""
    machine = _here.get()
    assert machine is not None
    return machine


class _Handle(msgspec.Struct, eq=False):
    """A callback in the queue of the loop, with the methods of `asyncio.TimerHandle`.

    It is a `Struct`, because a run creates two thousand handles per virtual second, and the
    constructor of a `Struct` runs no Python code. `callback` is None after `cancel`.
    """

    callback: Callable[..., object] | None
    args: tuple[object, ...]
    context: Context
    deadline: float = 0.0

    def cancel(self) -> None:
        self.callback = None
        self.args = ()

    def cancelled(self) -> bool:
        return self.callback is None

    def when(self) -> float:
        return self.deadline


class _NumberedTask(asyncio.Task[ResultT]):
    """A task whose hash does not depend on its address in memory.

    `asyncio.TaskGroup` and `asyncio.wait` keep tasks in sets. With the default hash, a group would
    cancel its tasks in a different order in each run.
    """

    def __init__(self, number: int, coroutine: Any, **options: Any) -> None:
        self._number = number
        if options.get("context") is None:
            options["context"] = contextvars.copy_context()
        # `Task.get_context` needs Python 3.12.
        self.context: Final[Context] = options["context"]
        self.coroutine: Final = coroutine
        super().__init__(coroutine, **options)

    @override
    def __hash__(self) -> int:
        return self._number


class VirtualLoop(asyncio.BaseEventLoop):
    """The event loop. True time starts at 0, and advances only when no callback is ready."""

    _stopping: bool  # set by `BaseEventLoop.stop`

    def __init__(self) -> None:
        super().__init__()
        self.true_time = 0.0
        self.unhandled: Final[list[dict[str, Any]]] = []
        self._timers: list[tuple[float, int, _Handle]] = []
        self._timer_count = 0
        self._now_ready: list[_Handle] = []
        self._paused: list[SimulatedMachine] = []
        self._is_done: Callable[[], bool] | None = None
        self.runner: Final = InterruptibleRunner(self, self._abandon)
        """Runs this loop. An interrupt in the middle of a callback closes the loop."""
        numbers = itertools.count()
        self.set_task_factory(
            lambda loop, coroutine, **options: _NumberedTask(
                next(numbers), coroutine, loop=loop, **options
            )
        )

    # Methods that override those of asyncio's event loop.

    @override
    def time(self) -> float:
        """Return the time on the clock of the calling machine, or true time for other code."""
        host = _here.get()
        return self.true_time if host is None else host.clock.read(self.true_time)

    @override
    def call_soon(
        self,
        callback: Callable[[Unpack[ArgumentsT]], object],
        *args: *ArgumentsT,
        context: Context | None = None,
    ) -> asyncio.Handle:
        """Run the callback after all callbacks that are already ready."""
        # An empty Context is falsy, so compare with None.
        context = contextvars.copy_context() if context is None else context
        handle = _Handle(callback, args, context)
        self._now_ready.append(handle)
        return handle  # type: ignore[return-value] # it has the same methods

    @override
    def call_soon_threadsafe(
        self,
        callback: Callable[[Unpack[ArgumentsT]], object],
        *args: *ArgumentsT,
        context: Context | None = None,
    ) -> asyncio.Handle:
        """Do the same as `call_soon`; there is only one thread."""
        return self.call_soon(callback, *args, context=context)

    @override
    def call_at(
        self,
        when: float,
        callback: Callable[[Unpack[ArgumentsT]], object],
        *args: *ArgumentsT,
        context: Context | None = None,
    ) -> asyncio.TimerHandle:
        """Run the callback when the clock of the calling machine shows `when`."""
        host = _here.get()
        due = when if host is None else host.clock.due(when)
        return self._add_timer(due, when, callback, args, context)

    @override
    def call_later(
        self,
        delay: float,
        callback: Callable[[Unpack[ArgumentsT]], object],
        *args: *ArgumentsT,
        context: Context | None = None,
    ) -> asyncio.TimerHandle:
        """Run the callback after `delay` seconds on the clock of the calling machine."""
        host = _here.get()
        if host is None:
            due = when = self.true_time + delay
        else:
            when = host.clock.read(self.true_time) + delay
            due = host.clock.due(when)
        return self._add_timer(due, when, callback, args, context)

    @override
    def run_in_executor(
        self,
        executor: Executor | None,
        func: Callable[[Unpack[ArgumentsT]], ResultT],
        *args: *ArgumentsT,
    ) -> NoReturn:
        """Raise an error, because the result would depend on the scheduling of threads."""
        raise LiferaftError(
            f"{func!r} with {args!r} needs a thread of {executor or 'the default executor'}, but "
            "threads are not available in a simulation"
        )

    @override
    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """Keep an exception that no task handles, so that `run_simulated` raises it."""
        self.unhandled.append(context)

    # Additional methods that only the simulator uses.

    def call_at_true(
        self,
        when: float,
        callback: Callable[[Unpack[ArgumentsT]], object],
        *args: *ArgumentsT,
        context: Context | None = None,
    ) -> asyncio.TimerHandle:
        """Run the callback when the loop's `true_time` reaches `when`, ignoring machine clocks."""
        return self._add_timer(when, when, callback, args, context)

    def _add_timer(
        self,
        true: float,
        local: float,
        callback: Callable[..., object],
        args: tuple[object, ...],
        context: Context | None,
    ) -> asyncio.TimerHandle:
        context = contextvars.copy_context() if context is None else context
        handle = _Handle(callback, args, context, local)
        self._timer_count += 1
        heapq.heappush(self._timers, (true, self._timer_count, handle))
        return handle  # type: ignore[return-value] # it has the same methods

    def run_until(self, when: float, is_due: Callable[[], bool] = lambda: False) -> None:
        """Run the loop until `true_time` is `when`, or until `is_due` returns True.

        The loop stops only after all callbacks of a moment have run, and this method adds no task
        and no timer. So a run is the same in one call and in many.
        """
        timers = self._timers

        def is_done() -> bool:
            if timers and timers[0][0] <= self.true_time:
                return False
            if is_due():
                return True
            while timers and timers[0][2].callback is None:
                heapq.heappop(timers)
            if timers and timers[0][0] <= when:
                return False
            self.true_time = max(self.true_time, when)
            return True

        self._is_done = is_done
        try:
            self.runner.call(self.run_forever)
        finally:
            self._is_done = None

    def pause(self, host: SimulatedMachine) -> None:
        """Stop running code of this machine until `resume`. Its clock continues."""
        if host not in self._paused:
            self._paused.append(host)

    def resume(self, host: SimulatedMachine) -> None:
        """Run code of this machine again, beginning with the callbacks that were held back."""
        if host in self._paused and not host.is_killed:
            self._release(host)

    def _release(self, host: SimulatedMachine) -> None:
        self._paused.remove(host)
        self._now_ready.extend(host.held)
        host.held.clear()

    def kill(self, host: SimulatedMachine) -> None:
        """Run no more code of this machine, not even `finally` blocks, until `end_killed`."""
        host.is_killed = True
        self.pause(host)

    async def end_killed(self) -> None:
        """End the tasks of all killed machines, so that the loop can close. No time passes."""
        killed = [host for host in self._paused if host.is_killed]

        def remaining() -> list[_NumberedTask[Any]]:
            tasks = sorted(asyncio.all_tasks(self), key=hash)
            numbered = [each for each in tasks if isinstance(each, _NumberedTask)]
            return [t for t in numbered if (host := t.context.get(_here)) and host in killed]

        for host in killed:
            self._release(host)
        # One cancellation is not enough: cleanup code would wait for the cluster.
        for _ in range(CANCELLATIONS_MAX):
            if not (tasks := remaining()):
                return
            for task in tasks:
                task.cancel()
            await asyncio.sleep(0)
        # A method ignores cancellations. Its task fails at the next step of a closed coroutine.
        for task in reversed(remaining()):
            with suppress(RuntimeError):
                task.context.run(task.coroutine.close)
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)

    def shut_down(self) -> None:
        """Cancel the remaining tasks, and close the loop."""
        try:
            if not self.runner.was_interrupted:
                self.runner.run(self._end_tasks)
        finally:
            self._abandon()

    async def _end_tasks(self) -> None:
        tasks = sorted(asyncio.all_tasks(self), key=hash)
        tasks = [each for each in tasks if each is not asyncio.current_task()]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        await self.shutdown_asyncgens()

    def _abandon(self) -> None:
        """Close the loop without waiting for anything: interrupted code may never finish."""
        if self.is_closed():
            return
        self._is_done = None
        for _ in range(CANCELLATIONS_MAX):
            if not (tasks := asyncio.all_tasks(self)):
                break
            for host in list(self._paused):
                self._release(host)
            for task in tasks:
                task.cancel()
            self._timers.clear()
            self.stop()
            with suppress(KeyboardInterrupt, SystemExit):  # The runner raises the first interrupt.
                self.run_forever()
        self.close()

    def is_paused(self, host: SimulatedMachine) -> bool:
        """Return whether the machine is paused."""
        return host in self._paused

    # Called by BaseEventLoop.run_forever.

    def _run_once(self) -> None:
        """Run callbacks until the loop is stopped.

        asyncio expects one iteration per call; running all of them in one call is faster.
        """
        timers, paused = self._timers, self._paused
        while True:
            ready, self._now_ready = self._now_ready, []
            if not ready and self._is_done is not None and self._is_done():
                self.stop()
                return
            while not ready and timers:
                when, _, handle = heapq.heappop(timers)
                if handle.callback is not None:
                    ready.append(handle)
                    if when > self.true_time:  # noqa: PLR1730 - max() is slower
                        self.true_time = when
            if not ready and not self._stopping:
                raise SimulationStuck("deadlock: all tasks wait, and no timer is set")
            while timers and timers[0][0] <= self.true_time:
                ready.append(heapq.heappop(timers)[2])
            for handle in ready:
                callback = handle.callback
                if callback is None or (paused and self._is_held(handle)):
                    continue
                try:
                    if handle.args:
                        handle.context.run(callback, *handle.args)
                    else:
                        handle.context.run(callback)  # faster than unpacking an empty tuple
                except (SystemExit, KeyboardInterrupt):
                    # Requeue the callbacks that have not run yet. asyncio restarts the loop to
                    # cancel all tasks, and the tasks cannot finish without these callbacks.
                    self._now_ready[:0] = ready[ready.index(handle) + 1 :]
                    raise
                except BaseException as error:  # noqa: BLE001 - any exception must end the run
                    message = f"<callback {callback!r}{handle.args!r}> raised {error!r}"
                    self.call_exception_handler({"message": message, "exception": error})
            if self._stopping:
                return

    def _is_held(self, handle: _Handle) -> bool:
        """Return whether the callback's machine is paused; if so, keep it for `resume`."""
        host = handle.context.get(_here)
        if host is None or host not in self._paused:
            return False
        host.held.append(handle)
        return True

    def _process_events(self, event_list: list[Any]) -> None:
        """Do nothing, because there are no sockets."""

    def _write_to_self(self) -> None:
        """Do nothing, because the loop never sleeps."""

    @override
    def close(self) -> None:
        """Close the loop and drop the remaining callbacks."""
        self._timers.clear()
        self._now_ready.clear()
        super().close()


def running_loop() -> VirtualLoop:
    """Return the loop of the current simulation."""
    loop = asyncio.get_running_loop()
    assert isinstance(loop, VirtualLoop)
    return loop


def run_simulated(main: Callable[[], Coroutine[Any, Any, ResultT]]) -> ResultT:
    """Run the coroutine function `main` on a new virtual loop and return its result.

    Raises the exception of `main`, or `LiferaftError` if a callback or an abandoned task raised
    one.
    """
    loop = VirtualLoop()
    try:
        result = loop.runner.run(main)
        if loop.unhandled:
            context = loop.unhandled[0]
            error = context.get("exception")
            raise LiferaftError(f"unhandled: {context['message']}: {error!r}") from error
    finally:
        loop.shut_down()
    return result
