"""The client's half of a session: its numbered calls that have no reply yet."""

import heapq
import math
from collections.abc import Callable
from typing import Generic, TypeVar

import msgspec

from liferaft.errors import InvalidArgument
from liferaft.rpc.protocol.liveness import Liveness
from liferaft.rpc.protocol.retransmission import BYTES_PER_SECOND_MIN, SLOW_FRAME_BYTES
from liferaft.rpc.protocol.stream_delivery import CallStreams
from liferaft.rpc.schema.compatibility import Adapter
from liferaft.rpc.schema.interface import MethodSignature
from liferaft.rpc.transport.frames import joined
from liferaft.rpc.wire import frames as wire
from liferaft.rpc.wire.buffers import CallFrame, outline_of, with_outline
from liferaft.rpc.wire.call_limits import too_large
from liferaft.rpc.wire.codec import TIME_LEFT_MAX, decode_frame, encode

WaiterT = TypeVar("WaiterT")


class PendingCall(msgspec.Struct, Generic[WaiterT], eq=False):
    """A call without a reply yet. `waiter` belongs to the driver and is not used here."""

    number: int
    method: MethodSignature
    frame: CallFrame
    deadline: float | None
    waiter: WaiterT
    sent_count: int = 0
    # True if the client has cancelled the call but still needs the reply to update its reference
    # counts. The call is then resent with `time_left=0`, so the server does not start it.
    is_given_up: bool = False
    # When the call was first sent over the current connection.
    begun_at: float = -math.inf
    # Whether the server has confirmed with a `Working` frame that it received the call.
    has_arrived: bool = False
    # Whether the server has last reported that the call waits behind another call.
    is_queued: bool = False
    sent_at: float = 0.0
    interval: float = 0.0
    resend_at: float = 0.0
    made_at: float = 0.0
    # The flow control state of the call's streams, if it has any.
    streams: "CallStreams | None" = None
    # The driver sets this function, and calls it at each `Progressed` effect of the call.
    on_progress: Callable[[], None] | None = None
    # A call with streams fails if the server sends nothing for this many seconds. Silence before
    # `made_at` is not counted.
    silence_max: float | None = None
    # The references in the arguments, if the method has any; the driver releases them if the call
    # is not delivered.
    exported: list[int] | None = None
    # The name of the called object if it was passed by reference; None for the main object.
    object_name: str | None = None
    # Whether a server has reported the call as a waiting query. Queries are safe to repeat.
    has_waited: bool = False
    # Whether the server lets the call wait without a notice; see `frames.POLL_KEY`.
    is_poll: bool = False
    # Whether it is a poll that usually waits, during which the server's silence is normal.
    is_long_poll: bool = False
    # Whether the call is a query, and the client has left a silent server while it was unanswered.
    has_left_silent: bool = False
    # Whether the server has refused a copy of the call.
    was_refused: bool = False
    # Whether a copy went to an earlier server or session, of which the present one knows nothing.
    has_moved: bool = False
    # Whether the call has waited in `DeferredCalls`.
    was_held: bool = False
    # The copies that a leader has deferred, each by its `time_left`.
    deferred_copies: frozenset[float | None] = frozenset()
    # Converts arguments and result if the server that got the call has another signature. `frame`
    # always has the client's own form.
    adapter: Adapter | None = None

    def end(self, liveness: Liveness) -> float:
        """Return when the call times out, assuming that nothing more arrives from the server."""
        end = math.inf if self.deadline is None else self.deadline
        if self.silence_max is not None:
            end = min(end, max(self.made_at, liveness.quiet_since) + self.silence_max)
        return end

    def due(self, liveness: Liveness, *, is_sending: bool) -> float:
        """Return when the call must be sent again or given up, whichever is first."""
        if not is_sending:
            return self.end(liveness)
        of_streams = None if self.streams is None else self.streams.due()
        return min(
            self.end(liveness), self.resend_at, math.inf if of_streams is None else of_streams
        )

    def update_frame(self, acked_below: int, main_object: str, now: float) -> None:
        """Write the present number and deadline of the call into its frame."""
        # The deadline may have passed before its timer fires. A negative time is invalid.
        left = None if self.deadline is None else max(0.0, self.deadline - now)
        if self.was_held and (left is None or left > TIME_LEFT_MAX):
            # The server refuses an exact duplicate of a refused frame, so each copy must differ.
            left = TIME_LEFT_MAX + self.sent_count
        earlier = decode_frame(outline_of(self.frame))
        assert isinstance(earlier, wire.Call)
        present = msgspec.structs.replace(
            earlier,
            number=self.number,
            acked_below=acked_below,
            object=earlier.object if "#" in earlier.object else main_object,
            time_left=0.0 if self.is_given_up else left,
        )
        self.frame = with_outline(self.frame, encode(present))

    def adapt(self, adapter: Adapter | None, frame_bytes_max: int) -> CallFrame:
        """Return the frame in the present server's form; raises `InvalidArgument`."""
        frame = self.frame
        before = self.adapter
        self.adapter = adapter
        # A stored reply has the form of the server that executed the call.
        is_moved = self.sent_count and adapter is not before and not self.may_run_twice
        if is_moved and not all(each.is_result_by_name for each in (adapter, before) if each):
            raise InvalidArgument("the type of its result has changed on the server")
        if adapter is not None:
            own = decode_frame(joined(frame))
            assert isinstance(own, wire.Call)
            arguments = adapter.convert_arguments(own.arguments)
            frame = encode(msgspec.structs.replace(own, arguments=arguments))
        if len(frame) > frame_bytes_max:
            raise too_large(self.method.name, frame, frame_bytes_max)
        return frame

    @property
    def arrives_at(self) -> float:
        """The latest time at which the call's large frames should reach the server.

        The client does not count the server as silent before this time.
        """
        at = 0.0 if self.streams is None else self.streams.arrives_at(self.begun_at)
        size_bytes = len(self.frame)
        if size_bytes <= SLOW_FRAME_BYTES or self.has_arrived or not self.sent_count:
            return at
        return max(at, self.begun_at + size_bytes / BYTES_PER_SECOND_MIN)

    @property
    def was_always_deferred(self) -> bool:
        """Whether the call has waited for a busy leader, and none of its copies can be executed."""
        return self.was_held and len(self.deferred_copies) == self.sent_count

    @property
    def may_run_twice(self) -> bool:
        """Whether the call may be repeated in a new session.

        A repeatable call must be idempotent and use neither streams nor references.
        """
        is_idempotent = self.method.is_idempotent or self.has_waited
        return is_idempotent and self.streams is None and not self.has_references

    @property
    def has_references(self) -> bool:
        """Whether an argument or the called object itself was passed by reference."""
        return self.object_name is not None or bool(self.exported)

    @property
    def uses_peer_reference(self) -> bool:
        """Whether the call uses a reference that the server handed out."""
        has_peer_argument = any(number < 0 for number in self.exported or ())
        return self.object_name is not None or has_peer_argument


class OutgoingSession(Generic[WaiterT]):
    """The client's half of a session: calls without a reply, in the order of their numbers."""

    def __init__(self, session_id: bytes) -> None:
        self.session_id = session_id
        self.next_number = 1
        self.acked_below = 1
        """The lowest number without a reply. Calls with lower numbers are never resent."""
        self.pending: dict[int, PendingCall[WaiterT]] = {}
        # A heap of the numbers of refused calls, for which a server stores no reply.
        self._refused: list[int] = []

    @property
    def has_sent_calls(self) -> bool:
        """Whether a server may be executing one of the calls."""
        return any(call.sent_count for call in self.pending.values())

    def count_unacknowledged(self) -> int:
        """Return the number of calls from `acked_below` on for which a server may store a reply."""
        while self._refused and self._refused[0] < self.acked_below:
            heapq.heappop(self._refused)
        return self.next_number - self.acked_below - len(self._refused)

    def note_refused(self, number: int) -> None:
        """Record that a call has ended with a refusal."""
        heapq.heappush(self._refused, number)
        self.count_unacknowledged()  # This removes the old numbers.

    def skip_to(self, number: int) -> None:
        """Continue with this number, because the calls below it were made elsewhere."""
        assert not self.pending
        self.next_number = number
        self.acked_below = number

    def take_over(self, call: PendingCall[WaiterT]) -> None:
        """Move a call from a different session into this one, and give it the next number."""
        call.number = self.next_number
        call.begun_at = -math.inf
        call.has_moved = call.sent_count > 0
        self.next_number += 1
        self.pending[call.number] = call

    def settle(self, number: int) -> PendingCall[WaiterT] | None:
        """Remove and return the answered call; None if the call is no longer pending."""
        call = self.pending.pop(number, None)
        if number == self.acked_below:
            # Calls are inserted in ascending order, so the first key is the lowest call number.
            self.acked_below = next(iter(self.pending), self.next_number)
        return call
