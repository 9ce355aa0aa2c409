"""/livez, /readyz and /metrics of a node, for Kubernetes and Prometheus.

The server runs on threads of its own, so a slow client never delays Raft, and /livez answers while
the event loop is stuck. One thread reads all requests, and only a complete one gets a thread for
its response. The loop only copies its counters, at most once per `CACHE_SECONDS`. The responses
contain no data of the hosted objects except the gauges that their classes publish, so they need no
token and accept any `Host`.
"""

import asyncio
import concurrent.futures
import io
import logging
import re
import selectors
import socket
import threading
import time
from collections.abc import Coroutine
from contextlib import suppress
from http.server import BaseHTTPRequestHandler
from typing import Any, Final, NamedTuple, TypeVar, cast

from typing_extensions import override

from liferaft.cluster.status.recorder import Recorder
from liferaft.errors import ConfigurationError, Refused
from liferaft.node.process_status import ProcessStatus
from liferaft.node.watchdog import STUCK_AFTER
from liferaft.rpc.transport.address import parse_address
from liferaft.rpc.transport.descriptors import close_on_fork
from liferaft.rpc.transport.exposure import Exposure
from liferaft.rpc.transport.tcp import open_listener
from liferaft.system.resources import open_files_max

ResultT = TypeVar("ResultT")

CACHE_SECONDS: Final = 0.25
LOOP_TIMEOUT: Final = 2.0
SOCKET_TIMEOUT: Final = 10.0
"""Seconds for a whole request, and again for reading the response."""
REQUEST_BYTES_MAX: Final = 16 * 1024
PIECES_MAX: Final = 32
"""The reads for one request. A client that sends single bytes must not occupy the GIL."""

CONNECTIONS_MAX: Final = 16
"""Beyond this number the oldest connection is closed, so that idle ones cannot block a probe. These
connections take from `descriptors.OTHER_FILES`, which the log needs too."""
CONNECTIONS_MAX_WITH_MANY_FILES: Final = 512
MANY_FILES: Final = 16_384
"""With this limit of open files, the node's clients cannot need all of them."""

ROUND_PAUSE: Final = 0.002
"""Seconds after each round of accepting and reading. All threads share the GIL with the event loop,
so a flood must not get much of it. The pause is short, because a probe waits in the kernel behind
all other connections."""
POLL_INTERVAL: Final = 0.5

_log: Final = logging.getLogger("liferaft.node")


class _Request(NamedTuple):
    client: Any
    deadline: float
    pieces: list[bytes]


class Endpoints:
    """Listens at `address` until `stop`. Create it on the node's event loop.

    Raises `AddressError` if it cannot listen, and `ConfigurationError` without prometheus-client.
    """

    def __init__(self, address: str, recorder: Recorder) -> None:
        try:
            from liferaft.node.metrics import exposition  # noqa: PLC0415 - an extra
        except ModuleNotFoundError as error:
            raise ConfigurationError(
                f"--http-listen needs the package {error.name}: pip install 'liferaft[prometheus]'"
            ) from error
        exposure = Exposure(name="--http-listen", serves_data=False)
        self._listening = open_listener(parse_address(address), exposure)
        self._listening.setblocking(False)
        self.server_address: Final = self._listening.getsockname()
        self.process: ProcessStatus | None = None
        """None until the node has read its data directory."""
        self._exposition = exposition
        self._recorder = recorder
        self._loop = asyncio.get_running_loop()
        # The node forks to write a snapshot, and that process must not keep the port.
        self._closed = close_on_fork(self._listening.fileno())
        has_many_files = (open_files_max() or MANY_FILES) >= MANY_FILES
        self._open_max = CONNECTIONS_MAX_WITH_MANY_FILES if has_many_files else CONNECTIONS_MAX
        self._selector = selectors.DefaultSelector()
        self._selector.register(self._listening, selectors.EVENT_READ)
        # Both are in order of arrival.
        self._unfinished: dict[socket.socket, _Request] = {}
        self._answering: dict[socket.socket, None] = {}
        self._is_stopped = False
        self._collecting = threading.Lock()
        self._metrics, self._metrics_until = b"", 0.0
        self._thread = threading.Thread(target=self._serve, name="liferaft-http", daemon=True)
        self._thread.start()

    async def stop(self) -> None:
        """Stop listening."""
        self.process = None
        self._is_stopped = True
        await asyncio.to_thread(self._thread.join)
        self._closed()

    def respond(self, path: str) -> tuple[int, bytes]:
        """Return the status and the body for a path."""
        if path not in ("/livez", "/readyz", "/metrics"):
            return 404, b"this port serves /livez, /readyz and /metrics\n"
        if (blocked := time.monotonic() - self._recorder.ticked_at) > STUCK_AFTER:
            return 503, b"the event loop has been blocked for %d s\n" % blocked
        # A failed /livez causes a restart, so it must depend neither on the recovery nor on other
        # nodes.
        if path == "/livez":
            return 200, b"ok\n"
        if (process := self.process) is None:
            return 503, b"the node is starting or stopping\n"
        try:
            if path == "/metrics":
                return 200, self._collect(process)
            reason = self._on_loop(process.report())[0].not_ready
        except (TimeoutError, Refused, concurrent.futures.CancelledError):
            return 503, b"the node is busy or stopping\n"
        return 503 if reason else 200, f"{reason or 'ok'}\n".encode()

    def _collect(self, process: ProcessStatus) -> bytes:
        with self._collecting:
            if time.monotonic() >= self._metrics_until:
                self._metrics = self._exposition(*self._on_loop(process.metrics()))
                self._metrics_until = time.monotonic() + CACHE_SECONDS
            return self._metrics

    def _on_loop(self, work: Coroutine[Any, Any, ResultT]) -> ResultT:
        return asyncio.run_coroutine_threadsafe(work, self._loop).result(LOOP_TIMEOUT)

    def _serve(self) -> None:
        with self._listening, self._selector:
            while not self._is_stopped:
                for key, _ in self._selector.select(POLL_INTERVAL):
                    if key.fileobj is self._listening:
                        self._accept()
                    else:
                        self._read(cast("socket.socket", key.fileobj))
                self._close_oldest()
                time.sleep(ROUND_PAUSE)
            for connection in list(self._unfinished):
                self._take(connection).close()

    def _accept(self) -> None:
        if len(self._answering) > CONNECTIONS_MAX:
            return  # Their threads wait for the event loop, and keep their files meanwhile.
        try:
            connection, client = self._listening.accept()
        except OSError as error:
            _log.debug("an HTTP connection could not be accepted: %s", error)
            return
        connection.setblocking(False)
        deadline = time.monotonic() + SOCKET_TIMEOUT
        self._unfinished[connection] = _Request(client, deadline, [])
        self._selector.register(connection, selectors.EVENT_READ)

    def _read(self, connection: socket.socket) -> None:
        request = self._unfinished[connection]
        try:
            data = connection.recv(REQUEST_BYTES_MAX - sum(map(len, request.pieces)))
        except OSError:
            data = b""  # The client has left.
        request.pieces.append(data)
        received = b"".join(request.pieces)
        if re.search(rb"\n\r?\n", received):
            self._answering[self._take(connection)] = None
            for oldest in list(self._answering)[:-CONNECTIONS_MAX]:
                with suppress(OSError):  # It has just been closed.
                    oldest.shutdown(socket.SHUT_RDWR)
            threading.Thread(target=self._answer, args=(connection, request), daemon=True).start()
        elif not data or len(received) >= REQUEST_BYTES_MAX or len(request.pieces) >= PIECES_MAX:
            self._take(connection).close()

    def _close_oldest(self) -> None:
        slots = max(1, self._open_max - len(self._answering))
        while self._unfinished:
            oldest, request = next(iter(self._unfinished.items()))
            if len(self._unfinished) <= slots and time.monotonic() < request.deadline:
                return
            self._take(oldest).close()

    def _take(self, connection: socket.socket) -> socket.socket:
        """Stop reading a connection, and return it."""
        self._selector.unregister(connection)
        del self._unfinished[connection]
        return connection

    def _answer(self, connection: socket.socket, request: _Request) -> None:
        try:
            with connection, suppress(OSError):  # The client has left.
                _Handler(connection, request, self)
                # A process that the node has forked meanwhile may still have the socket.
                connection.shutdown(socket.SHUT_WR)
        finally:
            del self._answering[connection]


class _Handler(BaseHTTPRequestHandler):
    """Answers a request that has been read, when it is created."""

    timeout = SOCKET_TIMEOUT

    def __init__(self, connection: socket.socket, request: _Request, endpoints: Endpoints) -> None:
        # No header is used, and `email` takes quadratic time for some, or raises an exception.
        first_line, _, _ = b"".join(request.pieces).partition(b"\n")
        self._received = first_line + b"\n\r\n"
        self._endpoints = endpoints
        super().__init__(connection, request.client, cast("Any", None))

    @override
    def handle(self) -> None:
        self.rfile.close()
        self.rfile = io.BytesIO(self._received)
        super().handle()

    def do_HEAD(self) -> bytes:
        status, body = self._endpoints.respond(self.path.partition("?")[0])
        self.send_response(status)
        # 0.0.4 is the version of Prometheus's text format.
        self.send_header("Content-Type", "text/plain; version=0.0.4; charset=utf-8")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        return body

    def do_GET(self) -> None:
        self.wfile.write(self.do_HEAD())

    @override
    def log_message(self, format: str, *args: Any) -> None:
        # The base class would print each probe to stderr. %a escapes the text of the client.
        _log.debug("HTTP request from %s: %a", self.client_address[0], format % args)
