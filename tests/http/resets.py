"""A client that resets its TCP connection, and the counts of a `Listener`."""

import asyncio
import socket
import ssl
import struct
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from liferaft.http.listener import Listener
from liferaft.node.certificates import issue_certificate, make_authority
from liferaft.rpc.transport.tls import Credentials, Tls

HANDSHAKE_START = b"\x16\3\1"


def post(path: str, body: bytes = b"{}") -> bytes:
    head = f"POST {path} HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n"
    return f"{head}Content-Length: {len(body)}\r\n\r\n".encode() + body


def tls_contexts(directory: Path) -> tuple[ssl.SSLContext, ssl.SSLContext]:
    """Return the contexts of a server and of its client."""
    make_authority(directory, name="test")
    issue_certificate(directory, "server", hosts=("127.0.0.1",), days=30)
    files = Tls(f"{directory}/server.crt", f"{directory}/server.key")
    client = ssl.create_default_context(cafile=directory / "authority.crt")
    return Credentials(files, is_server=True).context, client


@asynccontextmanager
async def resetting(port: int, tls: ssl.SSLContext | None) -> AsyncIterator[asyncio.Transport]:
    """Yield a connection that reads nothing, and reset it when the block ends."""
    loop = asyncio.get_running_loop()
    transport, _ = await loop.create_connection(asyncio.Protocol, "127.0.0.1", port, ssl=tls)
    transport.pause_reading()
    raw = transport.get_extra_info("socket")
    raw.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    raw.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 64 * 1024)
    try:
        yield transport
    finally:
        transport.abort()


def counts_of(listener: Listener) -> dict[str, int]:
    """Return the counts of a listener and of its uvicorn server."""
    connections = listener._connections
    state = listener._options.server.server_state
    protocols = state.connections
    return {
        "open": len(connections.open),
        "new": len(connections.new),
        "waiting": len(connections.waiting),
        "begun": sum(not each.is_silent for each in connections.open),
        "http1": len(protocols),
        "requests": len(state.tasks),
        "answered": sum(bool(getattr(each, "timeout_keep_alive_task", 0)) for each in protocols),
        "unread": sum(each.transport.get_write_buffer_size() > 0 for each in protocols),
    }


def keep_alive_timers() -> int:
    """Return the number of uvicorn's timers. Each keeps the buffers of its connection."""
    timers = vars(asyncio.get_running_loop())["_scheduled"]
    return sum("timeout_keep_alive" in repr(each) for each in timers if not each.cancelled())
