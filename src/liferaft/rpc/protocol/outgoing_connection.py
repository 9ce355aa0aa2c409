"""The life of the connection over which one end makes its calls, without I/O and without a clock.

`OutgoingConnection` makes the handshake, pings the server, and decides when to leave it or to begin
a new session. It is the only part that reads the server's control frames. At each change, it
advances the states in `connection_states`, and tells its `calls` (`outgoing.OutgoingCalls`) what
the change means for them.

The driver reports events to this class and to `calls`. After each event, it carries out
`calls.effects`, and sets its timer to `calls.due`. Both classes share that list and that timer, so
that frames and outcomes keep their order. Times are passed in as `now`, in seconds.
"""

import math
from collections.abc import Callable
from typing import Final, Generic

from liferaft.errors import LiferaftError, NoSuchObject, Unauthenticated, Unreachable
from liferaft.rpc.protocol.call_states import Incident, SessionGone
from liferaft.rpc.protocol.connection_states import (
    ConnectionStatus,
    Event,
    Phase,
    Prospect,
    SessionState,
)
from liferaft.rpc.protocol.effects import Connected, Disconnect, MembersChanged, ServerLeaving
from liferaft.rpc.protocol.handshake import (
    Handshake,
    check_version,
    goodbye_of,
    redirection_of,
    refusal_of,
)
from liferaft.rpc.protocol.liveness import Liveness, Timing
from liferaft.rpc.protocol.outgoing import OutgoingCalls
from liferaft.rpc.protocol.session import PendingCall, WaiterT
from liferaft.rpc.transport.base import FRAME_BYTES_CEILING
from liferaft.rpc.wire import frames as wire
from liferaft.rpc.wire.codec import encode

CERTAIN_WITHIN: Final = 50.0
"""Maximum age, in seconds, of a call that is safe to resend after its session has expired.

If the server had executed so recent a call, it would still have the session. The value is below
`SESSION_KEPT_MIN`, because clock speeds differ by up to 8 % while they are corrected."""

GONE_AFTER: Final = 10.0
"""Seconds of silence after which a stopping server is considered gone. By then the server no
longer waits for clients that lost their connection. See
`liferaft.rpc.server.server.RETURN_WITHIN`."""


class OutgoingConnection(Generic[WaiterT]):
    """Keeps a session with one remote object alive, over one network connection after another."""

    def __init__(
        self,
        handshake: Handshake,
        *,
        new_session_id: Callable[[], bytes],
        is_balanced: bool = False,
        timing: Timing | None = None,
        calls_back: bool = False,
        suspended: Callable[[], float] = lambda: 0.0,
    ) -> None:
        """Create the state without a connection.

        With `is_balanced`, calls that another server may execute fail as soon as the current server
        is gone, so that `Router` can resend them. With `calls_back` the calls go from a server to
        objects of its client. `suspended` returns for how many seconds this machine was suspended
        so far, because `now` may not advance meanwhile.
        """
        self.status: Final = ConnectionStatus()
        self.handshake: Final = handshake
        self.liveness: Final = Liveness(timing or Timing())
        self.calls: Final[OutgoingCalls[WaiterT]] = OutgoingCalls(
            new_session_id(),
            self.status,
            handshake,
            self.liveness,
            calls_back=calls_back,
            suspended=suspended,
        )
        self._new_session_id = new_session_id
        self._is_balanced = is_balanced
        self._welcomed_at = 0.0

    @property
    def must_stay(self) -> bool:
        """Whether a call was sent to a server that is not replicated: no other can answer it."""
        return not self.handshake.is_durable and self.calls.session.has_sent_calls

    # Events that the driver reports.

    def opened(self, now: float) -> None:
        """Start the handshake over a new connection."""
        assert self.status.phase is Phase.DOWN
        if self.status.session is SessionState.OFFERED:
            # Use a new session id if the previous handshake did not finish. The `Bind` of that
            # handshake could wait in the socket of a paused server, and reopen the session after it
            # has expired. The server would then execute late copies of calls that
            # `_session_expired` has already resent in a new session.
            self.calls.session.session_id = self._new_session_id()
        self.status.advance(Event.OPENED)
        self.liveness.begin(now)
        self._begin_handshake_step(now)

    def attached(self, now: float) -> None:
        """Resend the pending calls over a new connection that needs no handshake (callbacks)."""
        self.status.advance(Event.ATTACHED)
        self.liveness.begin(now)
        self.calls.resume(now)
        self._set_timer()

    def lost(self, reason: LiferaftError, *, stays: bool = False) -> None:
        """Record why the connection ended. Pending calls wait for the next connection.

        `stays` is that of the `Disconnect` that ended the connection.
        """
        self.status.advance(Event.ENDED)
        if self.status.prospect is not Prospect.HOPELESS:
            self.status.failure = reason
        self.calls.requeue()
        if self._is_balanced:
            self.calls.end_after(
                Incident.BALANCED_SERVER_UNAVAILABLE if stays else Incident.BALANCED_SERVER_GONE
            )

    def set_sending_paused(self, now: float, *, is_paused: bool) -> None:
        """Record whether the transport's write buffer is full.

        While the write buffer is full, no pings are sent, and the transport is responsible for
        detecting a dead server.
        """
        self.liveness.set_sending_paused(now, is_paused=is_paused)
        self._set_timer()

    def note_alternative(self, *, exists: bool) -> None:
        """Record whether another server may accept a client that this one refuses."""
        self.status.advance(Event.ALTERNATIVE_FOUND if exists else Event.NO_ALTERNATIVE)

    def drain(self) -> None:
        """Take no new calls, even after a reconnect, because the stub uses another server."""
        self.status.advance(Event.SUPERSEDED)

    def take_over(self, call: PendingCall[WaiterT], now: float) -> None:
        """Resend an idempotent call that was left unanswered in a different session."""
        self.calls.take_over(call, now)
        self._set_timer()

    def start_new_session(self, why: str) -> None:
        """Start a new session while disconnected. Calls that were sent get `SessionExpired`."""
        assert self.status.phase is Phase.DOWN
        self._renew_session(why, certain_after=math.inf)

    def leave_other_cluster(self) -> None:
        """Disconnect, because another connection of the stub has reached a different cluster."""
        self.status.advance(Event.ENDED)
        self._disconnect(Disconnect(Unreachable("the stub has moved to another cluster")))

    # Frames of the server. All are ignored in the phase DOWN: after a session has expired, the
    # remaining frames of the same socket read belong to the old session, and their numbers could
    # match calls of the new one.

    def receive_answer(self, frame: wire.Frame, now: float) -> None:
        """Process any frame that belongs to a call."""
        if self.status.phase is Phase.DOWN:
            return
        if isinstance(frame, wire.Failure) and frame.kind == wire.EXPIRED:
            if frame.number in self.calls.session.pending:
                self._session_expired(frame.message, now)
        else:
            self.calls.receive_answer(frame, now)
        self.calls.resend_missing(now)

    def receive_control(self, frame: wire.Frame, now: float) -> None:
        """Process a frame that concerns the connection, unless it comes too late."""
        phase = self.status.phase
        if phase is Phase.DOWN:
            return
        asked = self.handshake.asked
        match frame:
            case wire.Welcome() if phase is Phase.HELLO:
                self._welcome(frame, now)
            case wire.Bound() if phase is Phase.BINDING and frame.asked == asked:
                self._bound(frame, now)
            case wire.Unbound() if phase is Phase.BINDING and frame.asked == asked:
                self._unbound(frame, now)
            case wire.Redirect() if self._is_unanswered(frame.number):
                self._disconnect(redirection_of(frame))
            case wire.Members():
                self.calls.effects.append(MembersChanged(frame.addresses, frame.revoked))
            case wire.Pong():
                self.calls.receive_pong(frame, now)
            case wire.Leaving() if phase is Phase.BOUND:
                self._server_stopping(now)
            case wire.Goodbye():
                self._disconnect(goodbye_of(frame, is_bound=phase.is_bound))
        self.calls.resend_missing(now)

    def _is_unanswered(self, number: int) -> bool:
        """Return whether a call still needs its answer; the number 0 stands for the `Bind`."""
        if number == 0:
            return self.status.phase is Phase.BINDING
        return number in self.calls.session.pending or number in self.calls.waiting.calls

    # The handshake.

    def _begin_handshake_step(self, now: float) -> None:
        self.handshake.begin_step(self.calls.round_trip.interval)
        self._send_handshake(now)

    def _send_handshake(self, now: float) -> None:
        if self.status.phase is Phase.HELLO:
            frame = encode(self.handshake.hello(self.calls.session.session_id))
        else:
            frame = encode(self.handshake.bind(is_resumed=self.status.session is SessionState.OPEN))
        self.calls.effects.append(frame)
        self.handshake.note_sent(now)
        self._set_timer()

    def _welcome(self, frame: wire.Welcome, now: float) -> None:
        if (disconnect := check_version(frame)) is not None:
            self._disconnect(disconnect)
            return
        self.calls.frame_bytes_max = min(frame.frame_bytes_max, FRAME_BYTES_CEILING)
        if self.handshake.welcomed(frame):
            self.status.advance(Event.SERVER_RESTARTED)
            self.calls.end_after(Incident.SERVER_RESTARTED)
            self.calls.lose_references()
        self._welcomed_at = now
        self.status.advance(Event.WELCOMED)
        self._begin_handshake_step(now)

    def _bound(self, frame: wire.Bound, now: float) -> None:
        if self.handshake.is_outdated(frame.cluster):
            self.leave_other_cluster()
            return
        # Use the quicker step of the handshake, because the other one may have lost a frame.
        hello_seconds = self._welcomed_at - self.liveness.begun_at
        binding_seconds = now - self._welcomed_at
        self.calls.round_trip.allow_for(min(hello_seconds, binding_seconds))
        if self.handshake.bound(frame):
            self.calls.lose_references()
        if self.handshake.note_cluster(frame.cluster):
            self.calls.note_cluster_replaced()
        self.status.advance(Event.ACCEPTED)
        self.status.failure = Unreachable("the connection was lost")
        self.calls.report_cluster_replaced()
        self.calls.effects.append(Connected())
        self.calls.resume(now)
        self._set_timer()

    def _unbound(self, frame: wire.Unbound, now: float) -> None:
        if frame.code == wire.EXPIRED:
            self._session_expired(frame.message, now)
        else:
            self._disconnect(refusal_of(frame))

    # The end of a session or a connection.

    def _session_expired(self, message: str, now: float) -> None:
        """Reconnect with a new session, because the current session has expired.

        A call that was made within the last `CERTAIN_WITHIN` seconds was not executed, and is sent
        again in the new session. Resending would be unsafe if the server could execute one copy of
        the call, remove the session, and answer a second copy with "expired". That sequence cannot
        happen within `CERTAIN_WITHIN` seconds, because a server keeps a session for
        `SESSION_KEPT_MIN` seconds after its last call. No copy is executed later either, because
        an expired session is never opened again (`opened`).

        A sent call that is older than `CERTAIN_WITHIN` raises `SessionExpired`, because its outcome
        is unknown. If this machine was suspended meanwhile, the age of calls is unknown, so every
        sent call is treated as too old.
        """
        certain_after = math.inf if self.calls.was_machine_suspended() else now - CERTAIN_WITHIN
        self._renew_session(message, certain_after=certain_after)
        self.status.advance(Event.ENDED)
        reason = SessionGone(f"the server no longer has the session: {message}")
        self._disconnect(Disconnect(reason))

    def _renew_session(self, why: str, *, certain_after: float) -> None:
        self.status.advance(Event.SESSION_RENEWED)
        self.handshake.reset()
        self.calls.move_to_session(self._new_session_id(), why, certain_after=certain_after)

    def _server_stopping(self, now: float) -> None:
        # The held commands are sent while the server still takes calls.
        self.calls.send_deferred(len(self.calls.deferred.calls), now)
        self.status.advance(Event.SERVER_STOPPING)
        self.calls.effects.append(ServerLeaving())
        if self._is_balanced:
            self.calls.end_after(Incident.BALANCED_SERVER_UNAVAILABLE)
        self.calls.leave_when_done()

    def _disconnect(self, effect: Disconnect) -> None:
        """Tell the driver to close the connection. It then reports `lost`."""
        if effect.is_permanent and self.status.prospect is Prospect.ALTERNATIVES:
            effect = Disconnect(effect.reason, is_skipped=True)
        self.status.note_disconnect(effect)
        if effect.is_permanent:
            has_lost_access = isinstance(effect.reason, Unauthenticated | NoSuchObject)
            self.calls.end_after(Incident.ACCESS_LOST if has_lost_access else Incident.REFUSED)
        self.calls.effects.append(effect)

    # The timer.

    def time_passed(self, now: float) -> None:
        """Handle deadlines, repeat calls, send pings, and leave a silent server."""
        # Usually the call for which the timer was set has been answered, and nothing is due.
        self._set_timer()
        if now < self.calls.due:
            return
        self.calls.time_passed(now)
        if self.status.phase is not Phase.DOWN:
            self._check_server(now)
        self._set_timer()

    def _set_timer(self) -> None:
        due = self.calls.next_due()
        phase = self.status.phase
        if phase is not Phase.DOWN:
            due = min(due, *self._liveness_deadlines())
            if not phase.is_bound:
                due = min(due, self.handshake.due)
        self.calls.due = due

    def _liveness_deadlines(self) -> tuple[float, float]:
        pending = self.calls.session.pending.values()
        is_bound = self.status.phase.is_bound
        is_busy = bool(pending) or not is_bound or self.calls.is_waiting_unconfirmed
        arrives_at = 0.0
        for call in pending:
            arrives_at = max(arrives_at, call.arrives_at)
        return self.liveness.deadlines(is_busy=is_busy, arrives_at=arrives_at)

    def _check_server(self, now: float) -> None:
        """Repeat the handshake, ping the server, or leave it if it is silent."""
        if not self.status.phase.is_bound and self.handshake.due <= now:
            self._send_handshake(now)
        ping_at, gone_at = self._liveness_deadlines()
        if gone_at <= now:
            # A server that is only busy, for example in C code that holds the GIL, still accepts a
            # new connection. A machine that is gone does not, and the client then moves on.
            silence = Unreachable("the server no longer answers")
            self._disconnect(Disconnect(silence, stays=self.must_stay))
        elif ping_at <= now:
            self.calls.ping(now)
