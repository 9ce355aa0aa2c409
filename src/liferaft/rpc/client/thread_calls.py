"""The calls of blocking stubs: through the event loop, or directly on a lent socket.

A thread normally passes a `ThreadCall` to the loop, and waits for its outcome. After a few quick
calls in a row, the connection lends its socket (`transport.loan`), and `DirectCalls` lets the
thread send a call and read the reply itself.

The protocol stays on the loop, because Ctrl-C can interrupt a thread between any two instructions.
The thread only counts calls. If anything but the reply arrives, or the reply is late, the loop
takes over the call as one that was sent, and continues as usual.
"""

import threading
import time
from collections.abc import Callable
from typing import Any, Final

import msgspec

from liferaft.errors import ProtocolError
from liferaft.rpc.protocol.outgoing import OutgoingCalls
from liferaft.rpc.protocol.session import PendingCall
from liferaft.rpc.runtime.connection import CallRequest
from liferaft.rpc.runtime.driver import CallDriver
from liferaft.rpc.wire import frames as wire
from liferaft.rpc.wire.call_limits import check_nesting
from liferaft.rpc.wire.codec import decode_frame, encode
from liferaft.rpc.wire.nesting import UNCHECKED_BYTES_MAX
from liferaft.transport.loan import LENT_BYTES_MAX, STREAK, WAIT, SocketLoan
from liferaft.transport.stream import StreamTransport

LOCK_TIMEOUT: Final = 0.5
"""Seconds that the loop waits for a thread that holds the lock of the socket. The thread may be in
a signal handler that waits for the loop. The loop then replaces the connection."""

OPEN_FOR: Final = 0.0001
"""Seconds after a reply in which a thread does not check whether the server has closed the socket.
The next call is on its way for about as long, so the check would prevent little."""


class ThreadCall:
    """A call for which a thread waits. It has `done` and `set_result`, like a future."""

    __slots__ = ("_lock", "direct", "driver", "number", "outcome", "pending", "request", "sent_at")

    def __init__(self, request: CallRequest) -> None:
        self.request = request
        self.outcome: Any = None
        self.direct: DirectCalls | None = None
        self.sent_at: float | None = None
        """Set if the thread may have sent the call itself, with `number`."""
        self.number = 0
        self.driver: CallDriver | None = None
        self.pending: PendingCall[Any] | None = None
        self._lock = threading.Lock()
        self._lock.acquire()

    def done(self) -> bool:
        """Return whether there is an outcome."""
        return self.outcome is not None

    def set_result(self, outcome: Any) -> None:
        """Wake the thread; called once, on the event loop."""
        self.outcome = outcome
        self._lock.release()

    def wait(self) -> None:
        """Wait for the outcome."""
        self._lock.acquire()

    def end_loan(self) -> None:
        """Let the loop take over the call, if the thread has tried to send it itself."""
        if self.direct is not None:
            self.direct.socket.end()

    def give_up(self) -> None:
        """Cancel the call, on the event loop."""
        self.end_loan()
        if self.driver is not None and self.pending is not None and not self.done():
            self.driver.cancel(self.pending)


class DirectCalls:
    """Lets one thread at a time make a call on a lent socket. `clock` is that of the event loop."""

    def __init__(
        self, socket: SocketLoan, calls: OutgoingCalls[Any], clock: Callable[[], float]
    ) -> None:
        self.socket: Final = socket
        self.next_number = calls.session.next_number
        self._object_name = calls.handshake.object_name
        self._metadata = calls.metadata
        self._bytes_max = min(LENT_BYTES_MAX, calls.frame_bytes_max)
        self._clock = clock
        self._open_until = 0.0
        # Has at most the key 0. `setdefault` claims it in one step, which no signal can interrupt.
        self._running: dict[int, ThreadCall] = {}

    @property
    def unanswered(self) -> ThreadCall | None:
        """The call that was begun and has no reply."""
        return self._running.get(0)

    def try_call(self, call: ThreadCall) -> bool:
        """Make the call and set its outcome; return False if the loop must make or finish it."""
        request, socket = call.request, self.socket
        if not isinstance(request.arguments, msgspec.Raw):
            return False
        call.direct = self
        if self._running.setdefault(0, call) is not call:
            return False
        number, name = self.next_number, request.method.name
        header = number, number, self._object_name, name, request.time_left
        frame = encode(wire.Call(*header, request.arguments, self._metadata))
        if len(frame) > UNCHECKED_BYTES_MAX:
            check_nesting(name, frame)
        # A server that has closed the connection must not get the call: its outcome would be
        # unknown.
        may_be_closed = time.monotonic() > self._open_until
        with socket.lock:
            if len(frame) > self._bytes_max or not socket.is_usable:
                return False
            if may_be_closed and socket.wait(0):
                return False
            call.number, call.sent_at = number, self._clock()
            socket.write(frame)
        socket.wait()
        with socket.lock:
            data = socket.peek()
            try:
                reply = None if data is None else decode_frame(data)
            except ProtocolError:
                return False  # The loop reports the frame.
            if data is None or type(reply) is not wire.Reply or reply.number != number:
                return False
            socket.consume(data)
            self.next_number = number + 1
            self._running.clear()
        call.outcome, self._open_until = reply, time.monotonic() + OPEN_FOR
        return True


class SocketLender:
    """Decides when the socket of a connection is lent, and takes it back; used on the event loop.

    The connection must call `end` before it reports any event to `calls`. `adopt` lets the loop
    continue a call that a thread has sent.
    """

    def __init__(self, calls: OutgoingCalls[Any], adopt: Callable[[ThreadCall], None]) -> None:
        self.direct: DirectCalls | None = None
        """Set while threads may use the socket themselves."""
        self._calls, self._adopt = calls, adopt
        self._quick_count = 0

    def note_answer(
        self, call: PendingCall[Any], transport: object, clock: Callable[[], float]
    ) -> None:
        """Lend the socket if the last few calls of threads were quick, and no call is left."""
        is_quick = not self._calls.session.pending and clock() - call.made_at < WAIT
        self._quick_count = self._quick_count + 1 if is_quick else 0
        if self._quick_count < STREAK or self.direct is not None:
            return
        self._quick_count = 0
        if isinstance(transport, StreamTransport) and self._calls.try_lend():
            socket = transport.lend(lambda: self._ended(clock()), lock_timeout=LOCK_TIMEOUT)
            self.direct = None if socket is None else DirectCalls(socket, self._calls, clock)

    def end(self) -> None:
        """Take the socket back, if it is lent."""
        if self.direct is not None:
            self.direct.socket.end()

    def _ended(self, now: float) -> None:
        direct, self.direct = self.direct, None
        assert direct is not None
        call = direct.unanswered
        if call is None or call.sent_at is None:
            self._calls.end_loan(direct.next_number, now)
        else:
            self._calls.end_loan(call.number, now)
            self._adopt(call)
