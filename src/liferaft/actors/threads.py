"""`Threads`: where the code of actors and of their callers runs.

A worker talks to the store on liferaft's background loop, which runs no method of an actor. So a
method that blocks cannot cost the worker its lease. `def` methods run on threads, and `async def`
methods on the event loop of the application.
"""

import asyncio
import contextvars
import functools
import random
import sys
import time
from collections import defaultdict, deque
from collections.abc import Callable, Coroutine, Hashable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from typing import Any, Final, TypeVar

from liferaft.client.process import Process
from liferaft.rpc.runtime.bridge import Bridge, warn_if_loop_runs
from liferaft.rpc.runtime.threads import ThreadPool

ResultT = TypeVar("ResultT")

THREADS_MIN: Final = 4
"""This many calls of each method begin at once, however busy the interpreter is."""
GIL_WAIT_MAX: Final = 0.015
"""Further threads are delayed while it takes at least this many seconds to get the GIL.

Each thread that computes makes the other threads wait about 5 ms.
"""
QUICK_SECONDS: Final = 0.002
"""A method counts as quick if its last run needed less CPU time than this."""
ADMISSION_WAIT_MAX: Final = 2.0
"""Each time that this many seconds pass, one more delayed call of a method begins anyway, because
the running calls may never end."""


class _Method:
    """The running calls of one method.

    Each method has its own queue for new threads, so a costly method does not delay other methods.
    """

    def __init__(self) -> None:
        self.admission = asyncio.Lock()
        self.running: set[object] = set()
        self.is_quick = False

    def run(self, function: Callable[[], None]) -> None:
        began = time.thread_time()
        function()
        self.is_quick = time.thread_time() - began < QUICK_SECONDS
        self.running.discard(function)


class Threads:
    """The threads of a real process. The simulator's subclass runs them in a repeatable order."""

    generator: random.Random = random.SystemRandom()
    """The source of `liferaft.random` and `liferaft.uuid4` in actors."""

    def __init__(self) -> None:
        # The worker's slots limit the number of threads.
        self._pool = ThreadPool(sys.maxsize, "liferaft-actor")
        self._gil_wait = 0.0
        self._methods = defaultdict[Hashable, _Method](_Method)

    @contextmanager
    def background_loop(self) -> Iterator[asyncio.AbstractEventLoop]:
        """Keep the background loop running during a block."""
        bridge = Bridge.acquire()
        try:
            yield bridge.loop
        finally:
            bridge.release()

    def wait(self, work: Coroutine[Any, Any, ResultT]) -> ResultT:
        """Run a coroutine on the background loop for blocking code, and return its result."""
        try:
            bridge = Bridge.acquire()
        except BaseException:
            work.close()
            raise
        try:
            warn_if_loop_runs()
            return bridge.run(work)
        finally:
            bridge.release()

    def has_capacity(self, method: Hashable) -> bool:
        """Return whether a thread may start without `admit`."""
        found = self._methods[method]
        if found.is_quick and self._gil_wait < GIL_WAIT_MAX:
            # Measuring the wait for the GIL in `admit` would take longer than the method itself.
            return True
        return len(found.running) < THREADS_MIN and not found.admission.locked()

    async def admit(self, method: Hashable) -> None:
        """Wait until one more thread can start without starving the background loop.

        Methods that compute gain nothing from more threads. With dozens of them, the loop would
        get the GIL too seldom to renew the lease, and no method would ever be committed.
        """
        if self.has_capacity(method):
            return
        found = self._methods[method]
        async with found.admission:
            clock = asyncio.get_running_loop().time
            end = clock() + ADMISSION_WAIT_MAX
            while len(found.running) >= THREADS_MIN and clock() < end:
                began = time.perf_counter()
                time.sleep(0)  # noqa: ASYNC251 - it only releases the GIL
                # The GIL is not fair, so one short wait can be luck. Lower the estimate gradually.
                self._gil_wait = max(time.perf_counter() - began, 0.8 * self._gil_wait)
                if self._gil_wait < GIL_WAIT_MAX:
                    return
                await asyncio.sleep(0.005)

    def start(self, method: Hashable, function: Callable[[], None]) -> None:
        """Call a function, which must not raise, on a thread with a copy of this context."""
        found = self._methods[method]
        began = time.perf_counter()
        found.running.add(function)
        self._pool.start(functools.partial(contextvars.copy_context().run, found.run, function))
        # Starting a new thread also waits for the GIL.
        self._gil_wait = max(time.perf_counter() - began, self._gil_wait)

    def running_method(self, is_message: bool) -> AbstractContextManager[object]:  # noqa: ARG002
        """Return a context manager that is entered for each attempt of a `def` method.

        It does nothing here. In `LocalActors`, it lends the test's database to the method.
        """
        return nullcontext()

    def close(self) -> None:
        """End the threads once their functions have returned."""
        self._pool.close()


@functools.singledispatch
def threads_for(_process: Process) -> Threads:
    """Return a new `Threads` for a process. Subclasses of `Process` register their own kinds."""
    # This cannot be a method of `Process`, because the package `client` must not import `actors`.
    return Threads()


class Inbox:
    """Passes calls from any thread to an event loop, in order.

    Unlike `call_soon_threadsafe`, it wakes the loop only once for a burst of calls.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._context = contextvars.copy_context()
        self._calls: deque[tuple[Callable[..., object], tuple[object, ...]]] = deque()
        self._is_scheduled = False

    def post(self, function: Callable[..., object], *arguments: object) -> None:
        """Let the loop call a function, unless the loop is closed."""
        self._calls.append((function, arguments))
        if not self._is_scheduled:
            self._is_scheduled = True
            with suppress(RuntimeError):
                self._loop.call_soon_threadsafe(self.flush, context=self._context)

    def flush(self) -> None:
        """Run the posted calls now. Call this only on the thread of the event loop."""
        # Reset the flag first, so that a call that is posted meanwhile schedules another `flush`.
        self._is_scheduled = False
        for _ in range(len(self._calls)):
            function, arguments = self._calls.popleft()
            function(*arguments)
