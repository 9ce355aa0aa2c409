"""Calls run at most once and get an answer, though frames are lost, repeated and reordered.

The client's protocol talks to a server made of `IncomingSession`s. The network between them keeps
the frames in no particular order, and Hypothesis chooses which frame is delivered, and when. At the
end the network is reliable, and no call may remain without an outcome.
"""

import itertools
from collections import Counter as Multiset
from random import Random
from typing import Any

import msgspec
import pytest
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from liferaft.errors import (
    DeadlineExceeded,
    LiferaftError,
    OutcomeUnknown,
    Refused,
    SessionExpired,
    Unreachable,
)
from liferaft.rpc.protocol.connection_states import Phase
from liferaft.rpc.protocol.incoming import SESSION_KEPT_MIN, Action, IncomingSession
from liferaft.rpc.protocol.outgoing_connection import CERTAIN_WITHIN
from liferaft.rpc.schema.interface import Interface
from liferaft.rpc.transport.frames import joined
from liferaft.rpc.wire import frames as wire
from liferaft.rpc.wire.codec import (
    decode_failure,
    decode_frame,
    encode,
    encode_expired,
    encode_failure,
)
from tests.rpc.manual_client import RecordedConnection, deliver
from tests.rpc.objects import Counter
from tests.support.profiles import machine_settings

INTERFACE = Interface.of(Counter)
INCREMENT, VALUE = INTERFACE.methods["increment"], INTERFACE.methods["value"]
REPLIES_MAX, REPLY_BYTES_MAX = 2, 200
REMEMBERED = 40


class ModelServer:
    """Executes calls. `increment(n)` returns n, so each reply identifies its call."""

    def __init__(self, incarnation: bytes, executed: Multiset[int]) -> None:
        self.incarnation = incarnation
        self.executed = executed
        self.sessions: dict[bytes, IncomingSession[int]] = {}
        self.hello_sessions: dict[int, bytes] = {}
        self.running: dict[tuple[bytes, int], int] = {}
        self.bound: set[int] = set()

    def forget_idle(self, now: float) -> None:
        """Drop sessions at the earliest permitted time: a minute after their last call."""
        busy = {session_id for session_id, _ in self.running}
        for session_id, session in list(self.sessions.items()):
            if session_id not in busy and now - session.active_at > SESSION_KEPT_MIN:
                del self.sessions[session_id]

    def receive(self, transport: int, frame: wire.Frame, now: float) -> list[bytes]:
        """Return the answers to a frame that arrived over a connection."""
        if isinstance(frame, wire.Hello):
            assert self.hello_sessions.setdefault(transport, frame.session) == frame.session
            return [encode(wire.Welcome(1, self.incarnation, 2**20))]
        session_id = self.hello_sessions.get(transport)
        if session_id is None:
            return []
        if isinstance(frame, wire.Bind):
            return [encode(self._bind(transport, session_id, frame, now))]
        session = self.sessions.get(session_id)
        answers: list[bytes] = []
        if session is None:
            return [encode_expired(frame.number)] if isinstance(frame, wire.Call) else answers
        if isinstance(frame, wire.Ping):
            session.acknowledge(frame.acked_below)
            answers = [encode(wire.Pong())]
        elif isinstance(frame, wire.Call):
            session.active_at = now
            answers = self._call(session_id, session, frame)
        else:
            assert isinstance(frame, wire.Cancel), frame
        return answers

    def _bind(self, transport: int, session_id: bytes, frame: wire.Bind, now: float) -> wire.Frame:
        is_resumed = frame.is_resumed or transport in self.bound
        if session_id not in self.sessions and is_resumed:
            return wire.Unbound(frame.object, "expired", "it was dropped")
        self.bound.add(transport)
        fresh = IncomingSession[int](replies_max=REPLIES_MAX, reply_bytes_max=REPLY_BYTES_MAX)
        self.sessions.setdefault(session_id, fresh).active_at = now
        return wire.Bound(frame.object, "Counter", is_durable=False)

    def _call(
        self, session_id: bytes, session: IncomingSession[int], call: wire.Call
    ) -> list[bytes]:
        action = session.receive(call.number, call.acked_below)
        if action is Action.EXECUTE:
            arguments = INTERFACE.methods[call.method].arguments.decode(call.arguments)
            self.running[session_id, call.number] = arguments[0] if arguments else 0
            self.executed[self.running[session_id, call.number]] += 1
            return []
        if action is Action.WORKING:
            return [encode(wire.Working(call.number))]
        if action is Action.REPEAT:
            return [joined(session.reply(call.number))]
        return [encode_failure(call.number, OutcomeUnknown("the reply is gone"))]

    def finish(self, position: int) -> list[bytes]:
        """End one of the running calls, and return its answer."""
        session_id, number = sorted(self.running)[position % len(self.running)]
        answer = encode(wire.Reply(number, msgspec.Raw(encode(self.running[session_id, number]))))
        del self.running[session_id, number]
        self.sessions[session_id].finish(number, answer)
        return [answer]


class SessionMachine(RuleBasedStateMachine):
    """One client, one server that may restart, and the frames between them."""

    def __init__(self) -> None:
        super().__init__()
        random = Random(1)
        self.now = 0.0
        self.transport = 0
        self.waiters = itertools.count(1)
        self.protocol: RecordedConnection[int] = RecordedConnection(
            INTERFACE,
            new_session_id=lambda: random.randbytes(wire.SESSION_BYTES),
        )
        self.executed: Multiset[int] = Multiset()
        self.server = ModelServer(b"1" * 16, self.executed)
        self.servers = 1
        self.to_server: list[tuple[int, bytes]] = []
        self.to_client: list[bytes] = []
        self.sent: list[tuple[int, bytes]] = []
        self.made: dict[int, float] = {}
        self.cancelled: set[int] = set()
        self.answers: dict[int, Any] = {}
        self._open()
        self.deliver_in_order()

    def _open(self) -> None:
        self.transport += 1
        self.to_client.clear()
        self.protocol.opened(self.now)
        self._take()

    def _take(self) -> None:
        """Execute the outputs of the protocol, as its driver does."""
        protocol = self.protocol
        outgoing = [(self.transport, joined(frame)) for frame in protocol.outgoing]
        self.to_server += outgoing
        self.sent = (self.sent + outgoing)[-REMEMBERED:]
        protocol.outgoing.clear()
        for call, outcome in protocol.answers:
            assert call.waiter not in self.answers, "answered twice"
            self.answers[call.waiter] = outcome
            if isinstance(outcome, SessionExpired):
                assert self.now - self.made[call.waiter] >= CERTAIN_WITHIN, "it was not executed"
        protocol.answers.clear()
        if protocol.disconnect is not None:
            reason = protocol.disconnect.reason
            protocol.lost(reason)
            self._open()

    def _deliver_to_server(self, position: int) -> None:
        transport, data = self.to_server[position % len(self.to_server)]
        answers = self.server.receive(transport, decode_frame(data), self.now)
        if transport == self.transport:
            self.to_client += answers

    def _deliver_to_client(self, position: int) -> None:
        deliver(self.protocol, [self.to_client[position % len(self.to_client)]], self.now)
        self._take()

    # The client.

    @rule(
        count=st.integers(1, 4),
        seconds=st.sampled_from((None, None, 0.4, 2.0)),
        is_idempotent=st.booleans(),
    )
    def call(self, count: int, seconds: float | None, *, is_idempotent: bool) -> None:
        for _ in range(count):
            self._call(seconds, is_idempotent=is_idempotent)

    def _call(self, seconds: float | None, *, is_idempotent: bool) -> None:
        waiter = next(self.waiters)
        method, arguments = (VALUE, ()) if is_idempotent else (INCREMENT, (waiter,))
        deadline = None if seconds is None else self.now + seconds
        self.made[waiter] = self.now
        self.protocol.calls.call(method, arguments, now=self.now, deadline=deadline, waiter=waiter)
        self._take()

    @precondition(lambda self: self.protocol.calls.session.pending)
    @rule(position=st.integers(0, 100))
    def cancel(self, position: int) -> None:
        pending = list(self.protocol.calls.session.pending.values())
        call = pending[position % len(pending)]
        self.protocol.calls.cancel(call)
        self.cancelled.add(call.waiter)
        self._take()

    @rule(seconds=st.sampled_from((0.01, 0.1, 0.6, 3.5)))
    def pass_time(self, seconds: float) -> None:
        """Advance to each deadline, as the driver's timer does."""
        until = self.now + seconds
        while (due := self.protocol.calls.due) <= until:
            self.now = max(self.now, due)
            self.protocol.time_passed(self.now)
            self._take()
        self.now = until

    # The network and the server.

    @precondition(lambda self: self.to_server)
    @rule(position=st.integers(0, 100), is_kept=st.booleans())
    def deliver_to_server(self, position: int, *, is_kept: bool) -> None:
        """Deliver frames in any order; a frame that is kept is delivered again later."""
        self._deliver_to_server(position)
        if not is_kept:
            del self.to_server[position % len(self.to_server)]

    @precondition(lambda self: self.to_client)
    @rule(position=st.integers(0, 100), is_kept=st.booleans())
    def deliver_to_client(self, position: int, *, is_kept: bool) -> None:
        transport, count = self.transport, len(self.to_client)
        frame = self.to_client[position % count]
        self._deliver_to_client(position)
        if not is_kept and transport == self.transport:
            self.to_client.remove(frame)

    @rule(is_to_server=st.booleans(), position=st.integers(0, 100))
    def lose(self, *, is_to_server: bool, position: int) -> None:
        bag: list[Any] = self.to_server if is_to_server else self.to_client
        if bag:
            del bag[position % len(bag)]

    @precondition(lambda self: self.sent)
    @rule(position=st.integers(0, REMEMBERED))
    def repeat_old(self, position: int) -> None:
        """Deliver an old frame again; its connection may have been closed since."""
        self.to_server.insert(0, self.sent[position % len(self.sent)])
        self._deliver_to_server(0)
        del self.to_server[0]

    @rule()
    def repeat_all_old(self) -> None:
        """Deliver all recent frames again, including handshakes."""
        for transport, data in list(self.sent):
            self.server.receive(transport, decode_frame(data), self.now)

    @rule()
    def execute_all(self) -> None:
        """Execute all calls, and leave their answers in the network."""
        while self.to_server:
            self._deliver_to_server(0)
            del self.to_server[0]
        while self.server.running:
            self.to_client += self.server.finish(0)

    @rule()
    def finish_all(self) -> None:
        """Deliver all frames and execute all calls."""
        self.deliver_in_order()
        while self.server.running:
            self.to_client += self.server.finish(-1)
        self.deliver_in_order()

    @rule()
    def deliver_in_order(self) -> None:
        """Deliver all frames in order, so that the client is often bound to its object."""
        for _ in range(100):
            while self.to_server:
                self._deliver_to_server(0)
                del self.to_server[0]
            while self.to_client:
                transport = self.transport
                self._deliver_to_client(0)
                if transport == self.transport:
                    del self.to_client[0]
            if not self.to_server:
                return

    @precondition(lambda self: self.server.running)
    @rule(position=st.integers(0, 100))
    def finish(self, position: int) -> None:
        self.to_client += self.server.finish(position)

    @rule(is_bound_again=st.booleans())
    def lose_connection(self, *, is_bound_again: bool) -> None:
        """The client reconnects. Frames that it had sent may still reach the server."""
        self.protocol.lost(Unreachable("the connection broke"))
        self._take()
        if self.protocol.status.phase is Phase.DOWN:
            self._open()
        if is_bound_again:
            self.deliver_in_order()

    @rule(is_bound_again=st.booleans())
    def restart_server(self, *, is_bound_again: bool) -> None:
        """The server loses its state, and its connections close."""
        self.servers += 1
        self.server = ModelServer(b"%d" % (self.servers % 10) * 16, self.executed)
        self.to_server.clear()
        self.sent.clear()
        self.lose_connection(is_bound_again=is_bound_again)

    @rule(seconds=st.sampled_from((5.0, 30.0, 70.0)), is_client_paused=st.booleans())
    def forget_sessions(self, seconds: float, *, is_client_paused: bool) -> None:
        """Time passes, and the server drops idle sessions. Earlier frames may still arrive."""
        if is_client_paused:
            self.now += seconds
        else:
            self.pass_time(seconds)
        self.server.forget_idle(self.now)

    @rule(seconds=st.sampled_from((5.0, 70.0)), is_client_paused=st.booleans())
    def lose_answers_and_forget(self, seconds: float, *, is_client_paused: bool) -> None:
        """The server executes the calls, the answers are lost, and it drops the session."""
        self.execute_all()
        self.to_client.clear()
        self.forget_sessions(seconds, is_client_paused=is_client_paused)

    # Invariants.

    @invariant()
    def no_call_runs_twice(self) -> None:
        """Calls of `value` are exempt, because they are idempotent."""
        twice = [waiter for waiter, count in self.executed.items() if waiter and count > 1]
        assert [] == twice

    @invariant()
    def every_answer_is_the_right_one(self) -> None:
        for waiter, outcome in self.answers.items():
            self._check(waiter, outcome)

    def _check(self, waiter: int, outcome: Any) -> None:
        assert waiter in self.made
        if isinstance(outcome, wire.Reply):
            assert msgspec.msgpack.decode(outcome.result) in (waiter, 0)
            return
        error = decode_failure(outcome) if isinstance(outcome, wire.Failure) else outcome
        assert isinstance(error, LiferaftError)
        if isinstance(error, OutcomeUnknown) and not isinstance(error, SessionExpired):
            return
        assert isinstance(error, DeadlineExceeded | SessionExpired | Unreachable | Refused), error

    @invariant()
    def replies_that_are_kept_are_bounded(self) -> None:
        for session in self.server.sessions.values():
            assert len(session._replies) <= REPLIES_MAX
            assert session.reply_bytes == sum(map(len, session._replies.values()))
            assert session.reply_bytes <= REPLY_BYTES_MAX

    @invariant()
    def calls_are_pending_or_have_their_outcome(self) -> None:
        pending = {call.waiter for call in self.protocol.calls.session.pending.values()}
        assert set(self.made) == pending | set(self.answers) | self.cancelled
        assert not pending & set(self.answers)

    def teardown(self) -> None:
        """Once the network is reliable, every call gets its outcome in bounded time."""
        for _ in range(200):
            if not self.protocol.calls.session.pending:
                break
            self.finish_all()
            self.pass_time(0.5)
        self.no_call_runs_twice()
        self.every_answer_is_the_right_one()
        assert not self.protocol.calls.session.pending, "a call is stuck"


SessionMachine.TestCase.settings = machine_settings(examples=300, steps=50)
TestSessionMachine = pytest.mark.slow(SessionMachine.TestCase)
