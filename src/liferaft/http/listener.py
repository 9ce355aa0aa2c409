"""`Listener`: accepts connections for uvicorn, and limits what an unfinished request can hold.

uvicorn has no time limit for a request, and the event loop accepts connections until the process
has no file left. So this module accepts them itself. Each connection is in one of these states:

- *new*: it has not yet finished the TLS handshake and its first headers, or the preface of HTTP/2.
- *waiting*: the server waits for the client's next request or its body, or until it reads.
- *busy*: the server works on a complete request, or the connection uses HTTP/2.

When there is no room for a further connection, the oldest new one is closed, or the one that has
waited longest. A busy one never is, so long calls and streams continue.
"""

import asyncio
import contextlib
import errno
import itertools
import logging
import math
import socket
import ssl
import struct
from collections.abc import Callable
from typing import Any, Final, NamedTuple, cast

import h11
import uvicorn
from typing_extensions import override
from uvicorn.protocols.http.h11_impl import H11Protocol

from liferaft.rpc.transport.descriptors import connections_max
from liferaft.rpc.transport.tls_session import TlsSession
from liferaft.rpc.transport.tls_stream import TlsStream
from liferaft.system.tasks import log_failure

REQUEST_TIMEOUT: Final = 10.0
"""Seconds for the TLS handshake, for the headers, and for each `PROGRESS_BYTES` of a body."""
PROGRESS_BYTES: Final = 10 * 1024
AHEAD_BYTES_MAX: Final = 256 * 1024
"""Bytes of further requests that a client may send while the app works on a request. The server
must keep reading to notice that a client has left, so it closes a connection that sends more."""

NEW_MAX: Final = 1024
"""An unfinished TLS handshake takes about 55 KiB."""
GRACE: Final = 5.0
GRACE_WITHOUT_FILES: Final = 1.0
"""Seconds for which a connection is not closed to make room. Further clients wait in the kernel.
Otherwise many clients that return at once would displace each other. With few files that wait is
longer, so a connection then gets only three round trips of 300 ms."""

ACCEPTS_MAX: Final = 16
"""Connections per iteration of the event loop. With one, a busy server would hardly accept any.
A closed connection keeps its file until the next iteration, so many would take the last files."""
RETRY_PAUSE: Final = 0.02

_HTTP2: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
_FRAME_HEADER_BYTES: Final = 9
_FRAME_BYTES_MAX: Final = 16 * 1024

_log: Final = logging.getLogger("liferaft.http")


class Listener:
    """Serves the app of a uvicorn server until `close`, with limits on unfinished requests.

    Create it on the event loop, and give the server no socket of its own.

    Args:
        server: its configuration must be loaded.
        listening: a listening TCP socket, which `close` closes.
        tls: returns the context for the next handshake.
        admit: returns whether a connection may stay, after its handshake and before it is read.
        forget: called when a connection that was passed to `admit` has ended.
        accept_http2: returns a connected protocol for a client that has sent the preface of
            HTTP/2. Its method `shutdown` ends it in order.
    """

    def __init__(
        self,
        server: uvicorn.Server,
        listening: socket.socket,
        *,
        tls: Callable[[], ssl.SSLContext] | None = None,
        admit: Callable[[asyncio.Transport], bool] | None = None,
        forget: Callable[[asyncio.Transport], None] | None = None,
        accept_http2: Callable[[asyncio.Transport], asyncio.Protocol] | None = None,
    ) -> None:
        self._options = _Options(server, tls, admit, forget, accept_http2)
        self._connections = _Connections()
        listening.setblocking(False)
        self._accepting = asyncio.create_task(self._accept_all(listening))
        self._accepting.add_done_callback(lambda _: listening.close())
        log_failure(self._accepting, _log, "the HTTP server accepts no more connections")

    def close(self) -> None:
        """Stop listening, and end each connection after its present requests."""
        if self._accepting.cancel():
            for connection in list(self._connections.open):
                connection.shutdown()

    async def _accept_all(self, listening: socket.socket) -> None:
        for count in itertools.count(1):
            try:
                accepted = await _accept(listening)
            except OSError as error:
                _log.debug("a connection could not be accepted: %s", error)
                if error.errno == errno.EMFILE:  # Responses can keep further files open.
                    self._connections.drop_oldest(is_out_of_files=True)
                await asyncio.sleep(RETRY_PAUSE)
                continue
            _Connection(accepted, self._connections, self._options)  # It adds itself.
            await self._connections.ensure_free_slot()
            if count % ACCEPTS_MAX == 0:
                await asyncio.sleep(0)


async def _accept(listening: socket.socket) -> socket.socket:
    try:
        return listening.accept()[0]  # uvloop would wait for the next iteration in any case.
    except BlockingIOError:
        return (await asyncio.get_running_loop().sock_accept(listening))[0]


class _Options(NamedTuple):
    server: uvicorn.Server
    tls: Callable[[], ssl.SSLContext] | None
    admit: Callable[[asyncio.Transport], bool] | None
    forget: Callable[[asyncio.Transport], None] | None
    accept_http2: Callable[[asyncio.Transport], asyncio.Protocol] | None


class _Connections:
    """The connections of a listener. `new` is in order of arrival, `waiting` of last activity."""

    def __init__(self) -> None:
        self.open: set[_Connection] = set()
        self.new: dict[_Connection, None] = {}
        self.waiting: dict[_Connection, None] = {}
        self._open_max = connections_max() or math.inf

    def mark_busy(self, connection: "_Connection") -> None:
        self.new.pop(connection, None)
        self.waiting.pop(connection, None)

    def remove(self, connection: "_Connection") -> None:
        self.mark_busy(connection)
        self.open.discard(connection)

    async def ensure_free_slot(self) -> None:
        """Return when the connections are within their limits."""
        while len(self.new) > NEW_MAX or len(self.open) > self._open_max:
            if not self.drop_oldest(is_out_of_files=len(self.open) > self._open_max):
                await asyncio.sleep(RETRY_PAUSE)

    def drop_oldest(self, *, is_out_of_files: bool) -> bool:
        """Close one connection if its grace has ended, and return whether it had."""
        if is_out_of_files:
            # The larger group gives way, so that a flood of one kind cannot displace the other.
            group, grace = max(self.new, self.waiting, key=len), GRACE_WITHOUT_FILES
        else:
            group, grace = self.new, GRACE
        oldest = next(iter(group), None)
        if oldest is not None and oldest.is_silent:
            grace = GRACE_WITHOUT_FILES  # A real client sends its first bytes at once.
        # Activity does not renew the grace, or a byte each second would keep all room.
        if oldest is None or asyncio.get_running_loop().time() < oldest.accepted_at + grace:
            return False
        self.remove(oldest)
        oldest.drop()
        return True


class _Connection(asyncio.Protocol):
    """Chooses the protocol of a socket by its first bytes, and passes everything on to it."""

    def __init__(
        self, accepted: socket.socket, connections: _Connections, options: _Options
    ) -> None:
        self._accepted = accepted
        self._connections = connections
        self._options = options
        self._loop = asyncio.get_running_loop()
        self.accepted_at: Final = self._loop.time()
        self._transport: asyncio.Transport
        self._socket: asyncio.Transport | None = None
        self._is_dropped = False
        self._first = b""
        self._chosen: Any = None
        self._body_bytes = 0
        self._lost = asyncio.Event()
        self._timer: asyncio.TimerHandle | None = None
        self._task = asyncio.create_task(self._run(accepted))
        log_failure(self._task, _log, "an HTTP connection was closed")
        connections.open.add(self)
        connections.new[self] = None

    @property
    def is_silent(self) -> bool:
        """Whether no byte has arrived."""
        if isinstance(self._socket, TlsStream):
            return not self._socket.handshake_bytes
        return self._chosen is None and not self._first

    def drop(self) -> None:
        """Close the connection at once."""
        self._is_dropped = True
        if self._socket is not None and not self._lost.is_set():
            self._socket.abort()

    def shutdown(self) -> None:
        """End the connection after its present requests."""
        if self._chosen is None:
            self.drop()
        elif not self._transport.is_closing():
            self._chosen.shutdown()

    async def _run(self, accepted: socket.socket) -> None:
        # The TLS of asyncio would take 256 KiB for each connection, before its first byte.
        tls = self._options.tls
        stream = None if tls is None else TlsStream(self, TlsSession(tls(), server_name=None))
        try:
            transport, _ = await self._loop.connect_accepted_socket(
                lambda: stream or self, accepted
            )
            self._socket = stream or transport
            if self._is_dropped:
                return
            if stream is None or await stream.wait_handshake() is None:
                await self._lost.wait()
        except OSError as error:
            _log.debug("a connection could not be accepted: %s", error)
            accepted.close()
        finally:
            self._stop_clock()
            self._connections.remove(self)
            self.drop()

    def _start_clock(self) -> None:
        if self._timer is None:
            self._timer = self._loop.call_later(REQUEST_TIMEOUT, self.drop)

    def _stop_clock(self) -> None:
        self._body_bytes = 0
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _follow(self) -> None:
        """Update the state and the clock after an event of HTTP/1.1."""
        http: _Http1 = self._chosen
        if not http.has_request or self not in self._connections.open:
            return
        self._connections.mark_busy(self)
        ahead_bytes = len(http.conn.trailing_data[0])
        # A client that sends requests ahead could otherwise stay busy for ever.
        if not http.is_working or http.flow.write_paused or ahead_bytes:
            self._connections.waiting[self] = None
        if http.is_working and ahead_bytes > AHEAD_BYTES_MAX:
            self.drop()
            return
        if http.is_working:
            # uvicorn pauses at the first byte of the next request, and would miss a reset.
            http.flow.resume_reading()
        # Between two requests uvicorn's own timer runs, but the first byte stops that one.
        is_timed = not http.is_working and http.timeout_keep_alive_task is None
        # A closing connection expects no request, and may still send the end of its response.
        is_timed = is_timed and not self._transport.is_closing()
        if not is_timed or self._body_bytes >= PROGRESS_BYTES:
            self._stop_clock()
        if is_timed:
            self._start_clock()

    def _choose(self, first: bytes) -> Any:
        """Return the connected protocol, or None if more bytes are needed."""
        accept_http2 = self._options.accept_http2
        if accept_http2 is None or not _HTTP2.startswith(first[: len(_HTTP2)]):
            http = _Http1(self._options.server, self._accepted, self._follow)
            http.connection_made(self._transport)
            http.scheme = "http" if self._options.tls is None else "https"
            return http
        # The preface ends with one frame, which begins with its length (RFC 9113, 3.4 and 4.1).
        frame = first[len(_HTTP2) :]
        if len(frame) < _FRAME_HEADER_BYTES + min(int.from_bytes(frame[:3]), _FRAME_BYTES_MAX):
            return None
        self._stop_clock()
        self._connections.mark_busy(self)
        return accept_http2(self._transport)

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._start_clock()  # Until now, the limit of `TlsStream` has applied.
        if self._options.admit is not None and not self._options.admit(self._transport):
            self._transport.abort()

    @override
    def data_received(self, data: bytes) -> None:
        if self._chosen is None:
            data = self._first = self._first + data
            self._chosen = self._choose(data)
            if self._chosen is None:
                return
            self._first = b""
        if isinstance(self._chosen, _Http1) and self._chosen.wants_body:
            self._body_bytes += len(data)
        self._chosen.data_received(data)

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        self._lost.set()
        if self._options.forget is not None:
            self._options.forget(self._transport)
        if self._chosen is not None:
            self._chosen.connection_lost(exc)

    @override
    def pause_writing(self) -> None:
        self._chosen.pause_writing()

    @override
    def resume_writing(self) -> None:
        self._chosen.resume_writing()


class _Http1(H11Protocol):
    """uvicorn's HTTP/1.1, which calls `on_change` when it may begin or end to wait for the client.

    Its other implementation, httptools, does not limit the size of the headers.
    """

    def __init__(
        self, server: uvicorn.Server, accepted: socket.socket, on_change: Callable[[], None]
    ) -> None:
        super().__init__(server.config, server.server_state, app_state={})
        self.ws_protocol_class = None  # A WebSocket would take the connection from the listener.
        self._accepted = accepted
        self._on_change = on_change

    @property
    def has_request(self) -> bool:
        """Whether the headers of the first request are complete."""
        return bool(self.cycle)  # It is None until then, although uvicorn's type omits that.

    @property
    def wants_body(self) -> bool:
        """Whether a body is arriving that the app may read. After the response it is discarded."""
        return self.conn.their_state is h11.SEND_BODY and not self.cycle.response_complete

    @property
    def is_working(self) -> bool:
        """Whether the app has a complete request, and has not finished its response."""
        return not self.cycle.more_body and not self.cycle.response_complete

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        self._reset_at_exit(is_on=False)  # A reset would drop the unsent end of the response.
        # After a reset uvicorn leaves this timer, which keeps the buffers until it expires.
        self._unset_keepalive_if_required()

    @override
    def handle_events(self) -> None:
        super().handle_events()
        self._reset_at_exit(is_on=True)
        self._on_change()

    def _reset_at_exit(self, *, is_on: bool) -> None:
        """Choose whether the kernel resets a connection of HTTP/1.0 if this process is killed.

        In that version, which nginx uses by default, a normal close marks the end of a stream.
        """
        if self.has_request and self.scope["http_version"] == "1.0":
            linger = struct.pack("ii", is_on, 0)
            with contextlib.suppress(OSError):  # The client may have reset the socket already.
                self._accepted.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)

    @override
    def on_response_complete(self) -> None:
        super().on_response_complete()
        self._on_change()

    @override
    def pause_writing(self) -> None:
        super().pause_writing()
        self._on_change()

    @override
    def resume_writing(self) -> None:
        super().resume_writing()
        self._on_change()

    @override
    def send_400_response(self, msg: str) -> None:
        if self.conn.our_state is h11.IDLE:
            super().send_400_response(msg)
        else:
            # The body is malformed. uvicorn would try to answer twice, and log a traceback.
            self.cycle.disconnected = True
            self.cycle.message_event.set()
            self.transport.close()
