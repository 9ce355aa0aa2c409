"""The lines of a server: additional connections of its clients, each for one call at a time.

A line belongs to a client's main connection. It has that connection's session, roles and limits,
and ends with it. `ServedLine` passes the calls of one line to the object's dispatcher, and asks
`protocol.last_call` whether the line or the main connection executes them. `LineTable` limits the
lines, and remembers those that have ended, because their clients may still claim a call.

The event loop reads a line if its methods run there. Otherwise a thread does: see `line_threads`.

The lines of a cluster's node need none of this. A query may run twice, and a command has a number
of the replicated session. So these lines remain ordinary connections: see `ServedConnection`.
"""

import asyncio
import secrets
import threading
from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Final, Protocol

from typing_extensions import override

from liferaft.errors import LiferaftError, OutcomeUnknown, ProtocolError, Refused
from liferaft.rpc.protocol.core import ReceivedCall, RpcProtocol, checked_reply, deadline_of
from liferaft.rpc.protocol.dispatch import Request
from liferaft.rpc.protocol.incoming import IncomingSession
from liferaft.rpc.protocol.last_call import Action, LastCall, State
from liferaft.rpc.runtime.object_dispatcher import REPLY_DROPPED, Execution, ObjectDispatcher
from liferaft.rpc.runtime.threads import call_on_loop
from liferaft.rpc.transport.base import FRAME_BYTES_MAX
from liferaft.rpc.transport.stream import LARGE_FRAMES_MAX, StreamTransport
from liferaft.rpc.wire import frames as wire
from liferaft.rpc.wire.buffers import CallFrame, renumbered
from liferaft.rpc.wire.codec import decode_frame, encode_failure
from liferaft.system.durations import seconds_of

LINES_MAX: Final = 256
"""The open lines of one server."""

CLIENT_LINES_MAX: Final = 24
"""The open lines of one main connection. A stub opens at most 17."""

ENDED_MAX: Final = 4 * LINES_MAX
"""The ended lines whose last call a server remembers, for as long as it keeps an idle session."""

IDLE_MAX: Final = 60.0
"""Seconds without a call after which the server ends a line. A stub closes it earlier."""

UNREAD_MAX: Final = 300.0
"""The same for a line whose client has not read all of its last reply."""

LARGE_REPLY_BYTES: Final = 128 * 1024
"""The thread of a line reports larger replies to the loop. The others take at most 32 MiB."""

IN_TRANSIT_FOR: Final = 5.0
"""Seconds for which a reply counts as on its way, because a claim may have crossed it."""


def new_line_name() -> str:
    """Return a name that no other client can guess. It has the length of a session's id."""
    return secrets.token_urlsafe(12)


class LineEnd(Protocol):
    """The socket of a line."""

    @property
    def unsent_bytes(self) -> int:
        """The memory of the replies that the client has not taken yet."""

    def send(self, frame: CallFrame) -> None:
        """Send a reply."""

    def abort(self) -> None:
        """End the connection, and drop what is unsent; called on the event loop."""


class LineRequest(ReceivedCall, eq=False, kw_only=True):
    """A call that has arrived on a line. Its `protocol` is that of the main connection."""

    line: "ServedLine"

    @override
    def answer(self, frame: CallFrame) -> None:
        self.line.finish(self, frame)

    @override
    def refuse(self, error: Refused) -> None:
        # A refusal is stored like a reply. The client may have read it, so no claim may execute.
        self.line.refused_number = self.call.number
        self.answer(encode_failure(self.call.number, error))

    @override
    def push(self, frame: bytes) -> None:
        """Drop a notice. A client that waits for long gets it on the main connection."""


class ServedLine:
    """One line of the connection `main`. `last`, `execution` and `end` need the `mutex`."""

    end: LineEnd
    """Set by the reader of the line."""

    def __init__(self, main: RpcProtocol, dispatcher: ObjectDispatcher, table: "LineTable") -> None:
        assert main.session is not None
        assert main.budget is not None
        self.budget: Final = main.budget
        self.name: Final = new_line_name()
        self.main: Final = main
        self.dispatcher: Final = dispatcher
        self.loop: Final = asyncio.get_running_loop()
        self.active_at = self.loop.time()
        self.mutex: Final = threading.RLock()
        self.last: Final = LastCall()
        self.execution: Execution | None = None
        """The call that is `RUNNING`."""
        self.refused_number: int | None = None
        self._session_id = main.session
        self._table = table

    # Methods for the event loop, and for the thread that reads the line.

    def request_in(self, frames: list[bytes]) -> LineRequest:
        """Return the last call of a socket read; raises `ProtocolError`.

        A client sends a call only after an answer, so the main connection has the earlier ones.
        """
        data = frames[-1]
        call = decode_frame(data)
        if type(call) is not wire.Call or call.object:
            raise ProtocolError("a line carries only calls of its own object")
        self.active_at = now = self.loop.time()
        deadline = deadline_of(call, now)
        is_beyond_limit = len(self.main.in_flight) >= self.main.in_flight_max
        return LineRequest(
            self._session_id, call, data, deadline, self.main, is_beyond_limit, line=self
        )

    def begin(self, request: LineRequest) -> bool:
        """Return whether the line executes a call. The caller holds the mutex."""
        if not self.last.begin(request.call.number):
            return False
        self.main.in_flight[self] = None
        return True

    def finish(self, request: LineRequest, frame: CallFrame) -> None:
        """Store and send the reply of the running call."""
        reply = checked_reply(frame, request)
        with self.mutex:
            if self.last.finish(reply):
                self._forget_execution()
                self.end.send(reply)
                self.active_at = self.loop.time()
        if len(reply) > LARGE_REPLY_BYTES:
            call_on_loop(self.loop, self._table.limit_replies)

    def _forget_execution(self) -> None:
        self.execution = None
        self.main.in_flight.pop(self, None)

    # Methods for the event loop.

    def dispatch(self, request: LineRequest) -> None:
        """Pass a call to the dispatcher, which treats it like one of the main connection."""
        signature = self.dispatcher.interface.methods.get(request.call.method)
        if signature is not None and not signature.fits_line:
            self.close()
            return
        with self.mutex:
            if not self.begin(request):
                return
        execution = self.dispatcher.execute(request, None)
        with self.mutex:
            # The call may have ended already, and a thread may have begun the next one.
            if self.last.state is State.RUNNING and self.last.number == request.call.number:
                self.execution = execution

    def claim(self, number: int, request: Request, session: IncomingSession[Execution]) -> bool:
        """Answer a claim, now or later. Return False if the main connection executes the call."""
        with self.mutex:
            action, reply = self.last.claim(number)
            if action is Action.JOIN:
                assert self.execution is not None
                self.execution.on_refused = partial(self._refuse_joined, number)
                self.dispatcher.join(self.execution, request, session)
                self._forget_execution()
                # A claim that arrives at the limit is not counted yet. It takes the line's place.
                assert isinstance(request, ReceivedCall)
                request.protocol.in_flight[request.call.number] = None
        if action is Action.REPLY and self.end.unsent_bytes:
            self.close()  # The client has stopped reading this copy, which would fill the budget.
        if action is Action.REPLY and number == self.refused_number:
            # A client that has repeated its claim repeats it after each refusal. So the session
            # must not store this one, or the call would wait until its deadline.
            session.withdraw(request.call.number)
            request.answer(renumbered(reply, request.call.number))
        elif action is Action.REPLY:
            self.dispatcher.store_and_send(request, session, renumbered(reply, request.call.number))
        elif action is Action.NONE:
            _answer_unknown(self.dispatcher, request, session)
        return action is not Action.EXECUTE

    def _refuse_joined(self, number: int) -> None:
        with self.mutex:
            self.last.refuse_joined(number)

    def close(self) -> None:
        """Begin no further call, and close the socket. May be called again."""
        if self._table.note_ended(self):
            with self.mutex:
                self.last.close()
                if self.execution is not None:
                    self.dispatcher.adopt(self.execution)  # A server that stops waits for it.
                self.end.abort()
                self.end = _Closed()
            # A draining server waits for the clients that were active a moment ago.
            self.dispatcher.acknowledge(self._session_id, 0)


class _Closed:
    """Replaces the socket of a line that has ended, and frees its memory."""

    unsent_bytes = 0

    def send(self, frame: CallFrame) -> None:
        """Drop the reply. The client claims it on its main connection."""

    def abort(self) -> None:
        """Do nothing."""


class LoopReader:
    """Reads a line on the event loop; a `Receiver`."""

    def __init__(self, line: ServedLine, transport: StreamTransport) -> None:
        self._line = line
        line.end = transport
        transport.replace_receiver(self)

    def frames_received(self, frames: list[bytes]) -> None:
        """See `Receiver`."""
        line = self._line
        try:
            request = line.request_in(frames)
        except ProtocolError:
            line.close()
        else:
            line.dispatcher.workers.queue_arrived()
            line.dispatch(request)

    def connection_closed(self, reason: LiferaftError | None) -> None:
        """See `Receiver`."""
        del reason
        self._line.close()

    def bytes_received(self) -> None:
        """Do nothing. The client hands over a call that takes long."""

    frame_is_slow = sending_paused = sending_resumed = bytes_received


class LineTable:
    """The lines of one server, by their names and the oldest first."""

    def __init__(self) -> None:
        self.open: Final[dict[str, ServedLine]] = {}
        self._ended: dict[str, ServedLine] = {}

    def has_room(self, main: RpcProtocol, spare_connections: int) -> bool:
        """Return whether a client may have a further line."""
        own_count = sum(each.main is main for each in self.open.values())
        return own_count < CLIENT_LINES_MAX and len(self.open) < min(
            LINES_MAX, spare_connections // 2
        )

    def claim(
        self,
        dispatcher: ObjectDispatcher,
        copy: str,
        request: Request,
        session: IncomingSession[Execution],
    ) -> bool:
        """See `ObjectDispatcher.claim`."""
        name, _, digits = copy.partition(" ")
        line = self.open.get(name) or self._ended.get(name)
        is_own = line and line.dispatcher is dispatcher and line.main.session == request.session
        if line and is_own and digits.isdecimal() and len(digits) < 19:
            return line.claim(int(digits), request, session)
        signature = dispatcher.interface.methods.get(request.call.method)
        if signature is not None and signature.is_idempotent:
            return False  # The client may have moved the call here from another server.
        _answer_unknown(dispatcher, request, session)
        return True

    def limit_replies(self) -> None:
        """Drop the replies that exceed a limit: first the oldest of the client that has the most.

        A client does not acknowledge a reply on a line, so a reply on its way is also the stored
        one. Such replies may take a few large frames. One that has not left yet is never dropped,
        because it counts in the `UnsentBudget` instead.
        """
        sent_after = asyncio.get_running_loop().time() - IN_TRANSIT_FOR
        lines = [*self.open.values(), *self._ended.values()]
        held_bytes = Counter[bytes | None]()
        for line in lines:
            held_bytes[line.main.session] += len(line.last.reply)

        def rank(line: ServedLine) -> tuple[int, float]:
            # The newest reply is the one that a claim may cross, even if it is the largest.
            allowed_bytes = FRAME_BYTES_MAX if line.active_at > sent_after else 0
            return max(held_bytes[line.main.session], allowed_bytes), -line.active_at

        kept_bytes = Counter[object]()
        for line in sorted(lines, key=rank):
            dispatcher = line.dispatcher
            memory = dispatcher.memory
            limits: dict[object, int]
            with line.mutex:
                if line.end.unsent_bytes:
                    continue
                if line.active_at > sent_after:
                    frame_bytes_max = max(line.main.frame_bytes_max, FRAME_BYTES_MAX)
                    limits = {"in transit": LARGE_FRAMES_MAX * frame_bytes_max}
                else:
                    limits = {
                        dispatcher: memory.reply_bytes_max - dispatcher.stored_reply_bytes,
                        (dispatcher, line.main.session): memory.session_reply_bytes_max,
                    }
                size_bytes = len(line.last.reply)
                if all(kept_bytes[key] + size_bytes <= limit for key, limit in limits.items()):
                    kept_bytes.update(dict.fromkeys(limits, size_bytes))
                else:
                    line.last.drop_reply()

    def note_ended(self, line: ServedLine) -> bool:
        """Record that a line has ended, and return whether it was open."""
        if self.open.pop(line.name, None) is None:
            return False
        self._ended[line.name] = line
        if len(self._ended) > ENDED_MAX:
            del self._ended[next(iter(self._ended))]
        return True

    def close(self, is_meant: Callable[[ServedLine], bool] = bool) -> None:
        """End some lines, by default all."""
        for line in list(filter(is_meant, self.open.values())):
            line.close()

    def forget(self, is_meant: Callable[[ServedLine], bool] = bool) -> None:
        """End some lines, by default all, and answer no further claim to their calls."""
        self.close(is_meant)
        self._ended = {name: each for name, each in self._ended.items() if not is_meant(each)}

    def sweep(self, now: float) -> None:
        """End the idle lines, and forget those that have been unused for long."""
        self.close(lambda line: now - line.active_at > IDLE_MAX and not line.end.unsent_bytes)
        self.close(lambda line: now - line.active_at > UNREAD_MAX)
        self.limit_replies()
        self.forget(
            lambda line: (
                line.execution is None
                and now - line.active_at
                > IDLE_MAX + seconds_of(line.dispatcher.memory.session_idle_max)
            )
        )


def _answer_unknown(
    dispatcher: ObjectDispatcher, request: Request, session: IncomingSession[Execution]
) -> None:
    failure = encode_failure(request.call.number, OutcomeUnknown(REPLY_DROPPED))
    dispatcher.store_and_send(request, session, failure)
