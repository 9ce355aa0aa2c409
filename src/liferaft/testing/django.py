"""Lends the database connections of a Django test to the threads that run its actors and jobs.

Another connection would not see the rows of the test's transaction, or would find its tables
locked. Django's live server shares the connection for the same reason.
"""

import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from types import SimpleNamespace
from typing import Any, Final

from liferaft.rpc.context.django import connection_handler

DATABASE_LOCK_WAIT: Final = 5.0
"""Seconds after which a thread continues without the lock, because the holder may wait for it."""


class SharedDatabase:
    """The lent connections. Methods lock them, because their savepoints must not interleave."""

    def __init__(self) -> None:
        self._lent: list[Any] = []
        self._changed = threading.Condition()
        self._holder: int | None = None
        self._waiting_in_atomic = 0
        self._own = threading.local()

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

    @contextmanager
    def attempt(self) -> Iterator[None]:
        """Keep a database error during a block from breaking the test's transaction."""
        self._own.savepoints = self._savepoints()
        try:
            yield
        finally:
            for connection, savepoint in self._own.savepoints:
                if connection.needs_rollback:
                    connection.needs_rollback = False
                    connection.savepoint_rollback(savepoint)

    @contextmanager
    def locked(self, is_message: bool) -> Iterator[None]:
        """Run the attempt of a method while this thread holds the lock."""
        self._take(is_message)
        try:
            self._own.is_message = is_message
            self._own.depth = self._depth()
            with self.attempt():
                yield
        finally:
            self._release()

    @contextmanager
    def released(self) -> Iterator[None]:
        """Let other methods run while this thread waits for one."""
        if self._holder != threading.get_ident():
            yield
            return
        is_atomic = self._depth() > self._own.depth
        self._waiting_in_atomic += is_atomic
        self._release()
        try:
            yield
        finally:
            self._take(self._own.is_message and not is_atomic)
            self._waiting_in_atomic -= is_atomic
            if not is_atomic:
                # A rollback must keep the rows that other methods have written meanwhile.
                self._own.savepoints = self._savepoints()
                self._own.depth = self._depth()

    def _depth(self) -> int:
        return sum(len(each.atomic_blocks) for each in self._lent)

    def _savepoints(self) -> list[tuple[Any, str]]:
        # They end with the test's transaction, because a release would also end all later ones.
        usable = [each for each in self._lent if each.in_atomic_block and not each.needs_rollback]
        return [(each, each.savepoint()) for each in usable]

    def _take(self, is_message: bool) -> None:
        def is_free() -> bool:
            # A message would write inside the other method's `atomic`, and share its rollback.
            return self._holder is None and not (is_message and self._waiting_in_atomic)

        with self._changed:
            if self.is_open and self._changed.wait_for(is_free, DATABASE_LOCK_WAIT):
                self._holder = threading.get_ident()

    def _release(self) -> None:
        with self._changed:
            if self._holder == threading.get_ident():
                self._holder = None
                self._changed.notify_all()
