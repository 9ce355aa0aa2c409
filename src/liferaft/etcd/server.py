"""`aserve`: gRPC and JSON on one port, because all clients follow the same URLs of the members."""

import asyncio
import ipaddress
import socket
import ssl
from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack, contextmanager, suppress
from typing import Any, Final, Literal, cast

import uvicorn
from typing_extensions import override
from uvicorn.server import ServerState

from liferaft.api import aclose
from liferaft.client.client import Client
from liferaft.client.monitor import AsyncMonitor
from liferaft.etcd.backend import Backend
from liferaft.etcd.gateway import gateway_app
from liferaft.etcd.grpc import HEADERS_TIMEOUT, GrpcServer
from liferaft.etcd.members import Members
from liferaft.etcd.methods import methods_of
from liferaft.http.guard import OriginGuard
from liferaft.recipes.kv import KeyValue

CONNECTIONS_MAX: Final = 10_000
KEEP_ALIVE_TIMEOUT: Final = 3600
"""Seconds after which an idle HTTP/1.1 connection is closed. Clients expect it to stay open."""

STOP_TIMEOUT: Final = 3.0
"""Seconds for which a stopping front waits for its clients, beyond the timeout of their calls."""

_HTTP2: Final = b"PRI "

_Accept = Callable[["_Connection"], Any]
"""Returns a connected `asyncio.Protocol`, whose method `shutdown` ends it in order."""


class Refusals:
    """Decides which connections `aserve` refuses. At first it refuses none."""

    def __init__(self) -> None:
        self._is_refused: Callable[[asyncio.BaseTransport], bool] = lambda _: False
        self._open: set[asyncio.Transport] = set()

    def refuse(self, is_refused: Callable[[asyncio.BaseTransport], bool]) -> None:
        """Close the present and future connections for which `is_refused` returns True."""
        self._is_refused = is_refused
        for transport in list(filter(is_refused, self._open)):
            transport.abort()

    def admit(self, transport: asyncio.Transport) -> bool:
        """Return whether a new connection may stay, and if so, track it until `forget`."""
        if len(self._open) >= CONNECTIONS_MAX or self._is_refused(transport):
            return False
        self._open.add(transport)
        return True

    def forget(self, transport: asyncio.Transport) -> None:
        """Stop tracking a closed connection."""
        self._open.discard(transport)


async def aserve(
    listener: socket.socket,
    client: Client,
    *,
    cluster: str,
    node: str,
    tls: Callable[[], ssl.SSLContext] | None = None,
    refusals: Refusals | None = None,
    on_serving: Callable[[], object] | None = None,
    stop: asyncio.Event | None = None,
) -> None:
    """Serve etcd's API until `stop` or a cancellation. Each client of `listener` may use all keys.

    Args:
        listener: a bound TCP socket.
        client: the access to a cluster that hosts `KeyValue`.
        cluster: the name of the cluster, from which its id in the responses is computed.
        node: the name of the member that this front represents.
        tls: returns the server's context, always the same object. It is called for each connection,
            so that it can load changed certificates.
        refusals: locks out clients, for example by their certificates.
        on_serving: called when the server accepts connections.
        stop: once it is set, the server sends its clients elsewhere, and finishes their calls.
    """
    async with AsyncExitStack() as stack:

        async def connect_store(reads: Literal["linearizable", "stale"]) -> KeyValue:
            creator = client.stub_creator(KeyValue, "KeyValue", reads=reads)
            store = await creator.aconnect_in_background(client.address)
            stack.push_async_callback(aclose, store)
            return store

        backend = Backend(
            await connect_store("linearizable"),
            stale_store=await connect_store("stale"),
            lease_store=await connect_store("linearizable"),
            timeout=client.timeout,
            cluster=cluster,
            node=node,
        )
        members = Members(backend, AsyncMonitor(client), node)
        stack.push_async_callback(members.close)
        methods = methods_of(backend, members)

        # A web page can reach a loopback port under a name of its own. On other addresses, clients
        # use names that this process does not know.
        is_local = tls is None and ipaddress.ip_address(listener.getsockname()[0]).is_loopback
        app = OriginGuard(gateway_app(backend, methods), [] if is_local else ["*"])
        grpc = GrpcServer(backend, methods)
        front = _Front(backend, refusals or Refusals(), _http_acceptor(app), grpc)

        def connect() -> _Connection:
            if tls is not None:
                tls()
            return _Connection(front)

        context = None if tls is None else tls()
        if context is not None:
            # A client that offers both is no gRPC client, and must not get HTTP/2.
            context.set_alpn_protocols(["http/1.1", "h2"])
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # Connections inherit it.
        loop = asyncio.get_running_loop()
        server = await loop.create_server(
            connect,
            sock=listener,
            ssl=context,
            ssl_handshake_timeout=None if context is None else HEADERS_TIMEOUT,
            backlog=1024,
        )
        stack.callback(front.refusals.refuse, lambda _: True)
        stack.callback(server.close)
        async with asyncio.TaskGroup() as tasks:
            checking = tasks.create_task(backend.run())
            if on_serving is not None:
                on_serving()
            await (stop or asyncio.Event()).wait()
            server.close()
            await front.drain(client.timeout + STOP_TIMEOUT)
            checking.cancel()


class _Front:
    """The open connections, and their two protocols."""

    def __init__(
        self, backend: Backend, refusals: Refusals, accept_http: _Accept, grpc: GrpcServer
    ) -> None:
        self.backend = backend
        self.refusals = refusals
        self.accept_http = accept_http
        self.grpc = grpc
        self._connections: set[_Connection] = set()
        self._has_closed = asyncio.Event()

    def add(self, connection: "_Connection") -> None:
        self._connections.add(connection)
        self.backend.counts.connections = len(self._connections)

    def remove(self, connection: "_Connection") -> None:
        self._connections.discard(connection)
        self.backend.counts.connections = len(self._connections)
        self._has_closed.set()

    async def drain(self, seconds: float) -> None:
        """Tell all clients to leave, and wait until their calls have ended."""
        # GOAWAY must precede the end of the streams, or clients would resume them here.
        for connection in list(self._connections):
            connection.shutdown()
        self.backend.stop()
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                while self._connections:
                    self._has_closed.clear()
                    await self._has_closed.wait()


def _http_acceptor(app: Any) -> _Accept:
    async def timed(scope: Any, receive: Any, send: Any) -> None:
        with scope["state"]["connection"].serving():
            await app(scope, receive, send)

    config = uvicorn.Config(
        timed,
        interface="asgi3",
        http="h11",  # httptools does not limit the size of the headers.
        ws="none",
        log_config=None,
        access_log=False,
        proxy_headers=False,
        timeout_keep_alive=KEEP_ALIVE_TIMEOUT,
    )
    config.load()
    state = ServerState()
    make = cast("Any", config.http_protocol_class)

    def accept(connection: _Connection) -> Any:
        protocol = make(config=config, server_state=state, app_state={"connection": connection})
        protocol.connection_made(connection.transport)
        return protocol

    return accept


class _Connection(asyncio.Protocol):
    """Chooses the protocol of a connection by its first bytes, and passes everything on to it.

    It also ends an HTTP/1.1 connection whose headers take too long, which uvicorn does not.
    """

    def __init__(self, front: _Front) -> None:
        self.transport: asyncio.Transport
        self._front = front
        self._first = b""
        self._chosen: Any = None
        self._timeout: asyncio.TimerHandle | None = None
        self._is_grpc = False
        self._requests = 0

    def shutdown(self) -> None:
        """End the connection after its present calls."""
        if self._chosen is None:
            self.transport.close()
        else:
            self._chosen.shutdown()

    @contextmanager
    def serving(self) -> Iterator[None]:
        """Stop the clock for the headers during a request of HTTP/1.1."""
        self._stop_clock()
        self._requests += 1
        try:
            yield
        finally:
            self._requests -= 1

    def _start_clock(self) -> None:
        if self._timeout is None:
            loop = asyncio.get_running_loop()
            self._timeout = loop.call_later(HEADERS_TIMEOUT, self.transport.abort)

    def _stop_clock(self) -> None:
        if self._timeout is not None:
            self._timeout.cancel()
            self._timeout = None

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)
        if self._front.backend.is_stopping or not self._front.refusals.admit(self.transport):
            self.transport.abort()
            return
        self._front.add(self)
        self._start_clock()

    @override
    def data_received(self, data: bytes) -> None:
        if self.transport.is_closing():
            return  # TLS may still deliver the data that a refused client has sent already.
        if self._chosen is None:
            self._first += data
            data = self._first
            if len(data) < len(_HTTP2):
                return
            self._first = b""
            self._is_grpc = data.startswith(_HTTP2)
            if self._is_grpc:
                self._stop_clock()
                self._chosen = self._front.grpc.accept(self.transport)
            else:
                self._chosen = self._front.accept_http(self)
        if not (self._is_grpc or self._requests):
            self._start_clock()
        self._chosen.data_received(data)

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        self._stop_clock()
        self._front.refusals.forget(self.transport)
        self._front.remove(self)
        if self._chosen is not None:
            self._chosen.connection_lost(exc)

    @override
    def pause_writing(self) -> None:
        self._chosen.pause_writing()

    @override
    def resume_writing(self) -> None:
        self._chosen.resume_writing()
