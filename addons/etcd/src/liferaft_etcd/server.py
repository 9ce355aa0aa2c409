"""`aserve`: gRPC and JSON on one port, because all clients follow the same URLs of the members."""

import asyncio
import ipaddress
import socket
import ssl
from collections.abc import Callable, Mapping
from contextlib import AsyncExitStack, suppress
from typing import Final, Literal

import uvicorn

from liferaft.admin.monitor import AsyncMonitor
from liferaft.api import aclose
from liferaft.client.client import Client
from liferaft.http.guard import OriginGuard
from liferaft.http.listener import Listener
from liferaft.recipes.kv import KeyValue
from liferaft_etcd.backend import Backend
from liferaft_etcd.gateway import gateway_app
from liferaft_etcd.grpc import GrpcServer
from liferaft_etcd.members import Members
from liferaft_etcd.methods import methods_of

CONNECTIONS_MAX: Final = 10_000
KEEP_ALIVE_TIMEOUT: Final = 3600
"""Seconds after which an idle HTTP/1.1 connection is closed. Clients expect it to stay open."""

STOP_TIMEOUT: Final = 3.0
"""Seconds for which a stopping front waits for its clients, beyond the timeout of their calls."""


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


def _with_protocols(context: ssl.SSLContext) -> ssl.SSLContext:
    # A client that offers both is no gRPC client, and must not get HTTP/2.
    context.set_alpn_protocols(["http/1.1", "h2"])
    return context


async def aserve(
    listener: socket.socket,
    client: Client,
    *,
    cluster: str,
    node: str,
    urls: Mapping[str, str],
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
        urls: the URLs of the fronts by member, which MemberList gives to clients.
        tls: returns the server's context. It is called for each connection, so that it can load
            changed certificates.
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
        members = Members(backend, AsyncMonitor(client), node, urls)
        stack.push_async_callback(members.close)
        methods = methods_of(backend, members)

        # A web page can reach a loopback port under a name of its own. On other addresses, clients
        # use names that this process does not know.
        is_local = tls is None and ipaddress.ip_address(listener.getsockname()[0]).is_loopback
        app = OriginGuard(gateway_app(backend, methods), [] if is_local else ["*"])
        config = uvicorn.Config(
            app,
            interface="asgi3",
            ws="none",
            log_config=None,
            access_log=False,
            proxy_headers=False,
            timeout_keep_alive=KEEP_ALIVE_TIMEOUT,
        )
        config.load()
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # Connections inherit it.
        listener.listen(1024)
        front = _Front(backend, refusals or Refusals())
        server = Listener(
            uvicorn.Server(config),
            listener,
            tls=None if tls is None else lambda: _with_protocols(tls()),
            admit=front.admit,
            forget=front.forget,
            accept_http2=GrpcServer(backend, methods).accept,
        )
        stack.callback(front.refusals.refuse, lambda _: True)
        stack.callback(server.close)
        async with asyncio.TaskGroup() as tasks:
            checking = tasks.create_task(backend.run())
            if on_serving is not None:
                on_serving()
            await (stop or asyncio.Event()).wait()
            # GOAWAY must precede the end of the streams, or clients would resume them here.
            server.close()
            backend.stop()
            await front.drain(client.timeout + STOP_TIMEOUT)
            checking.cancel()


class _Front:
    """The connections that have been granted access."""

    def __init__(self, backend: Backend, refusals: Refusals) -> None:
        self.refusals = refusals
        self._backend = backend
        self._connections: set[asyncio.Transport] = set()
        self._has_closed = asyncio.Event()

    def admit(self, transport: asyncio.Transport) -> bool:
        if self._backend.is_stopping or not self.refusals.admit(transport):
            return False
        self._connections.add(transport)
        self._backend.counts.connections = len(self._connections)
        return True

    def forget(self, transport: asyncio.Transport) -> None:
        self.refusals.forget(transport)
        self._connections.discard(transport)
        self._backend.counts.connections = len(self._connections)
        self._has_closed.set()

    async def drain(self, seconds: float) -> None:
        """Wait until all connections have ended."""
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                while self._connections:
                    self._has_closed.clear()
                    await self._has_closed.wait()
