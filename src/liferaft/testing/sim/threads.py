"""`SimulatedThreads`: runs the `def` methods of actors in a simulation, in a repeatable order.

Such a method may wait for a query of another actor, so it needs a stack of its own. It gets a real
thread, but the event loop stands still while that thread runs.
"""

import asyncio
import contextvars
import queue
import threading
from collections.abc import Callable, Coroutine, Hashable, Iterator
from contextlib import contextmanager
from random import Random
from typing import Any, Final, TypeVar

from typing_extensions import override

from liferaft.actors.threads import Threads
from liferaft.errors import UsageError

ResultT = TypeVar("ResultT")


class _Thread(threading.Thread):
    """A thread that runs only while the loop is inside `proceed`."""

    def __init__(self, function: Callable[[], None]) -> None:
        super().__init__(name="liferaft-simulated", daemon=True)
        self.loop: Final = asyncio.get_running_loop()
        self._function, self._variables = function, contextvars.copy_context()
        self._may_run = queue.SimpleQueue[None]()
        self._awaited = queue.SimpleQueue[Callable[[], None] | None]()

    @override
    def run(self) -> None:
        self._may_run.get()
        # Clocks and deadlines find the virtual time through the running loop.
        asyncio._set_running_loop(self.loop)  # noqa: SLF001 - exported for event loops
        try:
            self._variables.run(self._function)
        finally:
            asyncio._set_running_loop(None)  # noqa: SLF001 - as above
            self._awaited.put(None)

    def proceed(self, _: object = None) -> None:
        """Let the thread run until it waits or ends."""
        self._may_run.put(None)
        if start := self._awaited.get():
            start()
        else:
            self.join()

    def wait(self, work: Coroutine[Any, Any, ResultT]) -> ResultT:
        context, tasks = contextvars.copy_context(), list[asyncio.Task[ResultT]]()

        def start() -> None:
            tasks.append(self.loop.create_task(work, context=context))
            tasks[0].add_done_callback(self.proceed)

        self._awaited.put(start)
        self._may_run.get()
        return tasks[0].result()


class SimulatedThreads(Threads):
    """The threads of a `SimulatedClient`. The loop of the simulation is its background loop."""

    def __init__(self, generator: Random) -> None:
        super().__init__()
        self.generator = generator

    @override
    @contextmanager
    def background_loop(self) -> Iterator[asyncio.AbstractEventLoop]:
        yield asyncio.get_running_loop()

    @override
    def wait(self, work: Coroutine[Any, Any, ResultT]) -> ResultT:
        thread = threading.current_thread()
        if not isinstance(thread, _Thread):
            work.close()
            raise UsageError(
                "in a simulation, only the `def` method of an actor can block. Nothing was sent."
                " Use `await liferaft.acall(...)` or `await liferaft.asend(...)` inside `run`"
            )
        return thread.wait(work)

    @override
    def start(self, method: Hashable, function: Callable[[], None]) -> None:
        thread = _Thread(function)
        thread.start()
        thread.loop.call_soon(thread.proceed)
