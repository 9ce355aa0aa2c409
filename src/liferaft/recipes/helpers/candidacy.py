"""`Candidacy`: ends a call of `lead` after a SIGTERM that a worker of the process has caught.

Without the worker, the signal would have ended the process. So a waiting candidate leaves the
election at once, and a leader resigns when the workers have ended. `lead` ends only then in both
cases, because its exception would make `gather` or a `TaskGroup` interrupt the running jobs.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from contextvars import ContextVar
from typing import Final, TypeVar

from liferaft.client.termination import observing_sigterm
from liferaft.recipes.helpers.base import log
from liferaft.recipes.helpers.blocking import calling_thread, is_in_handler
from liferaft.recipes.helpers.grant import Grant, lose
from liferaft.recipes.helpers.outcome import as_failure
from liferaft.recipes.helpers.worker import GRACE, TERMINATED
from liferaft.rpc.context.cancellation import current_call

GrantT = TypeVar("GrantT", bound=Grant)

_elections: Final[ContextVar[tuple[str, ...]]] = ContextVar("liferaft_elections", default=())


@contextmanager
def inside_election(name: str) -> Iterator[None]:
    """Declare that a worker which runs in this block belongs to the leader's function."""
    before = _elections.get()
    _elections.set((*before, name))
    try:
        yield
    finally:
        _elections.set(before)  # `reset` would fail for a coroutine that is collected.


class Candidacy:
    """One call of `lead`. It ends `GRACE` after the workers, so the program can act first."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._loop = asyncio.get_running_loop()
        self.has_signal = False
        self._is_over = asyncio.Event()
        self._wait: asyncio.Timeout | None = None
        self._grant: Grant | None = None

    @contextmanager
    def observing(self) -> Iterator[None]:
        """React to SIGTERM during the block, except in a handler or method: its worker waits."""
        observer = observing_sigterm(lambda _: self._post(self._withdraw), self._on_end)
        is_awaited = is_in_handler.get() or current_call() is not None
        with nullcontext() if is_awaited else observer, inside_election(self._name):
            yield

    async def win(self, acquire: Callable[[], Awaitable[GrantT]]) -> GrantT:
        """Return the grant. After SIGTERM, cancel an async `lead`, or exit a blocking one."""
        if not self.has_signal:
            wait = self._wait = asyncio.timeout(None)
            try:
                async with wait:
                    grant = self._grant = await acquire()
                    return grant
            except TimeoutError:
                if not wait.expired():
                    raise
            finally:
                self._wait = None
        text = f"this process got SIGTERM, so it has left the election {self._name!r}"
        log.warning("%s", text)
        await self._is_over.wait()
        # Not `NotGranted`: a program that catches that error stands for election again.
        if calling_thread.get() is None:
            raise asyncio.CancelledError(text)
        raise as_failure(SystemExit(TERMINATED))

    def _withdraw(self) -> None:
        if self._wait is not None and not self.has_signal:
            self._wait.reschedule(-math.inf)
        self.has_signal = True

    def _on_end(self) -> None:
        # This runs in the worker's context. A function that has run the worker ends by itself.
        if self._name not in _elections.get():
            self._post(self._resign, GRACE)
        self._post(self._is_over.set, GRACE)

    def _resign(self) -> None:
        if self._grant is not None:
            lose(self._grant)

    def _post(self, callback: Callable[[], None], delay: float = 0.0) -> None:
        with suppress(RuntimeError):  # The loop has ended, and `lead` with it.
            self._loop.call_soon_threadsafe(self._loop.call_later, delay, callback)
