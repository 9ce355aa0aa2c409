"""The common parts of the lines of threads and of tasks: their frames, and the hand-over.

If a reply is late or the line breaks, the client makes an ordinary call on its main connection,
which names the copy on the line. The server executes only one of the two (`protocol.last_call`).
So deadlines, cancellation, repetitions and the end of a server are handled in one place. The
commands of a replicated object have their own hand-over (`command_calls`).
"""

from time import monotonic
from typing import Any, Final

import msgspec

from liferaft.errors import ProtocolError
from liferaft.rpc.context.call_chain import Chain
from liferaft.rpc.protocol.retransmission import ESTIMATE_MIN
from liferaft.rpc.protocol.session import PendingCall
from liferaft.rpc.runtime.connection import CallRequest
from liferaft.rpc.runtime.driver import CallDriver, Waiter
from liferaft.rpc.transport.line_socket import LineSocket
from liferaft.rpc.wire import frames as wire
from liferaft.rpc.wire.codec import decode_frame, encode
from liferaft.serialization.formats.nesting import UNCHECKED_BYTES_MAX, is_nested_too_deep

PATIENCE: Final = ESTIMATE_MIN
"""Seconds for which a call waits at a silent line. The main connection would repeat it after the
same time. A slower network or method fails no call: the calls then use the main connection."""

UNANSWERED_MAX: Final = 3
"""A line is closed after this many calls in a row without a reply. A firewall may have cut it."""


class LineCopy(msgspec.Struct, frozen=True):
    """A call that was sent on a line. `sent_at` is a time of `time.monotonic`."""

    line: str
    number: int
    sent_at: float

    def hand_over(
        self, driver: CallDriver, request: CallRequest, waiter: Waiter, chain: Chain
    ) -> PendingCall[Any]:
        """Continue the call on the main connection."""
        metadata = {**(request.metadata or {}), wire.LINE_KEY: f"{self.line} {self.number}"}
        claim = msgspec.structs.replace(request, metadata=metadata)
        return driver.start(claim, waiter, chain, age=monotonic() - self.sent_at)


class Line:
    """Numbers the calls of one line, and recognizes their answers. Subclasses wait for them."""

    def __init__(
        self, socket: LineSocket, name: str, bytes_max: int, object_name: str = ""
    ) -> None:
        self.socket: Final = socket
        self.name: Final = name
        self.number = 0
        self.answered_at = monotonic()
        self.is_closing = False
        self.is_broken = False
        self._bytes_max = bytes_max
        self._object_name = object_name
        self._answered_number = 0

    @property
    def is_silent(self) -> bool:
        """Whether too many calls in a row had no reply on the line."""
        return self.number - self._answered_number >= UNANSWERED_MAX

    def next_frame(
        self, request: CallRequest, metadata: dict[str, str] | None, *, acked_below: int = 0
    ) -> bytes | None:
        """Return the frame of a call, or None if only the main connection can send or refuse it."""
        arguments = request.arguments
        if type(arguments) is not msgspec.Raw or len(arguments) > self._bytes_max:
            return None
        number = self.number + 1
        head = number, acked_below, self._object_name, request.method.name
        frame = encode(wire.Call(*head, request.time_left, arguments, metadata))
        size_bytes = len(frame)
        if size_bytes > self._bytes_max or (
            size_bytes > UNCHECKED_BYTES_MAX and is_nested_too_deep(frame)
        ):
            return None
        self.number = number
        return frame

    def receive(self) -> wire.Reply | wire.Failure | None:
        """Read once, and return the answer to the present call if it is complete."""
        frames = self.socket.receive()
        try:
            answer = decode_frame(frames[-1]) if frames else None
        except ProtocolError:
            answer = None
        if type(answer) is not wire.Reply and type(answer) is not wire.Failure:
            self.is_broken |= frames != []
            return None
        if answer.number != self.number:
            return None  # That call was handed over.
        self._answered_number = self.number
        self.answered_at = monotonic()
        return answer
