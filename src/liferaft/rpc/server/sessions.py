"""Ends the sessions of clients that have lost their connection and do not return."""

import asyncio
from collections.abc import Callable
from typing import Final

END_SESSION_AFTER: Final = (3.0, 1.0)
"""Seconds after which a session without a connection loses its streams and references. A server
that was blocked during the first wait reads the waiting connections during the second."""


class SessionTable:
    """The client sessions of one server.

    Invariant: each session has either a connection, or a timer that ends it.

    `release` gets each session that ends, and whether its client has closed it for good.
    """

    def __init__(self, release: Callable[[bytes, bool], None]) -> None:
        self._release = release
        self._connections: dict[bytes, object] = {}
        self._timers: dict[bytes, asyncio.TimerHandle] = {}

    def note_bound(self, session: bytes, connection: object) -> None:
        """Keep a session as long as this connection is open."""
        self._cancel_timer(session)
        self._connections[session] = connection

    def note_closed(self, session: bytes, connection: object) -> None:
        """End a session soon, unless a later connection has bound it."""
        if self._connections.get(session) is connection:
            del self._connections[session]
            self._end_later(session, END_SESSION_AFTER)

    def end(self, session: bytes, *, is_final: bool) -> None:
        """End a session now."""
        self._connections.pop(session, None)
        self._cancel_timer(session)
        self._release(session, is_final)

    def stop(self) -> None:
        """Forget all sessions without releasing them."""
        self._connections.clear()
        for session in list(self._timers):
            self._cancel_timer(session)

    def _end_later(self, session: bytes, waits: tuple[float, ...]) -> None:
        if waits:
            loop = asyncio.get_running_loop()
            self._timers[session] = loop.call_later(waits[0], self._end_later, session, waits[1:])
        else:
            self.end(session, is_final=False)

    def _cancel_timer(self, session: bytes) -> None:
        if timer := self._timers.pop(session, None):
            timer.cancel()
