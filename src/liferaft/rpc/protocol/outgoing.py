"""The calls that one end makes, without I/O and without a clock.

`OutgoingCalls` is the calling side of the protocol. Its driver reports events to it (`call`,
`connection_opened`, `receive`, `time_passed`, `connection_lost`), and then carries out the result
of `take_effects`. Times are passed in as `now`, in seconds. The class combines four parts:
`session`, `handshake`, `liveness` and `waiting`.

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
import math
from collections.abc import Callable
from typing import Final, Generic

import msgspec

from liferaft.errors import (
    ClusterReplaced,
    ConnectionLost,
    DeadlineExceeded,
    InvalidArgument,
    LiferaftError,
    NoLeader,
    OutcomeUnknown,
    ProtocolError,
    Refused,
    SessionExpired,
    Unauthenticated,
    Unreachable,
)
from liferaft.rpc.protocol.effects import (
    Answered,
    Connected,
    Disconnect,
    Effect,
    MembersChanged,
    Outcome,
    Progressed,
    ReferencesLost,
    ServerLeaving,
)
from liferaft.rpc.protocol.handshake import Handshake, check_version, refusal_of
from liferaft.rpc.protocol.liveness import Liveness, Timing
from liferaft.rpc.protocol.retransmission import (
    BACKOFF_MAX,
    POLL_RESEND,
    RESENT_CALLS_MAX,
    WORKING_INTERVAL,
    RoundTripTime,
    travel_time,
)
from liferaft.rpc.protocol.session import OutgoingSession, PendingCall, WaiterT
from liferaft.rpc.protocol.stream_delivery import CallStreams
from liferaft.rpc.protocol.waiting import LIST_INTERVAL, WaitingCalls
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
from liferaft.rpc.wire.call_limits import check_call, check_nesting, too_large
from liferaft.rpc.wire.codec import decode_frame, encode
from liferaft.rpc.wire.nesting import UNCHECKED_BYTES_MAX
from liferaft.transport.base import FRAME_BYTES_CEILING, FRAME_BYTES_MAX
from liferaft.transport.frames import joined

CERTAIN_WITHIN: Final = 50.0
"""Maximum age, in seconds, of a call that is safe to resend after its session has expired.

If the server had executed so recent a call, it would still have the session. The value is below
`SESSION_KEPT_MIN`, because clock speeds differ by up to 8 % while they are corrected."""

GONE_AFTER: Final = 10.0
"""Seconds of silence after which a stopping server is considered gone. By then the server no
longer waits for clients that lost their connection. See
`liferaft.rpc.server.server.RETURN_WITHIN`."""


_CLUSTER_REPLACED: Final = (
    "the cluster was restored or replaced. This call may have been executed before that, earlier"
    " writes may be missing, and locks are lost: read the state again. The stub can still be used"
)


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


class Reassignable(OutcomeUnknown):
    """The server may have executed the call, and another server may execute it again. Internal."""


class _SessionGone(Refused):
    """The server is alive, but the client must reconnect to begin a new session."""


def is_refusal(frame: wire.Failure) -> bool:
    """Return whether the frame refuses a call for a temporary reason, such as overload."""
    return frame.kind == "liferaft" and frame.type_name in {"Overloaded", "NoLeader", "Refused"}


def unsent_error(failure: LiferaftError) -> LiferaftError:
    """Return the error for a call that was never sent. It implies that nothing was executed.

    A connection that ended, for whatever reason, gives `Unreachable`. So code that waits through
    outages needs no other case, and a call raises `ProtocolError` only for its own result.
    """
    if type(failure) in (ConnectionLost, ProtocolError, _SessionGone):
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

SUSPENDED_MIN: Final = 1.0
"""The shortest suspension of the machine that is detected, in seconds.

A suspension is detected by comparing two clocks. They are not read at the same instant, so a small
difference between them may be noise.
"""


class OutgoingCalls(Generic[WaiterT]):
    """Tracks the unanswered calls to one remote object and to the references that it returns."""

    def __init__(
        self,
        handshake: Handshake,
        *,
        new_session_id: Callable[[], bytes],
        is_balanced: bool = False,
        timing: Timing | None = None,
        metadata: dict[str, str] | None = None,
        calls_back: bool = False,
        suspended: Callable[[], float] = lambda: 0.0,
    ) -> None:
        """Create the state without a connection.

        With `is_balanced`, calls that another server may execute fail as soon as the current server
        is gone, so that `Router` can resend them. `metadata` is sent with every call. With
        `calls_back` the calls go from a server to objects of its client. `suspended` returns for
        how many seconds this machine was suspended so far, because `now` may not advance meanwhile.
        """
        self.state = State.DOWN
        self.handshake: Final = handshake
        self.session: OutgoingSession[WaiterT] = OutgoingSession(new_session_id())
        self.waiting: Final[WaitingCalls[WaiterT]] = WaitingCalls()
        self.round_trip: Final = RoundTripTime()
        self.metadata: Final = metadata
        self.failure: LiferaftError = Unreachable("no connection was made yet")
        """Why there is no connection."""
        self.is_failure_permanent = False
        self.due: float | None = None
        """When `time_passed` must be called next; the time may be earlier than needed."""
        self.frame_bytes_max = FRAME_BYTES_MAX
        """The size limit of a call. The server sets it."""
        self.epoch = 0
        """How many times the server has lost the references."""
        self._effects: list[Effect] = []
        self._liveness: Final = Liveness(timing or Timing())
        self._new_session_id = new_session_id
        self._is_balanced = is_balanced
        self._stream_sign = -1 if calls_back else 1
        self._suspended = suspended
        # The value of `suspended()` when the number of pending calls last rose from 0 to 1, or when
        # the socket was lent. A larger value later shows that the machine was suspended since then.
        self._suspended_before = 0.0
        # Whether a server may already have opened the session.
        self._has_greeted = False
        self._is_draining = False
        # Whether the cluster has another identity than before, and no call has raised that yet.
        self._is_cluster_replaced = False

    @property
    def received_at(self) -> float:
        """When anything was last received from the server, over any connection."""
        return self._liveness.any_received_at

    @property
    def must_stay(self) -> bool:
        """Whether a call was sent to a server that is not replicated: no other can answer it."""
        return not self.handshake.is_durable and self.session.has_sent_calls

    def take_effects(self) -> list[Effect]:
        """Return the effects of all events since the last call of this method."""
        effects, self._effects = self._effects, []
        return effects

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
        is_sent: bool = False,
    ) -> PendingCall[WaiterT]:
        """Add a call, and send it if the connection is bound. Encoding errors propagate.

        If `arguments` is a tuple, it is encoded here together with the frame. Large buffers in it
        are not copied and must not change before the reply. A call with `streams` is given up when
        nothing was received from the server for `silence_max` seconds. With `is_sent`, a thread has
        already sent the call: see `try_lend`.
        """
        if self.is_failure_permanent:
            raise unsent_error(self.failure)
        if self._is_cluster_replaced:
            self._is_cluster_replaced = False
            raise copy_error(ClusterReplaced(_CLUSTER_REPLACED))
        if self.metadata is not None:
            metadata = {**metadata, **self.metadata} if metadata else self.metadata
        session = self.session
        arguments = method.arguments.pack(arguments)
        is_large = method.has_buffers and type(arguments) is tuple and may_have_large(arguments)
        message = wire.Call(
            session.next_number,
            session.acked_below,
            self.handshake.object_name if object_name is None else object_name,
            method.name,
            None if deadline is None else deadline - now,
            mark_large_buffers(arguments) if is_large else arguments,  # type: ignore[arg-type] # a tuple is encoded as Raw would be
            metadata,
        )
        frame = encode_without_copy(message) if is_large else encode(message)
        size_bytes = len(frame)
        if size_bytes > UNCHECKED_BYTES_MAX:
            check_nesting(method.name, frame)
        is_first = not session.pending
        call = session.add(method, frame, deadline, waiter)
        call.exported, call.object_name, call.made_at = exported, object_name, now
        call.is_poll = metadata is not None and wire.POLL_KEY in metadata
        if is_first and not is_sent:
            self._suspended_before = self._suspended()
        due = deadline
        if self.state is _BOUND or (self.state is _LEAVING and object_name is not None):
            if self.handshake.adapters.calls or size_bytes > self.frame_bytes_max:
                self._send_call(call, self.round_trip.interval, now)
            else:
                # A shortcut for the common case, which does not encode the frame again.
                if not is_sent:
                    self._effects.append(frame)
                call.sent_count = 1
                call.sent_at = call.begun_at = now
                call.interval = POLL_RESEND if call.is_poll else self.round_trip.interval
                call.resend_at = now + call.interval + travel_time(frame)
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
        name = self.handshake.object_name if object_name is None else object_name
        arguments = method.arguments.pack(arguments)
        if (adapter := self.handshake.adapters.calls.get(method.key)) is not None:
            arguments = adapter.convert_arguments(msgspec.Raw(encode(arguments)))
        aside = mark_large_bytes(arguments) if method.has_buffers else arguments
        message = wire.Notify(name, method.name, aside, metadata)  # type: ignore[arg-type] # as in call
        frame = encode(message) if aside is arguments else encode_without_copy(message)
        check_call(method.name, frame, self.frame_bytes_max)
        if self.state.is_bound:
            self._effects.append(frame)

    def try_lend(self) -> bool:
        """Return whether threads may now make calls on their own, from `session.next_number` on.

        The driver must then call `end_loan` before it reports another event. After that, it may
        pass the last call of a thread to `call`, with `is_sent`.
        """
        is_idle = self.state is _BOUND and not self.session.pending and not self.waiting.calls
        if is_idle:
            self._suspended_before = self._suspended()
        return is_idle and not (self.handshake.adapters.calls or self._is_cluster_replaced)

    def end_loan(self, next_number: int, now: float) -> None:
        """Continue after `try_lend`. The server has answered the calls below `next_number`."""
        self.session.next_number = next_number
        self._liveness.frame_received(now)

    def send_streams(self, call: PendingCall[WaiterT], now: float) -> None:
        """Send the chunks and credit that the streams of a call have ready."""
        if self.state.is_bound and call.sent_count and call.streams is not None:
            self._effects += call.streams.frames(self._stream_sign * call.number, now)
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
        self._effects.append(Answered(call, outcome))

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

    def _resend_missing(self, now: float) -> None:
        """Send the next waiting queries that the server does not have."""
        while call := self.waiting.take_missing(self.session.pending):
            self.session.take_over(call)
            # The server is busy with the others, and early repetitions would multiply its work.
            self._send_call(call, max(self.round_trip.interval, BACKOFF_MAX), now)
            due = call.due(now, is_sending=True)
            if due is not None and (self.due is None or due < self.due):
                self.due = due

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
                deadlines.append(self.handshake.due)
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
        self._effects.append(Answered(call, error))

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
            self._effects.append(encode(frame))

    def _send_call(self, call: PendingCall[WaiterT], interval: float, now: float) -> None:
        """Send a call with its present number and deadline; fail it if it does not fit."""
        # The deadline may have passed before its timer fires. A negative time is invalid.
        left = None if call.deadline is None else max(0.0, call.deadline - now)
        earlier = decode_frame(outline_of(call.frame))
        assert isinstance(earlier, wire.Call)
        outline = encode(
            msgspec.structs.replace(
                earlier,
                number=call.number,
                acked_below=self.session.acked_below,
                object=earlier.object if "#" in earlier.object else self.handshake.object_name,
                time_left=0.0 if call.is_given_up else left,
            )
        )
        call.frame = with_outline(call.frame, outline)
        try:
            frame = self._frame_for_server(call)
        except InvalidArgument as error:
            text = f"{call.method.name} may have been executed, and cannot be sent again: {error}"
            is_certain = not call.sent_count or call.has_waited
            self.answer(call, error if is_certain else OutcomeUnknown(text))
            return
        self._effects.append(frame)
        if call.streams is not None:
            self._effects.append(Progressed(call))
        if call.begun_at < self._liveness.begun_at:
            call.begun_at, call.has_arrived = now, False
        call.sent_count += 1
        call.sent_at = now
        call.interval = interval
        call.resend_at = now + interval + travel_time(call.frame)

    def _frame_for_server(self, call: PendingCall[WaiterT]) -> CallFrame:
        """Return the call in the present server's form; raises `InvalidArgument`."""
        frame, adapter = call.frame, self.handshake.adapters.calls.get(call.method.key)
        before, call.adapter = call.adapter, adapter
        # A stored reply has the form of the server that executed the call.
        is_moved = call.sent_count and adapter is not before and not call.may_run_twice
        if is_moved and not all(each.is_result_by_name for each in (adapter, before) if each):
            raise InvalidArgument("the type of its result has changed on the server")
        if adapter is not None:
            own = decode_frame(joined(frame))
            assert isinstance(own, wire.Call)
            arguments = adapter.convert_arguments(own.arguments)
            frame = encode(msgspec.structs.replace(own, arguments=arguments))
        if len(frame) > self.frame_bytes_max:
            raise too_large(call.method.name, frame, self.frame_bytes_max)
        return frame

    # Replies.

    def _answered(self, frame: wire.Reply | wire.Failure, now: float) -> None:
        call = self.session.pending.get(frame.number)
        if call is None:
            if frame.number in self.waiting.calls:
                self._effects.append(Answered(self.waiting.calls.pop(frame.number), frame))
            return
        if type(frame) is wire.Failure and is_refusal(frame):
            if call.sent_count > 1:
                # The server refused this copy of the call, but may still execute an earlier copy.
                # Reporting "not executed" could be wrong, so resend the call instead.
                call.was_refused = True
                call.interval = min(2 * call.interval, BACKOFF_MAX)
                call.resend_at = now + call.interval
                return
            if self.handshake.is_durable:
                self.session.note_refused(frame.number)
        del self.session.pending[frame.number]
        # One sample of the round-trip time per socket read is enough. The first reply is usually
        # that of the oldest call.
        if call.sent_count == 1 and not self._effects and not call.is_poll:
            self.round_trip.measured(now - call.sent_at)
        self._effects.append(Answered(call, frame))
        if self.state is _LEAVING:
            self._leave_when_done()

    def _working(self, frame: wire.Working, now: float) -> None:
        if frame.is_waiting and self.handshake.is_durable:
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
        self._effects.append(Progressed(call))
        self.send_streams(call, now)

    # Events that the driver reports.

    def connection_opened(self, now: float) -> None:
        """Start the handshake over a new connection."""
        assert self.state is State.DOWN
        if self._has_greeted and not self.handshake.was_bound:
            # Use a new session id if the previous handshake did not finish. The `Bind` of that
            # handshake could wait in the socket of a paused server, and reopen the session after it
            # has expired. The server would then execute late copies of calls that
            # `_session_expired` has already resent in a new session.
            self.session.session_id = self._new_session_id()
        self._has_greeted = True
        self._liveness.begin(now)
        self._begin_step(State.GREETING, now)

    def attached(self, now: float) -> None:
        """Resend the pending calls over a new connection that needs no handshake (callbacks)."""
        self.state = State.BOUND
        self._liveness.begin(now)
        for call in list(self.session.pending.values()):
            self._send_call(call, self.round_trip.interval, now)
        self.due = self._next_due()

    def connection_lost(self, reason: LiferaftError, *, stays: bool = False) -> None:
        """Record why the connection ended. Pending calls wait for the next connection.

        `stays` is that of the `Disconnect` that ended the connection.
        """
        self.state = State.DOWN
        if not self.is_failure_permanent:
            self.failure = reason
        self._stop_waiting()
        self._fail_reassignable(is_gone=not stays)

    def drain(self) -> None:
        """Enter `LEAVING` also after a reconnect: another server gets the new calls."""
        self._is_draining = True

    def _fail_reassignable(self, *, is_gone: bool) -> None:
        """With `is_balanced`, fail the calls that `Router` may send to another server."""
        if self._is_balanced:
            for call in list(self.session.pending.values()):
                text = f"{call.method.name}: {self.failure}"
                if not call.sent_count:
                    self.answer(call, Unreachable(text))
                elif call.may_run_twice and is_gone:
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
            if self.waiting.missing and self.state is _BOUND:
                self._resend_missing(now)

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
        if not self.state.is_bound and self.handshake.due <= now:
            self._send_handshake(now)
        ping_at, gone_at = self._liveness_deadlines()
        if gone_at <= now:
            # A server that is only busy, for example in C code that holds the GIL, still accepts a
            # new connection. A machine that is gone does not, and the client then moves on.
            silence = Unreachable("the server no longer answers")
            self._disconnect(Disconnect(silence, stays=self.must_stay))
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

        Calls that were not sent yet continue if they refer only to objects of this side. A sent
        call with references in its arguments ends: the server may have received and dropped them,
        or may still need them, and its reply would not tell which.
        """
        self.epoch += 1
        for call in list(self.session.pending.values()):
            if call.sent_count and call.exported:
                text = f"{call.method.name} may have been executed, and its references have expired"
                self.answer(call, OutcomeUnknown(text))
            elif not call.sent_count and call.uses_peer_reference:
                text = f"{call.method.name}: the server changed and has forgotten the references"
                self.answer(call, Unreachable(text))
        pending = self.session.pending.values()
        self._effects.append(ReferencesLost([n for call in pending for n in call.exported or ()]))

    # Pings and the handshake.

    def _ping(self, now: float) -> None:
        self._liveness.ping(now, is_busy=bool(self.session.pending))
        self._send_if_bound(self.ping_frame())

    def ping_frame(self) -> wire.Ping:
        """Return a ping, which acknowledges replies and lists the waiting queries."""
        # Truncate the list to `WAITING_MAX`. If replies were lost, the client may track more
        # waiting queries than the server accepts in a ping.
        return wire.Ping(self.session.acked_below, tuple(self.waiting.calls)[: wire.WAITING_MAX])

    def _begin_step(self, state: State, now: float) -> None:
        self.state = state
        self.handshake.begin_step(self.round_trip.interval)
        self._send_handshake(now)

    def _send_handshake(self, now: float) -> None:
        is_greeted = self.state is State.BINDING
        frame = self.handshake.next_frame(self.session.session_id, now, is_greeted=is_greeted)
        self._effects.append(frame)
        self.due = self._next_due()

    # Handlers for the frames that the server sends.

    def _welcome(self, frame: wire.Welcome, now: float) -> None:
        if self.state is not State.GREETING:
            return
        if (disconnect := check_version(frame)) is not None:
            self._disconnect(disconnect)
            return
        self.frame_bytes_max = min(frame.frame_bytes_max, FRAME_BYTES_CEILING)
        if self.handshake.welcomed(frame):
            self._server_replaced()
        self._begin_step(State.BINDING, now)

    def _server_replaced(self) -> None:
        """Fail the sent calls that are unsafe to repeat: the new server does not know them."""
        for call in list(self.session.pending.values()):
            if call.sent_count and not call.may_run_twice:
                text = (
                    "the server restarted, or is gone and another one answers;"
                    f" {call.method.name} may have been executed"
                )
                self.answer(call, OutcomeUnknown(text))
        self.lose_references()

    def _bound(self, frame: wire.Bound, now: float) -> None:
        if self.state is not State.BINDING or frame.asked != self.handshake.asked:
            return
        if self.handshake.bound(frame):
            self.lose_references()
        if frame.cluster:
            self._is_cluster_replaced |= self.handshake.cluster not in ("", frame.cluster)
            self.handshake.cluster = frame.cluster
        if self._is_cluster_replaced and self.session.pending:
            self._is_cluster_replaced = False
            for call in list(self.session.pending.values()):
                self.answer(call, ClusterReplaced(_CLUSTER_REPLACED))
        self.state = State.LEAVING if self._is_draining else State.BOUND
        self.is_failure_permanent = False
        self.failure = Unreachable("the connection was lost")
        self._effects.append(Connected())
        for call in list(self.session.pending.values()):
            if call.has_waited and self.state is _BOUND:
                self.session.settle(call.number)
                self.waiting.add(call, now)
                self.waiting.missing[call.number] = None
            else:
                self._send_call(call, self.round_trip.interval, now)
        self._leave_when_done()
        self.due = self._next_due()

    def _unbound(self, frame: wire.Unbound, now: float) -> None:
        if self.state is not State.BINDING or frame.asked != self.handshake.asked:
            return
        if frame.code == wire.EXPIRED:
            self._session_expired(frame.message, now)
        else:
            self._disconnect(refusal_of(frame))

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
        reason = _SessionGone(f"the server no longer has the session: {message}")
        self._disconnect(Disconnect(reason))

    def _begin_session(self, message: str, *, certain_after: float) -> None:
        """Start a new session, and move the calls that are safe to resend into it.

        Calls made after the time `certain_after` are known not to have been executed, even if they
        were sent. Streams and references belong to the old session, so calls that use them end with
        it.
        """
        self._stop_waiting()
        expired = self.session
        self.session = OutgoingSession(self._new_session_id())
        self.handshake.reset()
        self._has_greeted = False
        for call in expired.pending.values():
            is_plain = call.streams is None and not call.has_references
            if is_plain and call.made_at > certain_after:
                call.sent_count = 0
            if call.sent_count and not call.may_run_twice:
                self._effects.append(Answered(call, SessionExpired(message)))
            else:
                self.session.take_over(call)
        self.lose_references()

    def _redirected(self, frame: wire.Redirect, _now: float) -> None:
        number = frame.number
        is_unanswered = number in self.session.pending or number in self.waiting.calls
        if not (is_unanswered if number else self.state is State.BINDING):
            return  # ignore a stale redirect: its request is no longer pending
        if frame.address is None:
            reason = f": {frame.reason}" if frame.reason else ""
            self._disconnect(Disconnect(NoLeader(f"the cluster has no leader{reason}")))
        else:
            self._disconnect(
                Disconnect(Unreachable(f"redirected to {frame.address}"), frame.address)
            )

    def _members_changed(self, frame: wire.Members, _now: float) -> None:
        self._effects.append(MembersChanged(frame.addresses))

    def _goodbye(self, frame: wire.Goodbye, _now: float) -> None:
        kind: type[LiferaftError] = ConnectionLost if self.state.is_bound else Unreachable
        error = ProtocolError if frame.is_final else kind
        self._disconnect(Disconnect(error(f"the server ended the connection: {frame.reason}")))

    def _server_stopping(self, _frame: wire.Leaving, _now: float) -> None:
        if self.state is State.BOUND:
            self.state = State.LEAVING
            self._effects.append(ServerLeaving())
            self._fail_reassignable(is_gone=False)
            self._leave_when_done()

    def _leave_when_done(self) -> None:
        """Disconnect from a stopping server once it has answered all calls sent to it."""
        if self.state is State.LEAVING and not self.session.has_sent_calls:
            self._send_if_bound(wire.Goodbye("the server stops", is_final=True))
            self._disconnect(Disconnect(ConnectionLost("the server stops"), is_graceful=True))

    def _pong(self, frame: wire.Pong, _now: float) -> None:
        """Note the waiting queries that the server does not have: their answers were lost."""
        self.waiting.missing.update(dict.fromkeys(frame.missing))

    def _disconnect(self, effect: Disconnect) -> None:
        self.failure, self.is_failure_permanent = effect.reason, effect.is_permanent
        if effect.is_permanent:
            for call in list(self.session.pending.values()):
                if not call.sent_count:
                    self.answer(call, unsent_error(effect.reason))
                elif isinstance(effect.reason, Unauthenticated):
                    # The client was locked out. A stream or a watch would otherwise wait forever.
                    text = f"{call.method.name} may have been executed, and then {effect.reason}"
                    error = unsent_error(effect.reason)
                    self.answer(call, error if call.may_run_twice else OutcomeUnknown(text))
        self._effects.append(effect)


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
    wire.Members: OutgoingCalls._members_changed,  # noqa: SLF001
    wire.Pong: OutgoingCalls._pong,  # noqa: SLF001
    wire.Goodbye: OutgoingCalls._goodbye,  # noqa: SLF001
    wire.Leaving: OutgoingCalls._server_stopping,  # noqa: SLF001
}
