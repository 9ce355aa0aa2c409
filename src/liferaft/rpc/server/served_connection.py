"""One connection that a server has accepted: its handshake, its access and its lines.

`ServedConnection` answers the handshake, and passes all frames to its `RpcProtocol`. The object's
dispatcher executes the calls (`liferaft.rpc.protocol.dispatch`). A client that breaks the protocol
loses its connection; this logs one warning and affects no one else.
"""

import asyncio
from collections.abc import Callable, Collection, Coroutine
from functools import partial
from typing import Any, Final, Protocol

from liferaft.errors import (
    InterfaceMismatch,
    LiferaftError,
    NoSuchObject,
    ProtocolError,
    Refused,
    SessionExpired,
    Unauthenticated,
)
from liferaft.rpc.protocol.core import RpcProtocol, Side
from liferaft.rpc.protocol.dispatch import Dispatcher, Redirected
from liferaft.rpc.runtime.object_dispatcher import ObjectDispatcher
from liferaft.rpc.server.access import AccessControl, token_digest
from liferaft.rpc.server.connections import ConnectionTable
from liferaft.rpc.server.limits import Limits
from liferaft.rpc.server.line_threads import give_to_thread
from liferaft.rpc.server.lines import (
    CLIENT_LINES_MAX,
    LINES_MAX,
    LineTable,
    LoopReader,
    ServedLine,
    new_line_name,
)
from liferaft.rpc.server.objects import ObjectTable, description_for, table_methods_for
from liferaft.rpc.server.sessions import SessionTable
from liferaft.rpc.server.withheld import WithheldLog
from liferaft.rpc.transport.address import Address
from liferaft.rpc.transport.base import Transport
from liferaft.rpc.transport.stream import StreamTransport
from liferaft.rpc.wire import frames as wire
from liferaft.rpc.wire.buffers import CallFrame
from liferaft.rpc.wire.codec import abridge_handshake, encode
from liferaft.system.durations import seconds_of

REJECT_WITHIN: Final = 0.1
"""Seconds after which a rejected connection is aborted.

A graceful close waits until all frames have left, but the server needs the file descriptor back.
"""

UNAUTHENTICATED_FRAMES_MAX: Final = 128
UNAUTHENTICATED_BYTES_MAX: Final = 2 * wire.RECEIVED_BYTES_MIN
"""What a connection without access may send in total. That suffices for a handshake with many lost
frames, and for the question of a node whether it was removed."""
UNAUTHENTICATED_DECODED_BYTES_MAX: Final = 2 * 1024
"""Of a larger frame without access, the server decodes only what it needs for its refusal."""


class Owner(Protocol):
    """The parts of a `server.Server` that its connections use."""

    loop: asyncio.AbstractEventLoop
    limits: Limits
    incarnation: bytes
    members: bytes
    is_draining: bool
    is_registering: bool
    registered_as: str
    cluster: Callable[[], str]
    predecessors: Callable[[], Collection[str]]
    redirect_reason: Callable[[], str]
    on_refused: Callable[[str, str], None]
    access: AccessControl
    objects: ObjectTable
    connections: "ConnectionTable[ServedConnection]"
    sessions: SessionTable
    lines: LineTable
    node_lines: "dict[ServedConnection, ServedConnection]"
    withheld: WithheldLog

    @property
    def address(self) -> Address:
        """The server's address."""

    @property
    def is_running(self) -> bool:
        """Whether connections are accepted."""

    def refuses(self, session: bytes, dispatcher: Dispatcher) -> bool:
        """Whether a session is refused because the server is draining."""

    def bound(self, served: "ServedConnection", session: bytes, dispatcher: Dispatcher) -> int:
        """Record that a connection has bound an object; return the epoch of its session."""

    def remove(self, served: "ServedConnection") -> None:
        """Remove a closed connection from the tables."""

    def close_node_lines(self, main: "ServedConnection") -> None:
        """End the lines to replicated objects that belong to a main connection."""

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        """Run a coroutine in a task that is cancelled when the server stops."""

    def warn(self, peer: str, what: str) -> None:
        """Log a client's protocol violation."""


class ServedConnection:
    """One accepted connection: answers the handshake, and runs the server's `RpcProtocol`."""

    def __init__(self, server: Owner, transport: Transport) -> None:
        loop = server.loop
        self.transport = transport
        self.received_at = loop.time()
        self._protocol = RpcProtocol(
            Side.SERVER,
            peer=transport.peer,
            send=transport.send,
            flush=transport.flush,
            clock=loop.time,
            on_answer=self._callback_answered,
            on_control=self._control,
            frame_bytes_max=server.limits.frame_bytes_max,
            in_flight_max=server.limits.in_flight_max,
            redirect_reason=server.redirect_reason,
            on_withheld=server.withheld.log,
        )
        self.follows_members = False
        """Whether the client has bound a replicated object, and so may move to any node."""
        self._has_access = False
        # What the client has sent while it had no access.
        self._unauthenticated_frames = 0
        self._unauthenticated_bytes = 0
        self._token_digest = ""
        # Why the client's credentials are not accepted; empty if they are.
        self._refusal = ""
        self._server = server
        self._binding: set[str] = set()
        self._is_ended = False
        # Whether the client has asked for a line, after which it can bind nothing.
        self._is_attached = False
        # The objects that this connection has bound, and to which any client may open lines.
        self._with_lines: dict[str, ObjectDispatcher] = {}
        timeout = seconds_of(server.limits.handshake_timeout)
        self._handshake_timer = loop.call_later(timeout, self._handshake_late)

    @property
    def session(self) -> bytes | None:
        """The client's session; None before its `Hello`."""
        return self._protocol.session

    @property
    def is_paused(self) -> bool:
        """Whether the server reads nothing, because the client has not taken its replies yet."""
        return self._protocol.is_sending_paused

    # Events of the connection.

    def frames_received(self, frames: list[bytes]) -> None:
        """See `Receiver`."""
        if self._is_ended:
            return
        server = self._server
        for dispatcher in self._with_lines.values():
            dispatcher.workers.queue_arrived()
        self.received_at = now = server.loop.time()
        try:
            if self._has_access:
                self._protocol.receive(frames, now)
            else:
                self._receive_unauthenticated(frames, now)
        except ProtocolError as error:
            server.warn(self.transport.peer, str(error))
            self.end("the client sent an invalid frame", is_final=False)

    def _receive_unauthenticated(self, frames: list[bytes], now: float) -> None:
        """Process frames one by one, until one of them gives access; raises `ProtocolError`."""
        for place, data in enumerate(frames):
            if self._is_ended:
                return
            if self._has_access:
                self._protocol.receive(frames[place:], now)
                return
            self._unauthenticated_frames += 1
            self._unauthenticated_bytes += len(data)
            if (
                self._unauthenticated_frames > UNAUTHENTICATED_FRAMES_MAX
                or self._unauthenticated_bytes > UNAUTHENTICATED_BYTES_MAX
            ):
                raise ProtocolError("it sent too much without having access")
            is_cheap = len(data) <= UNAUTHENTICATED_DECODED_BYTES_MAX
            self._protocol.receive([data if is_cheap else abridge_handshake(data)], now)

    def connection_closed(self, reason: LiferaftError | None) -> None:
        """See `Receiver`."""
        if isinstance(reason, ProtocolError):
            self._server.warn(self.transport.peer, str(reason))
        self._set_ended()
        self._protocol.close()
        self._server.remove(self)

    def bytes_received(self) -> None:
        """See `Receiver`."""
        self.received_at = self._server.loop.time()

    def frame_is_slow(self) -> None:
        """See `Receiver`."""
        if self._has_access:
            self._protocol.report_slow_frame()

    def sending_paused(self) -> None:
        """See `Receiver`. The transport stops reading from the client until sending resumes."""
        self._protocol.is_sending_paused = True

    def sending_resumed(self) -> None:
        """See `Receiver`."""
        self._protocol.is_sending_paused = False
        self.received_at = self._server.loop.time()

    def end(self, reason: str, *, is_final: bool) -> None:
        """Send a `Goodbye` and close the connection."""
        if not self._is_ended:
            self.transport.send(encode(wire.Goodbye(reason, is_final)))
            self._set_ended()
            self.transport.close()

    def _set_ended(self) -> None:
        self._is_ended = True
        self._handshake_timer.cancel()
        if self._with_lines:
            self._server.lines.close(lambda line: line.main is self._protocol)
        self._server.close_node_lines(self)

    def send(self, frame: CallFrame) -> None:
        """Send a frame. If the connection is closed, the client reconnects and resends."""
        if not self._is_ended:
            self.transport.send(frame)

    def check_access(self) -> None:
        """Close the connection if its credentials no longer give it the same access.

        The client learns the reason, or gets its new roles, when it connects again.
        """
        if self.session is None:
            return
        roles, refusal = self._server.access.roles_of(self.transport, self._token_digest)
        if roles != self._protocol.roles or refusal != self._refusal:
            self.end("the client's access has changed", is_final=False)
            # A client that reads nothing could delay the close, and its queries would stay.
            self._server.loop.call_later(REJECT_WITHIN, self.transport.abort)

    # Frames.

    def _control(self, frame: wire.Frame, _now: float) -> None:
        if self._is_attached:
            return
        if isinstance(frame, wire.Hello):
            self._hello(frame)
        elif isinstance(frame, wire.Attach):
            self._attach(frame)
        elif isinstance(frame, wire.Bind):
            self._bind(frame)
        else:
            assert isinstance(frame, wire.Goodbye), "the protocol has handled all other frames"
            self._goodbye(frame)

    def _hello(self, frame: wire.Hello) -> None:
        if frame.protocol != wire.PROTOCOL_NAME or len(frame.session) != wire.SESSION_BYTES:
            raise ProtocolError("the first frame is not a valid Hello")
        if frame.version != wire.PROTOCOL_VERSION:
            version = wire.PROTOCOL_VERSION
            self.end(f"this server speaks version {version} only", is_final=True)
            return
        if self._protocol.session is not None and self._protocol.session != frame.session:
            raise ProtocolError("a second session over one connection")
        server = self._server
        # Only the first `Hello` counts. With a second token, a client could keep the objects that
        # it has bound with the first one, and escape the revocation of that one.
        if self._protocol.session is None:
            server.access.reload_tokens()
            digest = self._token_digest = token_digest(frame.token)
            self._protocol.session = frame.session
            self._protocol.roles, self._refusal = server.access.roles_of(self.transport, digest)
            self._protocol.may_still_call = partial(server.access.may_call, self.transport, digest)
            if not self._refusal:
                self._has_access = True
                server.connections.note_access(self)
                self.transport.limit_frames(
                    max(server.limits.frame_bytes_max, wire.RECEIVED_BYTES_MIN)
                )
        self.send(
            encode(wire.Welcome(frame.version, server.incarnation, server.limits.frame_bytes_max))
        )

    def _attach(self, frame: wire.Attach) -> None:
        """Become a line of the session's main connection, or else close without an answer."""
        if self._protocol.bound or self._binding:
            raise ProtocolError("a connection that has bound an object cannot become a line")
        server = self._server
        transport = self.transport
        self._is_attached = True
        main = self._main()
        if main is not None and (name := main.new_node_line(frame, self._protocol)):
            self._handshake_timer.cancel()
            server.connections.note_established(self)
            server.node_lines[self] = main
            self.send(encode(wire.Attached(name)))
            return
        line = None if main is None else main.new_line(frame.object)
        self._set_ended()
        if line is None or not isinstance(transport, StreamTransport):
            transport.abort()
            return
        transport.send(encode(wire.Attached(line.name)))
        if not (frame.has_thread and give_to_thread(line, transport)):
            server.remove(self)
            LoopReader(line, transport)
        server.lines.open[line.name] = line
        self._protocol.close()

    def _main(self) -> "ServedConnection | None":
        """Return the connection whose line this one may become."""
        server = self._server
        if self._has_access and not self._is_ended and server.is_running and not server.is_draining:
            for main in reversed(server.connections.clients):
                if main.session == self.session:
                    is_same = main.has_credentials(self._token_digest, self.transport)
                    return main if is_same else None
        return None

    def has_credentials(self, token_digest: str, transport: Transport) -> bool:
        """Return whether this connection is open, and has these credentials.

        A line must have the same, because a revocation ends lines only with their main connection.
        """
        return (
            token_digest == self._token_digest
            and transport.certificate == self.transport.certificate
            and not self._is_ended
        )

    def new_line(self, name: str) -> ServedLine | None:
        """Return a line to a served object, if this connection may have a further one."""
        server = self._server
        dispatcher = self._with_lines.get(name)
        if dispatcher and server.lines.has_room(self._protocol, server.connections.spare_count):
            return ServedLine(self._protocol, dispatcher, server.lines)
        return None

    def new_node_line(self, frame: wire.Attach, line: RpcProtocol) -> str:
        """Let `line` call a replicated object, and return its name; or "" if that is not allowed.

        A line for queries numbers its calls itself, so its name takes the place of its session.
        """
        owners = list(self._server.node_lines.values())
        count_max = min(LINES_MAX, self._server.connections.spare_count // 2)
        dispatcher = self._protocol.bound.get(frame.object)
        has_room = len(owners) < count_max and owners.count(self) < CLIENT_LINES_MAX
        if not has_room or dispatcher is None or not dispatcher.is_durable:
            return ""
        line_name = new_line_name()
        if not frame.is_for_commands:
            line.session = line_name.encode()
        line.main = self._protocol
        line.budget = self._protocol.budget
        line.bind(frame.object, dispatcher)
        return line_name

    def _bind(self, frame: wire.Bind) -> None:
        if len(frame.object) > wire.NAME_CHARACTERS_MAX:
            raise ProtocolError(f"the name of an object with {len(frame.object)} characters")
        if frame.registered_as not in ("", self._server.registered_as):
            # This comes before the credentials, whose refusal would end the client's search. So the
            # answer does not reveal the server's own name.
            text = "the server at this address is not registered under the requested name"
            self.send(encode(wire.Unbound(frame.object, wire.OTHER_SERVER, text)))
            return
        if frame.cluster not in ("", self._server.cluster(), *self._server.predecessors()):
            # This also comes before a redirect, which would lead deeper into the wrong cluster.
            text = (
                "the server does not belong to the cluster that this stub has used. If that cluster"
                " was replaced on purpose, as by `liferaft up --reset`, restart this program"
            )
            self.send(encode(wire.Unbound(frame.object, wire.OTHER_SERVER, text)))
            return
        if self._server.is_registering:
            self.end("the server waits until its cluster has registered it", is_final=False)
            return
        if frame.object in self._binding:
            return  # a duplicate `Bind`; the original is still being processed
        self._binding.add(frame.object)
        self._server.spawn(self._admit(frame))

    async def _admit(self, frame: wire.Bind) -> None:
        session = self.session
        asked = frame.object
        assert session is not None
        try:
            if self._refusal and asked not in self._server.objects.public_names:
                self._server.on_refused(self.transport.peer, self._refusal)
                raise Unauthenticated(self._refusal)
            self._server.objects.refuse_orphan(session)
            name, dispatcher = self._server.objects.find(asked, frame)
            description = description_for(frame, dispatcher, self._protocol.roles)
            if self._server.refuses(session, dispatcher):
                self.end("the server stops", is_final=False)
                return
            is_reserved = self._server.objects.is_reserved_for(name, self._protocol.roles)
            if self._has_access and not is_reserved:
                self._server.connections.admit_client(self, self._server.address)
            # Treat a duplicate `Bind` as a resumption, so that it cannot reopen a session that has
            # expired meanwhile.
            is_resumed = frame.is_resumed or asked in self._protocol.bound
            await dispatcher.admit(session, is_resumed=is_resumed, send=self.send)
            self._protocol.bind(asked, dispatcher)
            self._protocol.bind(name, dispatcher)
            self._protocol.table_methods[dispatcher] = table_methods_for(frame, dispatcher)
            # A refused client keeps the limits of a handshake, so that it cannot hold connections.
            if self._has_access:
                self._handshake_timer.cancel()
                self._server.connections.note_established(self)
            epoch = self._server.bound(self, session, dispatcher)
            if is_reserved:
                self.transport.prefer()
            if not name.startswith("_") and isinstance(self.transport, StreamTransport):
                self._protocol.budget = self.transport.budget
            is_durable = dispatcher.is_durable
            cluster = ""
            if is_durable:
                self.transport.use_large_batches()
                cluster = self._server.cluster()
            thread_methods = None
            if self._has_access and isinstance(dispatcher, ObjectDispatcher) and dispatcher.claim:
                self._with_lines[name] = dispatcher
                thread_methods = tuple(dispatcher.thread_methods)
            elif is_durable:
                methods = dispatcher.interface.methods
                thread_methods = tuple(key for key, each in methods.items() if each.is_query)
            answer: wire.Frame = wire.Bound(
                asked,
                name,
                is_durable,
                epoch,
                description,
                cluster,
                thread_methods,
                has_command_lines=is_durable,
            )
        except InterfaceMismatch as error:
            answer = wire.Unbound(asked, "mismatch", str(error))
        except Redirected as elsewhere:
            answer = self._protocol.redirect(0, elsewhere.address)
        except SessionExpired as error:
            answer = wire.Unbound(asked, wire.EXPIRED, str(error))
        except NoSuchObject as error:
            answer = wire.Unbound(asked, "missing", str(error))
        except Refused as error:
            answer = wire.Unbound(asked, type(error).__name__, str(error))
        finally:
            self._binding.discard(asked)
            self._server.connections.release_if_unbound(self)
        self.send(encode(answer))
        if isinstance(answer, wire.Bound) and answer.cluster:
            self.follows_members = True
            self.send(self._server.members)
        if self._server.is_draining:
            self.send(encode(wire.Leaving()))

    def _callback_answered(self, frame: wire.Frame, _now: float) -> None:
        # The frame does not say which object made the callback, so pass it to every bound object.
        assert self._protocol.session is not None
        for dispatcher in self._protocol.session_dispatchers:
            dispatcher.answered(self._protocol.session, frame)

    def _goodbye(self, frame: wire.Goodbye) -> None:
        if frame.is_final and self.session is not None and self._protocol.session_dispatchers:
            self._server.sessions.end(self.session, is_final=True)
        self._set_ended()
        self.transport.close()

    def _handshake_late(self) -> None:
        self._server.warn(self.transport.peer, "no handshake in time")
        self.end("the handshake took too long", is_final=False)
