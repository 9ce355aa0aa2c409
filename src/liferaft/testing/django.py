"""Lends the database connections of a Django test to the threads that run its actors and jobs.

Another connection would not see the rows of the test's transaction, or would find its tables
locked. Django's live server shares the connection for the same reason.
"""

import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from types import SimpleNamespace
from typing import Any, Final

from liferaft.rpc.context.django import connection_handler

TURN_WAIT: Final = 5.0
"""Seconds after which a thread continues without its turn, because the other may wait for it."""


class SharedDatabase:
    """The lent connections. Methods take turns, because their savepoints must not interleave."""

    def __init__(self) -> None:
        self._lent: list[Any] = []
        self._turn = threading.Lock()
        self._holder: int | None = None

    @property
    def is_open(self) -> bool:
        """Whether the test is connected to a database."""
        return any(each.connection is not None for each in self._lent)

    @contextmanager
    def lent(self) -> Iterator[None]:
        """Give all threads the connections of this thread during a block."""
        with ExitStack() as stack:
            if (handler := connection_handler()) is not None:
                self._lent = handler.all()
                for connection in self._lent:
                    connection.inc_thread_sharing()
                    stack.callback(connection.dec_thread_sharing)
                # `handler[alias] = ...` would reach only one thread, and not those of asgiref, on
                # which the queries of `async def` methods run.
                stack.callback(setattr, handler, "_connections", handler._connections)  # noqa: SLF001
                shared = SimpleNamespace(**{each.alias: each for each in self._lent})
                handler._connections = shared  # noqa: SLF001 - see above
            yield

    def run_alone(self, function: Callable[[], None]) -> None:
        """Call a function in this thread's turn."""
        self._take()
        try:
            function()
        finally:
            self._release()

    @contextmanager
    def released(self) -> Iterator[None]:
        """Let other methods run while this thread waits for one."""
        was_held = self._release()
        try:
            yield
        finally:
            if was_held:
                self._take()

    def _take(self) -> None:
        if self.is_open and self._turn.acquire(timeout=TURN_WAIT):
            self._holder = threading.get_ident()

    def _release(self) -> bool:
        if is_held := self._holder == threading.get_ident():
            self._holder = None
            self._turn.release()
        return is_held
