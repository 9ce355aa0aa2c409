"""The awaited calls on a line. The event loop reads this line, and the server's thread answers."""

import asyncio
from collections.abc import Callable
from time import monotonic
from typing import Any, Final

import msgspec

from liferaft.errors import LiferaftError
from liferaft.rpc.client.line_calls import PATIENCE, Line, LineCopy
from liferaft.rpc.context import call_chain
from liferaft.rpc.protocol.effects import Outcome
from liferaft.rpc.protocol.session import PendingCall
from liferaft.rpc.runtime.connection import CallRequest
from liferaft.rpc.runtime.driver import CallDriver
from liferaft.rpc.transport.line_socket import LineSocket

CALL_BYTES_MAX: Final = 8 * 1024
"""Larger calls use the main connection. The buffer of a socket may not take them at once."""


class _TaskCall(msgspec.Struct, eq=False):
    request: CallRequest
    chain: call_chain.Chain
    waiter: "asyncio.Future[Outcome]"
    copy: LineCopy
    pending: PendingCall[Any] | None = None


class TaskLine(Line):
    """A line for one task at a time. `on_end` is called when it has ended."""

    def __init__(
        self,
        socket: LineSocket,
        name: str,
        bytes_max: int,
        driver: CallDriver,
        on_end: Callable[[Line], None],
    ) -> None:
        super().__init__(socket, name, min(bytes_max, CALL_BYTES_MAX))
        self.running: _TaskCall | None = None
        """The call that is on the line, and was not handed over."""
        self._driver = driver
        self._on_end = on_end
        self._loop = asyncio.get_running_loop()
        # One timer serves many calls, because most end long before it fires.
        self._timer: asyncio.TimerHandle | None = None
        self._progress_at = 0.0
        self._loop.add_reader(socket.descriptor, self._read)

    def send(self, request: CallRequest) -> _TaskCall | None:
        """Send a call, or return None if it does not fit."""
        chain = call_chain.current.get()
        metadata = self._driver.metadata_of(request, chain) if request.metadata or chain else None
        frame = self.next_frame(request, metadata)
        if frame is None:
            return None
        now = monotonic()
        is_sent = self.socket.send(frame)
        self._progress_at = now
        copy = LineCopy(self.name, self.number, now)
        call = self.running = _TaskCall(request, chain, self._loop.create_future(), copy)
        if not is_sent:
            self.close()
        elif self._timer is None:
            self._timer = self._loop.call_later(PATIENCE, self._check_progress)
        return call

    def hand_over(self) -> None:
        """Continue the running call on the main connection, if there is one."""
        call, self.running = self.running, None
        if call is None:
            return
        try:
            call.pending = call.copy.hand_over(self._driver, call.request, call.waiter, call.chain)
        except LiferaftError as error:
            if not call.waiter.done():
                call.waiter.set_result(error)
        if self.is_silent:
            self.close()

    def cancel(self, call: _TaskCall) -> None:
        """Give up a call. Only the main connection can tell the server."""
        if call is self.running:
            self.hand_over()
        if call.pending is not None:
            self._driver.cancel(call.pending)

    def close(self) -> None:
        """End the line, and hand over its call. May be called again."""
        if self.is_closing:
            return
        self.is_closing = True
        if self._timer is not None:
            self._timer.cancel()
        self._loop.remove_reader(self.socket.descriptor)
        self.socket.close()
        self._on_end(self)
        self.hand_over()

    def _read(self) -> None:
        answer = self.receive()
        if self.is_broken:
            self.close()
        elif answer is None:
            self._progress_at = monotonic()  # A large reply may take long.
        elif (call := self.running) is not None:
            self.running = None
            if not call.waiter.done():
                call.waiter.set_result(answer)

    def _check_progress(self) -> None:
        self._timer = None
        if (call := self.running) is None:
            return
        until = self._progress_at + PATIENCE
        if call.request.time_left is not None:
            until = min(until, call.copy.sent_at + call.request.time_left)
        if (seconds := until - monotonic()) > 0.001:  # The clock of uvloop has milliseconds.
            self._timer = self._loop.call_later(seconds, self._check_progress)
        else:
            self.hand_over()
