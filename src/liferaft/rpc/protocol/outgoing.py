"""The calls that one end makes, without I/O and without a clock.

`OutgoingCalls` is the calling side of the protocol. It performs the handshake, tracks unanswered
calls, and detects a dead server. `driver.CallDriver` reports events to it (`connection_opened`,
`receive`, `time_passed`, `connection_lost`) and then sends the frames in `outgoing`, delivers the
`answers`, and closes the connection if `disconnect` is set. Times are passed in as `now`, in
seconds.

Delivery is at most once. Calls are numbered within a session (`OutgoingSession`). A call without a
reply is sent again at growing intervals, and the server recognizes the repetition by its number.

When the server reports that a query waits for a change, the client moves that query from the
session to `WaitingCalls`.

Invariants:

- A call is sent only while the connection is bound to an object.
- The number of a call changes only if the call was not sent yet, was not executed, or is
  idempotent.
- `acked_below` and `next_number` only grow.
"""

import enum
import heapq
import math
from collections.abc import Callable
from typing import Final, Generic, TypeVar

import msgspec

from liferaft.errors import (
    ConnectionLost,
    DeadlineExceeded,
    InterfaceMismatch,
    LiferaftError,
    NoLeader,
    NoSuchObject,
    OutcomeUnknown,
    ProtocolError,
    Refused,
    SessionExpired,
    Unauthenticated,
    Unreachable,
)
from liferaft.rpc.protocol.retransmission import (
    BACKOFF_MAX,
    RESENT_CALLS_MAX,
    SLOW_FRAME_BYTES,
    WORKING_INTERVAL,
    RoundTripTime,
    travel_time,
)
from liferaft.rpc.protocol.stream_delivery import CallStreams
from liferaft.rpc.schema.interface import MethodSignature
from liferaft.rpc.wire import frames as wire
from liferaft.rpc.wire.buffers import (
    CallFrame,
    encode_without_copy,
    mark_large_buffers,
    mark_large_bytes,
    may_have_large,
    outline_of,
    with_outline,
)
from liferaft.rpc.wire.call_limits import check_call, too_large
from liferaft.rpc.wire.codec import decode_frame, encode, error_by_name
from liferaft.rpc.wire.nesting import UNCHECKED_BYTES_MAX
from liferaft.transport.base import BYTES_PER_SECOND_MIN, FRAME_BYTES_MAX

CERTAIN_WITHIN: Final = 50.0
"""Maximum age, in seconds, of a call that is safe to resend after its session has expired.

If the server had executed so recent a call, it would still have the session. The value is below
`SESSION_KEPT_MIN`, because clock speeds differ by up to 8 % while they are corrected."""

GONE_AFTER: Final = 10.0
"""Seconds of silence after which a stopping server is considered gone. By then the server no
longer waits for clients that lost their connection. See
`liferaft.rpc.server.server.RETURN_WITHIN`."""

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
    # counts. The call is then resent with `time_left=0`, so the server does not start them.
    is_given_up: bool = False
    # When the call was first sent over the current connection.
    begun_at: float = -math.inf
    # Whether the server has confirmed with a `Working` frame that it received the call.
    has_arrived: bool = False
    sent_at: float = 0.0
    interval: float = 0.0
    resend_at: float = 0.0
    made_at: float = 0.0
    # The flow control state of the call's streams, if it has any.
    streams: "CallStreams | None" = None
    # The driver sets this function, and calls it when a stream of the call has received a frame.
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
    # Whether the server has refused a copy of the call.
    was_refused: bool = False

    def end(self, received_at: float) -> float:
        """Return when the call times out, assuming that nothing arrives after `received_at`."""
        end = math.inf if self.deadline is None else self.deadline
        if self.silence_max is not None:
            end = min(end, max(self.made_at, received_at) + self.silence_max)
        return end

    def due(self, received_at: float, *, is_sending: bool) -> float | None:
        """Return when the call must be sent again or given up, whichever is first."""
        if self.streams is not None:
            return self._due_with(self.streams, received_at, is_sending=is_sending)
        if not is_sending:
            return self.deadline
        if self.deadline is None or self.resend_at < self.deadline:
            return self.resend_at
        return self.deadline

    def _due_with(
        self, streams: "CallStreams", received_at: float, *, is_sending: bool
    ) -> float | None:
        due = self.end(received_at)
        if is_sending:
            of_streams = streams.due()
            due = min(due, self.resend_at, math.inf if of_streams is None else of_streams)
        return None if due == math.inf else due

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
        self.pending: dict[int, PendingCall[WaiterT]] = {}
        # A heap of the numbers of refused calls, for which a server stores no reply.
        self._refused: list[int] = []

    @property
    def acked_below(self) -> int:
        """The lowest number without a reply. Calls with lower numbers are never resent."""
        # Calls are inserted in ascending order, so the first key is the lowest call number.
        for number in self.pending:
            return number
        return self.next_number

    def count_unacknowledged(self) -> int:
        """Return the number of calls from `acked_below` on for which a server may store a reply."""
        first = next(iter(self.pending), self.next_number)
        while self._refused and self._refused[0] < first:
            heapq.heappop(self._refused)
        return self.next_number - first - len(self._refused)

    def note_refused(self, number: int) -> None:
        """Record that a call has ended with a refusal."""
        heapq.heappush(self._refused, number)
        self.count_unacknowledged()  # This removes the old numbers.

    def add(
        self, method: MethodSignature, frame: CallFrame, deadline: float | None, waiter: WaiterT
    ) -> PendingCall[WaiterT]:
        """Store a call under the next number until it is answered."""
        number = self.next_number
        self.next_number = number + 1
        call = PendingCall(number, method, frame, deadline, waiter)
        self.pending[number] = call
        return call

    def take_over(self, call: PendingCall[WaiterT]) -> None:
        """Move a call from a different session into this one, and give it the next number."""
        call.number, call.begun_at = self.next_number, -math.inf
        self.next_number += 1
        self.pending[call.number] = call

    def settle(self, number: int) -> PendingCall[WaiterT] | None:
        """Remove and return the answered call; None if the call is no longer pending."""
        return self.pending.pop(number, None)


LIST_INTERVAL: Final = 1.0
"""Seconds between two pings that list the waiting queries of a connection."""


class WaitingCalls(Generic[WaiterT]):
    """The queries that wait on the current server, by their numbers.

    Waiting queries are kept out of `OutgoingSession.pending`. A query in `pending` would keep
    `acked_below` from advancing, so the server would accumulate stored replies and eventually
    refuse commands. Instead of resending each waiting query, the client lists them all in one ping.
    The server answers with the numbers of the queries that it does not have. A query that must be
    sent again returns to the session with a new number.
    """

    def __init__(self) -> None:
        self.calls: Final[dict[int, PendingCall[WaiterT]]] = {}
        # The time of the last ping that listed the waiting queries. Before that ping, the time at
        # which the first query began to wait.
        self.listed_at = 0.0
        # A heap of (deadline, number). It may contain queries that no longer wait.
        self._deadlines: list[tuple[float, int]] = []

    def add(self, call: PendingCall[WaiterT], now: float) -> None:
        """Track a waiting query that was removed from `OutgoingSession.pending`."""
        if not self.calls:
            self.listed_at = now
        call.has_waited = True
        self.calls[call.number] = call
        if call.deadline is not None:
            heapq.heappush(self._deadlines, (call.deadline, call.number))
        if len(self._deadlines) > 2 * len(self.calls):
            self._deadlines = sorted(each for each in self._deadlines if each[1] in self.calls)

    def take_all(self) -> list[PendingCall[WaiterT]]:
        """Remove and return all queries."""
        calls = list(self.calls.values())
        self.calls.clear()
        self._deadlines.clear()
        return calls

    def due(self) -> float:
        """Return the time of the next ping or the next deadline, whichever is first."""
        deadline = self._deadlines[0][0] if self._deadlines else math.inf
        return min(deadline, self.listed_at + LIST_INTERVAL)

    def overdue(self, now: float) -> list[PendingCall[WaiterT]]:
        """Return the queries whose deadline has passed since the last call of this method."""
        numbers = []
        while self._deadlines and self._deadlines[0][0] <= now:
            numbers.append(heapq.heappop(self._deadlines)[1])
        return [self.calls[number] for number in numbers if number in self.calls]


LARGE_REPLY_GAP_MAX: Final = 1.0
"""No call is resent for this many seconds after a part of a large reply has arrived."""


class Timing(msgspec.Struct, frozen=True):
    """Seconds of silence after which the client pings a server or considers it gone.

    Idle connections are pinged rarely. While a call is unanswered, a dead server must be detected
    quickly. With 30 % loss in both directions, half of the pings are answered, and the chance that
    six pings in a row go unanswered is about 1 in 60.
    """

    ping_busy: float = 0.5
    silence_busy_max: float = 3.0
    ping_idle: float = 5.0
    silence_idle_max: float = 15.0


class Liveness:
    """Tracks how long a server has left calls or pings unanswered. Times are the event loop's."""

    def __init__(self, timing: Timing) -> None:
        # Three times: when the current connection was opened (`begun_at`), when it last received
        # data (`received_at`), and when any connection last received data (`any_received_at`).
        self.begun_at = self.received_at = self.any_received_at = 0.0
        self._timing = timing
        self._pinged_at = 0.0
        # When the first call or ping after an idle period was sent.
        self._asked_at = 0.0
        # When a part of a large frame last arrived.
        self._bytes_at = -math.inf
        # Whether the transport has paused sending because its write buffer is full.
        self._is_sending_paused = False

    def begin(self, now: float) -> None:
        """Reset the ping and silence timers for a new connection."""
        self.begun_at = self.received_at = self._pinged_at = now
        self._is_sending_paused = False

    def frame_received(self, now: float) -> None:
        """Record that a frame was received."""
        self.received_at = self.any_received_at = now

    def bytes_received(self, now: float) -> None:
        """Record that a part of a large frame was received."""
        self.received_at = self.any_received_at = self._bytes_at = now

    def set_sending_paused(self, now: float, *, is_paused: bool) -> None:
        """Record whether the transport's write buffer is full, and restart the silence timer."""
        self._is_sending_paused = is_paused
        self._asked_at = self._pinged_at = now

    def is_congested(self, now: float) -> bool:
        """Whether to delay resends: the write buffer is full, or a large reply is arriving."""
        return self._is_sending_paused or now - self._bytes_at < LARGE_REPLY_GAP_MAX

    def ask(self, now: float) -> None:
        """Start the silence timer for a request, unless an earlier request has started it."""
        if self._asked_at <= self.received_at:
            self._asked_at = now

    def ping(self, now: float, *, is_busy: bool) -> None:
        """Record that a ping was sent."""
        self._pinged_at = now
        if not is_busy:
            self.ask(now)

    def deadlines(self, *, is_busy: bool, arrives_at: float) -> tuple[float, float]:
        """Return when to send the next ping, and when to consider the server gone.

        `arrives_at` is the time by which large calls must have reached the server. No reply is
        expected before that time.
        """
        if self._is_sending_paused:
            return math.inf, math.inf
        timing, since = self._timing, max(self.received_at, self._pinged_at)
        if is_busy:
            # Do not count silence from before the request was sent: an idle server has no reason to
            # send anything.
            silent_since = max(self.received_at, self._asked_at, arrives_at)
            return since + timing.ping_busy, silent_since + timing.silence_busy_max
        # If the last ping is unanswered, it may have been lost, so ping again at the shorter
        # interval.
        pause = timing.ping_busy if self._pinged_at > self.received_at else timing.ping_idle
        return since + pause, self.received_at + timing.silence_idle_max


class State(enum.Enum):
    """The state of a connection."""

    DOWN = enum.auto()
    GREETING = enum.auto()
    BINDING = enum.auto()
    BOUND = enum.auto()
    LEAVING = enum.auto()
    """The server is about to stop. It answers its running calls; new calls go elsewhere."""

    @property
    def is_bound(self) -> bool:
        """Whether the handshake is complete, even if the server is about to stop."""
        return self is _BOUND or self is _LEAVING


class Disconnect(msgspec.Struct, frozen=True):
    """Tells the driver to close the connection and to connect again.

    `address` is the address to use, None for the next known one. `reason` is the error for calls
    that were never sent, if their deadline passes first. `is_permanent` means that reconnecting
    would fail in the same way, so unsent calls fail at once. `is_graceful` means that the driver
    must flush a queued `Goodbye` before it closes the socket.
    """

    reason: LiferaftError
    address: str | None = None
    is_permanent: bool = False
    is_graceful: bool = False


class Reassignable(OutcomeUnknown):
    """The server may have executed the call, and another server may execute it again. Internal."""


def is_refusal(frame: wire.Failure) -> bool:
    """Return whether the frame refuses a call for a temporary reason, such as overload."""
    return frame.kind == "liferaft" and frame.type_name in {"Overloaded", "NoLeader", "Refused"}


def unsent_error(failure: LiferaftError) -> LiferaftError:
    """Return the error for a call that was never sent. It implies that nothing was executed."""
    if type(failure) is ConnectionLost:
        failure = Unreachable(str(failure))
    return copy_error(failure)


def copy_error(error: LiferaftError) -> LiferaftError:
    """Return a copy of the error, because raising one instance twice mixes both tracebacks."""
    copied = type(error)(str(error))
    copied.__dict__.update(error.__dict__)
    copied.is_call_error = True
    return copied


# These aliases exist for speed: every call checks the state, and looking up an enum member is slow
# in Python 3.11.
_DOWN: Final = State.DOWN
_BOUND: Final = State.BOUND
_LEAVING: Final = State.LEAVING

Outcome = wire.Reply | wire.Failure | LiferaftError


SUSPENDED_MIN: Final = 1.0
"""The shortest suspension of the machine that is detected, in seconds.

A suspension is detected by comparing two clocks. They are not read at the same instant, so a small
difference between them may be noise.
"""


class OutgoingCalls(Generic[WaiterT]):
    """Tracks the unanswered calls to one remote object and to the references that it returns."""

    def __init__(
        self,
        *,
        object_name: str,
        signatures: dict[str, str],
        new_session_id: Callable[[], bytes],
        interface_name: str = "",
        token: str = "",
        is_balanced: bool = False,
        timing: Timing | None = None,
        frame_bytes_max: int = FRAME_BYTES_MAX,
        metadata: dict[str, str] | None = None,
        calls_back: bool = False,
        suspended: Callable[[], float] = lambda: 0.0,
    ) -> None:
        """Create the state without a connection.

        With `is_balanced`, calls that another server may execute fail as soon as the current server
        is gone, so that the balancer can resend them. With `calls_back` the calls go from a server
        to objects of its client. `suspended` returns for how many seconds this machine was
        suspended so far, because `now` may not advance meanwhile.
        """
        self.state = State.DOWN
        self.object_name = object_name
        self.failure: LiferaftError = Unreachable("no connection was made yet")
        self.is_failure_permanent = False
        self.outgoing: list[CallFrame] = []
        self.answers: list[tuple[PendingCall[WaiterT], Outcome]] = []
        # Calls whose streams received something. The driver empties the list.
        self.progressed: list[PendingCall[WaiterT]] = []
        self.session: OutgoingSession[WaiterT] = OutgoingSession(new_session_id())
        self.waiting: Final[WaitingCalls[WaiterT]] = WaitingCalls()
        self.round_trip = RoundTripTime()
        self._liveness: Final = Liveness(timing or Timing())
        self.due: float | None = None
        """When `time_passed` must be called next; the time may be earlier than needed."""
        self.frame_bytes_max = frame_bytes_max
        self._metadata = metadata  # sent with every call
        self._stream_sign = -1 if calls_back else 1
        self._suspended = suspended
        # The value of `suspended()` when the number of pending calls last rose from 0 to 1. A
        # larger value later shows that the machine was suspended since then.
        self._suspended_before = 0.0
        self.disconnect: Disconnect | None = None
        # How many times the server has forgotten all references.
        self.epoch = 0
        # Set whenever `epoch` increases. The driver resets the flag.
        self.has_lost_references = False
        self.is_durable = False
        # Unlike `is_durable`, this is also true before the first handshake.
        self.may_be_durable = not calls_back
        # The driver sets this flag when new calls go to a different connection. After a reconnect,
        # the state is then LEAVING instead of BOUND.
        self.is_draining = False
        self._asked = object_name
        self._signatures = signatures
        self._new_session_id = new_session_id
        self._bound_incarnation: bytes | None = None
        # Whether a server may already have opened the session.
        self._has_greeted = False
        self._incarnation = b""
        self._handshake_at = 0.0
        self._handshake_interval = 0.0
        self._is_balanced = is_balanced
        self._token = token
        self._interface_name = interface_name
        # Set when the handshake has completed or the connection must be closed. The driver resets
        # the flag.
        self.has_state_changed = False

    @property
    def received_at(self) -> float:
        """When anything was last received from the server, over any connection."""
        return self._liveness.any_received_at

    # Calls.

    def call(
        self,
        method: MethodSignature,
        arguments: "msgspec.Raw | tuple[object, ...]",
        *,
        now: float,
        deadline: float | None,
        waiter: WaiterT,
        streams: CallStreams | None = None,
        silence_max: float | None = None,
        metadata: dict[str, str] | None = None,
        object_name: str | None = None,
        exported: list[int] | None = None,
    ) -> PendingCall[WaiterT]:
        """Add a call, and send it if the connection is bound. Encoding errors propagate.

        If `arguments` is a tuple, it is encoded here together with the frame. Large buffers in it
        are not copied and must not change before the reply. A call with `streams` is given up when
        nothing was received from the server for `silence_max` seconds.
        """
        if self.is_failure_permanent:
            raise copy_error(self.failure)
        if self._metadata is not None:
            metadata = {**metadata, **self._metadata} if metadata else self._metadata
        session = self.session
        arguments = method.arguments.pack(arguments)
        is_large = method.has_buffers and type(arguments) is tuple and may_have_large(arguments)
        message = wire.Call(
            session.next_number,
            session.acked_below,
            self.object_name if object_name is None else object_name,
            method.name,
            None if deadline is None else deadline - now,
            mark_large_buffers(arguments) if is_large else arguments,  # type: ignore[arg-type] # a tuple is encoded as Raw would be
            metadata,
        )
        frame = encode_without_copy(message) if is_large else encode(message)
        size_bytes = len(frame)
        if size_bytes > UNCHECKED_BYTES_MAX or size_bytes > self.frame_bytes_max:
            check_call(method.name, frame, self.frame_bytes_max)
        is_first = not session.pending
        call = session.add(method, frame, deadline, waiter)
        call.exported, call.object_name, call.made_at = exported, object_name, now
        if is_first:
            self._suspended_before = self._suspended()
        due = deadline
        if self.state is _BOUND or (self.state is _LEAVING and object_name is not None):
            self.outgoing.append(frame)
            call.sent_count = 1
            call.sent_at = call.begun_at = now
            call.interval = self.round_trip.interval
            call.resend_at = now + call.interval
            if size_bytes > SLOW_FRAME_BYTES:
                call.resend_at += travel_time(frame)
            if is_first:
                self._liveness.ask(now)
            if due is None or call.resend_at < due:
                due = call.resend_at
        if streams is not None:
            call.streams, call.silence_max = streams, silence_max
            due = call.due(self._liveness.received_at, is_sending=call.sent_count > 0)
        if due is not None and (self.due is None or due < self.due):
            self.due = due
        return call

    def notify(
        self,
        method: MethodSignature,
        arguments: "msgspec.Raw | tuple[object, ...]",
        metadata: dict[str, str] | None = None,
        *,
        object_name: str | None = None,
    ) -> None:
        """Send a one-way call. Without a connection it is lost."""
        name = self.object_name if object_name is None else object_name
        arguments = method.arguments.pack(arguments)
        aside = mark_large_bytes(arguments) if method.has_buffers else arguments
        message = wire.Notify(name, method.name, aside, metadata)  # type: ignore[arg-type] # as in call
        frame = encode(message) if aside is arguments else encode_without_copy(message)
        check_call(method.name, frame, self.frame_bytes_max)
        if self.state.is_bound:
            self.outgoing.append(frame)

    def send_streams(self, call: PendingCall[WaiterT], now: float) -> None:
        """Send the chunks and credit that the streams of a call have ready."""
        if self.state.is_bound and call.sent_count and call.streams is not None:
            self.outgoing += call.streams.frames(self._stream_sign * call.number, now)
            due = call.streams.due()
            if due is not None and (self.due is None or due < self.due):
                self.due = due

    def cancel(self, call: PendingCall[WaiterT]) -> None:
        """Give up on a call and tell the server."""
        if call.exported is not None and call.sent_count:
            # The reply is still needed: it shows whether the references in the arguments arrived,
            # and it may contain further references, which must be released.
            call.deadline, call.is_given_up = None, True
            self._send_if_bound(wire.Cancel(call.number))
        elif self.session.pending.get(call.number) is call:
            self.session.settle(call.number)
            if not call.sent_count:
                return
            self._send_if_bound(wire.Cancel(call.number))
            self._leave_when_done()
        elif self.waiting.calls.get(call.number) is call:
            del self.waiting.calls[call.number]
            self._send_if_bound(wire.Cancel(call.number))

    def take_over(self, call: PendingCall[WaiterT], now: float) -> None:
        """Resend an idempotent call that was left unanswered in a different session."""
        self.session.take_over(call)
        if self.state is State.BOUND:
            self._send_call(call, self.round_trip.interval, now)
        self.due = self._next_due()

    def answer(self, call: PendingCall[WaiterT], outcome: Outcome) -> None:
        """End a call with an outcome, which may be a local error instead of a reply."""
        self.session.settle(call.number)
        self.answers.append((call, outcome))

    def fail_all(self, error: LiferaftError) -> None:
        """Answer every call with `error`, because the connection is being closed."""
        self._stop_waiting()
        for call in list(self.session.pending.values()):
            self.answer(call, error)

    # Waiting queries.

    @property
    def is_waiting_unconfirmed(self) -> bool:
        """Whether the server has sent nothing since a ping listed the waiting queries."""
        return bool(self.waiting.calls) and self.received_at < self.waiting.listed_at

    def _start_waiting(self, number: int, now: float) -> None:
        call = self.session.settle(number)
        if call is not None:
            self.waiting.add(call, now)
            due = self.waiting.due()
            if self.due is None or due < self.due:
                self.due = due
        elif number not in self.waiting.calls:
            # The client has already given up this query, so cancel it again. The server ignores a
            # `Cancel` that arrives before the query begins to wait.
            self._send_if_bound(wire.Cancel(number))

    def _stop_waiting(self) -> None:
        """Make all waiting queries pending again, so that the next connection resends them."""
        for call in self.waiting.take_all():
            self.session.take_over(call)

    def _check_waiting(self, now: float) -> None:
        """Fail the expired waiting queries, and periodically list the others in a ping."""
        for call in self.waiting.overdue(now):
            self._time_out(call)
        if self.waiting.listed_at + LIST_INTERVAL <= now:
            self.waiting.listed_at = now
            if not self._liveness.is_congested(now):
                self._ping(now)

    # Timers.

    def _next_due(self) -> float | None:
        received_at = self._liveness.received_at
        deadlines: list[float] = []
        for call in self.session.pending.values():
            due = call.due(received_at, is_sending=self._is_sending(call))
            if due is not None:
                deadlines.append(due)
        if self.waiting.calls:
            deadlines.append(self.waiting.due())
        if self.state is not State.DOWN:
            deadlines += self._liveness_deadlines()
            if not self.state.is_bound:
                deadlines.append(self._handshake_at)
        return min(deadlines) if deadlines else None

    def _liveness_deadlines(self) -> tuple[float, float]:
        pending = self.session.pending.values()
        is_busy = bool(pending) or not self.state.is_bound or self.is_waiting_unconfirmed
        arrives_at = max([call.arrives_at for call in pending]) if pending else 0.0
        return self._liveness.deadlines(is_busy=is_busy, arrives_at=arrives_at)

    def _time_out(self, call: PendingCall[WaiterT]) -> None:
        self.cancel(call)
        if call.streams is not None and call.sent_count and not self.state.is_bound:
            error: LiferaftError = ConnectionLost(f"{call.method.name}: {self.failure}")
        elif call.sent_count:
            text = f"{call.method.name}: no answer within the deadline; it may have been executed"
            if call.has_waited:
                text = (
                    f"{call.method.name}: the query waited, but had no answer within the deadline;"
                    " use liferaft.deadline to wait longer"
                )
            error = DeadlineExceeded(
                text if self.state.is_bound else f"{text}. Cause: {self.failure}"
            )
        else:
            error = unsent_error(self.failure)
        self.answers.append((call, error))

    def _repeat(self, call: PendingCall[WaiterT], now: float) -> None:
        if call.resend_at <= now:
            if self._liveness.is_congested(now):
                call.resend_at = now + call.interval
            else:
                self._send_call(call, min(2 * call.interval, BACKOFF_MAX), now)
        if call.streams is not None:
            self.send_streams(call, now)

    # Sending.

    def _is_sending(self, call: PendingCall[WaiterT]) -> bool:
        """Return whether the call should be sent, or resent, to the current server."""
        if self.state is State.LEAVING:
            return call.sent_count > 0
        return self.state is State.BOUND

    def _send_if_bound(self, frame: wire.Frame) -> None:
        if self.state.is_bound:
            self.outgoing.append(encode(frame))

    def _send_call(self, call: PendingCall[WaiterT], interval: float, now: float) -> None:
        """Send a call again, or for the first time after it waited for a connection."""
        left = None if call.deadline is None else call.deadline - now
        earlier = decode_frame(outline_of(call.frame))
        assert isinstance(earlier, wire.Call)
        outline = encode(
            msgspec.structs.replace(
                earlier,
                number=call.number,
                acked_below=self.session.acked_below,
                object=earlier.object if "#" in earlier.object else self.object_name,
                time_left=0.0 if call.is_given_up else left,
            )
        )
        call.frame = with_outline(call.frame, outline)
        if len(call.frame) > self.frame_bytes_max and not call.sent_count:
            # The call passed the first size check, but the server has since announced a lower frame
            # limit.
            self.answer(call, too_large(call.method.name, call.frame, self.frame_bytes_max))
            return
        self.outgoing.append(call.frame)
        if call.begun_at < self._liveness.begun_at:
            call.begun_at, call.has_arrived = now, False
        call.sent_count += 1
        call.sent_at = now
        call.interval = interval
        call.resend_at = now + interval + travel_time(call.frame)

    # Replies.

    def _answered(self, frame: wire.Reply | wire.Failure, now: float) -> None:
        call = self.session.pending.get(frame.number)
        if call is None:
            if frame.number in self.waiting.calls:
                self.answers.append((self.waiting.calls.pop(frame.number), frame))
            return
        if type(frame) is wire.Failure and is_refusal(frame):
            if call.sent_count > 1:
                # The server refused this copy of the call, but may still execute an earlier copy.
                # Reporting "not executed" could be wrong, so resend the call instead.
                call.was_refused = True
                call.interval = min(2 * call.interval, BACKOFF_MAX)
                call.resend_at = now + call.interval
                return
            if self.is_durable:
                self.session.note_refused(frame.number)
        del self.session.pending[frame.number]
        # One sample of the round-trip time per socket read is enough. The first reply is usually
        # that of the oldest call.
        if call.sent_count == 1 and not self.answers:
            self.round_trip.measured(now - call.sent_at)
        self.answers.append((call, frame))
        if self.state is _LEAVING:
            self._leave_when_done()

    def _working(self, frame: wire.Working, now: float) -> None:
        if frame.is_waiting and self.is_durable:
            self._start_waiting(frame.number, now)
            return
        call = self.session.pending.get(frame.number)
        if call is not None:
            call.has_arrived = True
            if call.interval < WORKING_INTERVAL:
                # The call was resent while the server was still executing it, so lengthen the
                # resend interval. A resent call gives no round-trip sample, so an interval that is
                # too short for every call would otherwise never grow.
                self.round_trip.was_too_short()
            call.interval = WORKING_INTERVAL
            call.resend_at = now + WORKING_INTERVAL

    def _streamed(self, frame: wire.Chunk | wire.Credit, now: float) -> None:
        number = self._stream_sign * frame.number
        call = self.session.pending.get(number)
        if call is None or call.streams is None:
            if isinstance(frame, wire.Chunk):
                self._send_if_bound(wire.Cancel(number))
            return
        call.streams.take(frame)
        call.interval = WORKING_INTERVAL
        call.resend_at = now + WORKING_INTERVAL
        self.progressed.append(call)
        self.send_streams(call, now)

    # Events that the driver reports.

    def connection_opened(self, now: float) -> None:
        """Start the handshake over a new connection."""
        assert self.state is State.DOWN
        if self._has_greeted and self._bound_incarnation is None:
            # Use a new session id if the previous handshake did not finish. The `Bind` of that
            # handshake could wait in the socket of a paused server, and reopen the session after it
            # has expired. The server would then execute late copies of calls that
            # `_session_expired` has already resent in a new session.
            self.session.session_id = self._new_session_id()
        self._has_greeted = True
        self.state = State.GREETING
        self.disconnect = None
        self._liveness.begin(now)
        self._handshake_interval = self.round_trip.interval
        self._send_handshake(now)

    def attached(self, now: float) -> None:
        """Resend the pending calls over a new connection that needs no handshake (callbacks)."""
        self.state = State.BOUND
        self._liveness.begin(now)
        for call in list(self.session.pending.values()):
            self._send_call(call, self.round_trip.interval, now)
        self.due = self._next_due()

    def connection_lost(self, reason: LiferaftError) -> None:
        """Record why the connection ended. Pending calls wait for the next connection."""
        self.state = State.DOWN
        self.outgoing.clear()
        if not self.is_failure_permanent:
            self.failure = reason
        self._stop_waiting()
        self._fail_reassignable()

    def _fail_reassignable(self) -> None:
        """With `is_balanced`, fail the calls that the balancer may send to another server."""
        if self._is_balanced:
            for call in list(self.session.pending.values()):
                text = f"{call.method.name}: {self.failure}"
                if not call.sent_count:
                    self.answer(call, Unreachable(text))
                elif call.may_run_twice and self.state is State.DOWN:
                    self.answer(call, Reassignable(text))

    def frames_received(self, now: float) -> None:
        """Record that frames of any kind arrived, so the server is alive."""
        self._liveness.frame_received(now)

    def receive(self, frame: wire.Frame, now: float) -> None:
        """Process an answer or a frame of the handshake; see `core.RpcProtocol`."""
        # Ignore frames in state DOWN. After a session has expired, the remaining frames of the same
        # socket read belong to the old session, and their call numbers could match calls of the new
        # session.
        if self.state is not _DOWN:
            _HANDLERS[type(frame)](self, frame, now)

    def bytes_received(self, now: float) -> None:
        """Record that a part of a large frame arrived, so the server is alive."""
        self._liveness.bytes_received(now)

    def set_sending_paused(self, now: float, *, is_paused: bool) -> None:
        """Record whether the transport's write buffer is full.

        While the write buffer is full, no pings are sent, and the transport is responsible for
        detecting a dead server.
        """
        self._liveness.set_sending_paused(now, is_paused=is_paused)
        self.due = self._next_due()

    def time_passed(self, now: float) -> None:
        """Handle deadlines, repeat calls, send pings, and leave a silent server."""
        if self.waiting.calls:
            self._check_waiting(now)
        unconfirmed, later = 0, now + self.round_trip.interval
        for call in list(self.session.pending.values()):
            if call.end(self._liveness.received_at) <= now:
                self._time_out(call)
            elif self._is_sending(call):
                if call.interval < WORKING_INTERVAL and not call.was_refused:
                    unconfirmed += 1
                    if unconfirmed > RESENT_CALLS_MAX:
                        call.resend_at = max(call.resend_at, later)
                self._repeat(call, now)
        if self.state is State.DOWN:
            self.due = self._next_due()
            return
        if not self.state.is_bound and self._handshake_at <= now:
            self._send_handshake(now)
        ping_at, gone_at = self._liveness_deadlines()
        if gone_at <= now:
            self._disconnect(Unreachable("the server no longer answers"))
        elif ping_at <= now:
            self._ping(now)
        self.due = self._next_due()

    def start_new_session(self, why: str) -> None:
        """Start a new session while disconnected. Calls that were sent get `SessionExpired`."""
        assert self.state is State.DOWN
        self._begin_session(why, certain_after=math.inf)

    def give_up(self) -> list[PendingCall[WaiterT]]:
        """Fail the calls to a server that is gone, but return the calls that may run twice.

        Call this method only while disconnected.
        """
        left: list[PendingCall[WaiterT]] = []
        for call in list(self.session.pending.values()):
            name = call.method.name
            if call.may_run_twice:
                self.session.settle(call.number)
                left.append(call)
            elif call.sent_count:
                text = f"the server stopped; {name} may have been executed"
                self.answer(call, OutcomeUnknown(text))
            else:
                self.answer(call, Unreachable(f"{name}: {self.failure}"))
        return left

    def lose_references(self) -> None:
        """Record that the server has forgotten all references.

        Calls that were not sent yet continue if they refer only to objects of this side: see
        `ConnectionReferences.clear`.
        """
        self.epoch += 1
        self.has_lost_references = True
        for call in list(self.session.pending.values()):
            if not call.sent_count and call.uses_peer_reference:
                text = f"{call.method.name}: the server changed and has forgotten the references"
                self.answer(call, Unreachable(text))

    # Timers of the connection.

    def _ping(self, now: float) -> None:
        self._liveness.ping(now, is_busy=bool(self.session.pending))
        self._send_if_bound(self.ping_frame())

    def ping_frame(self) -> wire.Ping:
        """Return a ping, which acknowledges replies and lists the waiting queries."""
        # Truncate the list to `WAITING_MAX`. If replies were lost, the client may track more
        # waiting queries than the server accepts in a ping.
        return wire.Ping(self.session.acked_below, tuple(self.waiting.calls)[: wire.WAITING_MAX])

    def _send_handshake(self, now: float) -> None:
        if self.state is State.GREETING:
            name, version = wire.PROTOCOL_NAME, wire.PROTOCOL_VERSION
            frame: wire.Frame = wire.Hello(name, version, self.session.session_id, self._token)
        else:
            is_resumed = self._bound_incarnation is not None
            frame = wire.Bind(self._asked, self._signatures, is_resumed, self._interface_name)
        self.outgoing.append(encode(frame))
        self._handshake_at = now + self._handshake_interval
        self._handshake_interval = min(2 * self._handshake_interval, BACKOFF_MAX)
        self.due = self._next_due()

    # Handlers for the frames that the server sends.

    def _welcome(self, frame: wire.Welcome, now: float) -> None:
        if self.state is not State.GREETING:
            return
        if frame.version != wire.PROTOCOL_VERSION:
            self._disconnect(
                ProtocolError(f"the server speaks version {frame.version}"), is_permanent=True
            )
            return
        self._incarnation = frame.incarnation
        self.frame_bytes_max = min(self.frame_bytes_max, frame.frame_bytes_max)
        if self._bound_incarnation not in (None, frame.incarnation) and not self.is_durable:
            self._server_restarted()
        self.state = State.BINDING
        self._handshake_interval = self.round_trip.interval
        self._send_handshake(now)

    def _server_restarted(self) -> None:
        """Fail the sent calls that are unsafe to repeat: the restarted server has lost them."""
        self._bound_incarnation = None
        self.lose_references()
        for call in list(self.session.pending.values()):
            if call.sent_count and not call.may_run_twice:
                name = call.method.name
                self.answer(
                    call, OutcomeUnknown(f"the server restarted; {name} may have been executed")
                )

    def _bound(self, frame: wire.Bound, now: float) -> None:
        if self.state is not State.BINDING or frame.asked != self._asked:
            return
        self.state = State.LEAVING if self.is_draining else State.BOUND
        self.object_name = frame.object
        self.has_state_changed = True
        self.is_failure_permanent = False
        self.failure = Unreachable("the connection was lost")
        self.is_durable = self.may_be_durable = frame.is_durable
        self._bound_incarnation = self._incarnation
        for call in list(self.session.pending.values()):
            self._send_call(call, self.round_trip.interval, now)
        self._leave_when_done()
        self.due = self._next_due()

    def _unbound(self, frame: wire.Unbound, now: float) -> None:
        if self.state is not State.BINDING or frame.asked != self._asked:
            return
        if frame.code == wire.EXPIRED:
            self._session_expired(frame.message, now)
        elif frame.code == "mismatch":
            self._disconnect(InterfaceMismatch(frame.message), is_permanent=True)
        elif frame.code == "missing":
            self._disconnect(NoSuchObject(frame.message), is_permanent=True)
        else:
            error = error_by_name(frame.code, frame.message)
            is_permanent = isinstance(error, Unauthenticated)
            refusal = error if isinstance(error, Refused) else Refused(frame.message)
            self._disconnect(refusal, is_permanent=is_permanent)

    def _failed(self, frame: wire.Failure, now: float) -> None:
        if frame.kind != wire.EXPIRED:
            self._answered(frame, now)
        elif frame.number in self.session.pending:
            self._session_expired(frame.message, now)

    def _session_expired(self, message: str, now: float) -> None:
        """Reconnect with a new session, because the current session has expired.

        A call that was made within the last `CERTAIN_WITHIN` seconds was not executed, and is sent
        again in the new session. Resending would be unsafe if the server could execute one copy of
        the call, remove the session, and answer a second copy with "expired". That sequence cannot
        happen within `CERTAIN_WITHIN` seconds, because a server keeps a session for
        `SESSION_KEPT_MIN` seconds after its last call. No copy is executed later either, because
        an expired session is never opened again (`connection_opened`).

        A sent call that is older than `CERTAIN_WITHIN` raises `SessionExpired`, because its outcome
        is unknown. If this machine was suspended meanwhile, the age of calls is unknown, so every
        sent call is treated as too old.
        """
        was_suspended = self._suspended() - self._suspended_before > SUSPENDED_MIN
        self._begin_session(
            message, certain_after=math.inf if was_suspended else now - CERTAIN_WITHIN
        )
        self.state = State.DOWN
        self.outgoing.clear()
        self._disconnect(Refused(f"the server no longer has the session: {message}"))

    def _begin_session(self, message: str, *, certain_after: float) -> None:
        """Start a new session, and move the calls that are safe to resend into it.

        Calls made after the time `certain_after` are known not to have been executed, even if they
        were sent. Streams and references belong to the old session, so calls that use them end with
        it.
        """
        self.lose_references()
        self._stop_waiting()
        expired = self.session
        self.session = OutgoingSession(self._new_session_id())
        self._bound_incarnation, self._has_greeted = None, False
        for call in expired.pending.values():
            is_plain = call.streams is None and not call.has_references
            if is_plain and call.made_at > certain_after:
                call.sent_count = 0
            if call.sent_count and not call.may_run_twice:
                self.answers.append((call, SessionExpired(message)))
            else:
                self.session.take_over(call)

    def _redirected(self, frame: wire.Redirect, _now: float) -> None:
        number = frame.number
        is_unanswered = number in self.session.pending or number in self.waiting.calls
        if not (is_unanswered if number else self.state is State.BINDING):
            return  # ignore a stale redirect: its request is no longer pending
        if frame.address is None:
            reason = f": {frame.reason}" if frame.reason else ""
            self._disconnect(NoLeader(f"the cluster has no leader{reason}"))
        else:
            self._disconnect(Unreachable(f"redirected to {frame.address}"), address=frame.address)

    def _goodbye(self, frame: wire.Goodbye, _now: float) -> None:
        kind: type[LiferaftError] = ConnectionLost if self.state.is_bound else Unreachable
        error = ProtocolError if frame.is_final else kind
        self._disconnect(error(f"the server ended the connection: {frame.reason}"))

    def _server_stopping(self, _frame: wire.Leaving, _now: float) -> None:
        if self.state is State.BOUND:
            self.state = State.LEAVING
            self._fail_reassignable()
            self._leave_when_done()

    def _leave_when_done(self) -> None:
        """Disconnect from a stopping server once it has answered all calls sent to it."""
        if self.state is State.LEAVING and not any(
            call.sent_count for call in self.session.pending.values()
        ):
            self._send_if_bound(wire.Goodbye("the server stops", is_final=True))
            self._disconnect(ConnectionLost("the server stops"), is_graceful=True)

    def _pong(self, frame: wire.Pong, now: float) -> None:
        """Resend the waiting queries that the server does not have: their answers were lost."""
        for number in frame.missing:
            call = self.waiting.calls.pop(number, None)
            if call is not None:
                self.session.take_over(call)
                self._send_call(call, self.round_trip.interval, now)
        if frame.missing:
            self.due = self._next_due()

    def _disconnect(
        self,
        reason: LiferaftError,
        *,
        address: str | None = None,
        is_permanent: bool = False,
        is_graceful: bool = False,
    ) -> None:
        self.failure = reason
        self.is_failure_permanent = is_permanent
        self.has_state_changed = True
        if is_permanent:
            for call in list(self.session.pending.values()):
                if not call.sent_count:
                    self.answer(call, copy_error(reason))
        if self.disconnect is None:
            self.disconnect = Disconnect(reason, address, is_permanent, is_graceful)


_HANDLERS: Final[dict[type, Callable[..., None]]] = {
    wire.Welcome: OutgoingCalls._welcome,  # noqa: SLF001 - the class's own table
    wire.Reply: OutgoingCalls._answered,  # noqa: SLF001
    wire.Bound: OutgoingCalls._bound,  # noqa: SLF001
    wire.Unbound: OutgoingCalls._unbound,  # noqa: SLF001
    wire.Failure: OutgoingCalls._failed,  # noqa: SLF001
    wire.Redirect: OutgoingCalls._redirected,  # noqa: SLF001
    wire.Working: OutgoingCalls._working,  # noqa: SLF001
    wire.Chunk: OutgoingCalls._streamed,  # noqa: SLF001
    wire.Credit: OutgoingCalls._streamed,  # noqa: SLF001
    wire.Pong: OutgoingCalls._pong,  # noqa: SLF001
    wire.Goodbye: OutgoingCalls._goodbye,  # noqa: SLF001
    wire.Leaving: OutgoingCalls._server_stopping,  # noqa: SLF001
}
