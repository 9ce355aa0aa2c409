"""Connections over TCP, with or without TLS.

Nagle's algorithm would delay small frames. asyncio and uvloop switch it off for each connection,
and `test_tcp.py` checks that.
"""

import asyncio
import errno
import os
import socket
import ssl
from collections.abc import Callable

from liferaft.errors import AddressError, Unreachable
from liferaft.transport.address import Address
from liferaft.transport.base import Transport
from liferaft.transport.stream import StreamListener, StreamShares, StreamTransport
from liferaft.transport.tls import HANDSHAKE_TIMEOUT, Credentials

BACKLOG = 1024
"""Connections that may wait to be accepted. The kernel's limit (somaxconn) may be lower."""

KERNEL_UNSENT_BYTES_MAX = 128 * 1024
"""Unsent bytes that the kernel buffers for a connection of a server. Its default is several
megabytes, and a client that never reads would go unnoticed for that long."""


async def connect_tcp(
    address: Address,
    ip: str,
    *,
    frame_bytes_max: int,
    frame_timeout: float,
    credentials: Credentials | None = None,
) -> Transport:
    """Connect to one IP address of `address`; raises `Unreachable` if no process listens there."""
    where = str(address) if ip == address.host else f"{address} ({ip})"

    def make_transport() -> StreamTransport:
        return StreamTransport(
            frame_bytes_max=frame_bytes_max,
            frame_timeout=frame_timeout,
            describe=lambda _: str(address),
        )

    loop = asyncio.get_running_loop()
    try:
        if credentials is None:
            stream, transport = await loop.create_connection(make_transport, ip, address.port)
        else:
            stream, transport = await loop.create_connection(
                make_transport,
                ip,
                address.port,
                ssl=credentials.context,
                server_hostname=credentials.tls.name or address.host,
                ssl_handshake_timeout=HANDSHAKE_TIMEOUT,
            )
    except ssl.SSLError as error:
        raise Unreachable(f"cannot connect to {where} with TLS: {_tls_reason(error)}") from error
    except ConnectionError as error:
        if credentials is None or isinstance(error, ConnectionRefusedError):
            raise Unreachable(f"cannot connect to {where}: {reason_of(error)}") from error
        raise Unreachable(
            f"cannot connect to {where} with TLS: the server closed the connection during the"
            " handshake. It may not use TLS"
        ) from error
    except (OSError, UnicodeError) as error:
        raise Unreachable(f"cannot connect to {where}: {reason_of(error)}") from error
    if is_connected_to_itself(stream):
        transport.abort()
        raise Unreachable(f"cannot connect to {where}: no process listens on the port")
    return transport


async def listen_tcp(
    address: Address,
    accept: Callable[[Transport], None],
    *,
    frame_bytes_max: int,
    frame_timeout: float,
    credentials: Credentials | None = None,
) -> StreamListener:
    """Call `accept` with each new connection; raises `AddressError` if it cannot listen there."""
    shares = StreamShares(frame_bytes_max)

    def make_transport() -> StreamTransport:
        if credentials is not None:
            credentials.refresh()  # asyncio makes the protocol before it starts the handshake
        return StreamTransport(
            frame_bytes_max=frame_bytes_max,
            frame_timeout=frame_timeout,
            describe=_describe_accepted,
            accept=accept,
            shares=shares,
        )

    loop = asyncio.get_running_loop()
    try:
        host = await _host_to_bind(loop, address)
        if credentials is None:
            server = await loop.create_server(make_transport, host, address.port, backlog=BACKLOG)
        else:
            server = await loop.create_server(
                make_transport,
                host,
                address.port,
                backlog=BACKLOG,
                ssl=credentials.context,
                ssl_handshake_timeout=HANDSHAKE_TIMEOUT,
            )
        for listening in server.sockets:
            _limit_kernel_buffer(listening)
    except (OSError, UnicodeError) as error:
        raise AddressError(_advice(address, error)) from error
    bound_port: int = server.sockets[0].getsockname()[1]
    return StreamListener(server, Address(kind="tcp", host=address.host, port=bound_port))


def _limit_kernel_buffer(listening: socket.socket) -> None:
    """Limit the unsent bytes in the kernel; accepted sockets inherit the option."""
    option: int | None = getattr(socket, "TCP_NOTSENT_LOWAT", None)
    if option is not None:
        listening.setsockopt(socket.IPPROTO_TCP, option, KERNEL_UNSENT_BYTES_MAX)


def is_connected_to_itself(stream: asyncio.BaseTransport) -> bool:
    """Whether both ends of the connection are the same socket.

    A client that connects to a free port of the same machine may be given this port itself. TCP
    then connects the socket to itself ("simultaneous open"), and a server can no longer bind the
    port. Frequent reconnecting makes this likely.
    """
    own: object = stream.get_extra_info("sockname")
    return own is not None and own == stream.get_extra_info("peername")


async def _host_to_bind(loop: asyncio.AbstractEventLoop, address: Address) -> str:
    """Return the host to listen on; a single address if the operating system chooses the port.

    A name such as localhost has several addresses, and each of them would get a different port.
    """
    if address.port:
        return address.host
    found = await loop.getaddrinfo(
        address.host, 0, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
    )
    # IPv4 first: most programs try 127.0.0.1 first for localhost.
    by_family = sorted(found, key=lambda info: info[0] != socket.AF_INET)
    return str(by_family[0][4][0])


def _describe_accepted(stream: asyncio.Transport) -> str:
    name = stream.get_extra_info("peername")
    if name is None:
        # The peer disconnected before it was accepted.
        return "a peer that has disconnected"
    return str(Address(kind="tcp", host=name[0], port=name[1]))


def reason_of(error: Exception) -> str:
    """Return the text of an error without the numbers and addresses that asyncio adds."""
    if isinstance(error, socket.gaierror):
        return "unknown host name"
    if isinstance(error, OSError) and error.errno is not None:
        return os_reason(error.errno)
    return str(error)


def os_reason(number: int) -> str:
    """Return the operating system's text for an error number, in lower case."""
    words = os.strerror(number)
    return words[:1].lower() + words[1:]


def _tls_reason(error: ssl.SSLError) -> str:
    """Return a readable reason for a failed TLS handshake."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"the server's certificate is not valid: {error.verify_message}"
    if error.reason in {"WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE"}:
        return "the server does not use TLS on this port"
    return f"the handshake failed ({(error.reason or str(error)).lower().replace('_', ' ')})"


def _advice(address: Address, error: Exception) -> str:
    """Return an error message that says what to do."""
    number = error.errno if isinstance(error, OSError) else None
    if isinstance(error, socket.gaierror | UnicodeError):
        return f"cannot listen on {address}: unknown host name {address.host}. Check its spelling"
    if number == errno.EADDRINUSE:
        return f"{address} is in use by another process: stop it or choose another port"
    # Python 3.13 and later raise this error without a number, and only this one.
    if number == errno.EADDRNOTAVAIL or (isinstance(error, OSError) and number is None):
        return f"{address.host} is not an address of this machine: choose one that is"
    if number in {errno.EACCES, errno.EPERM}:
        return f"this process has no permission to use {address}: choose a port above 1023"
    return f"cannot listen on {address}: {reason_of(error)}"
