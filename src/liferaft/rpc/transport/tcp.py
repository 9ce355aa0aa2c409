"""Connections over TCP, with or without TLS.

Nagle's algorithm would delay small frames. So `TCP_NODELAY` is set on each connection, and
`test_tcp.py` checks that.
"""

import asyncio
import contextlib
import errno
import os
import re
import socket
import ssl
from collections.abc import Callable
from ipaddress import ip_address

from liferaft.errors import AddressError, TlsFailed, Unreachable
from liferaft.rpc.transport.accept_loop import AcceptLoop
from liferaft.rpc.transport.address import Address
from liferaft.rpc.transport.base import NothingListens, Transport
from liferaft.rpc.transport.exposure import Exposure, check_exposure
from liferaft.rpc.transport.names import is_ip, lookup_reason, resolve
from liferaft.rpc.transport.stream import (
    StreamListener,
    StreamShares,
    StreamTransport,
    advice_for_used,
)
from liferaft.rpc.transport.tls import Credentials
from liferaft.rpc.transport.tls_session import TlsSession
from liferaft.rpc.transport.tls_stream import Handshakes, TlsStream
from liferaft.system.operating_system import IS_WINDOWS, TCP_NOTSENT_LOWAT, error_text

BACKLOG = 1024
"""Connections that may wait to be accepted. The kernel's limit (somaxconn) may be lower."""

ACCEPTED_AT_ONCE_MAX = 4
"""Connections that asyncio accepts in one iteration. A server can limit them only some iterations
later, and meanwhile they must not take the descriptors of its other files."""

KERNEL_UNSENT_BYTES_MAX = 128 * 1024
"""Maximum number of unsent bytes that the kernel buffers for an accepted connection. The kernel's
default is several megabytes, and the server notices a client that never reads only when that buffer
is full."""

_MEANS_LOOPBACK = re.compile(r"localhost|loopback|^127\.", re.IGNORECASE)
"""Hosts such as localhost.localdomain, ip6-loopback and 127.1, which no other machine can use."""


async def connect_tcp(
    address: Address,
    ip: str,
    *,
    frame_timeout: float,
    credentials: Credentials | None = None,
) -> Transport:
    """Connect to one IP address of `address`; raises `Unreachable` if no process listens there."""
    where = str(address) if ip == address.host else f"{address} ({ip})"
    transport = StreamTransport(frame_timeout=frame_timeout, describe=lambda _: str(address))
    loop = asyncio.get_running_loop()
    try:
        if credentials is None:
            stream, _ = await loop.create_connection(lambda: transport, ip, address.port)
        else:
            stream = await _connect_tls(transport, address, ip, credentials)
    except ssl.SSLError as error:
        raise TlsFailed(f"cannot connect to {where} with TLS: {_tls_reason(error)}") from error
    except ConnectionRefusedError as error:
        raise NothingListens(f"cannot connect to {where}: {reason_of(error)}") from error
    except ConnectionError as error:
        if credentials is None:
            raise Unreachable(f"cannot connect to {where}: {reason_of(error)}") from error
        # A server that refuses a handshake sends an alert, which raises `SSLError`.
        raise Unreachable(
            f"cannot connect to {where} with TLS: the connection was closed during the handshake."
            " The server may be down behind a proxy, or may not use TLS"
        ) from error
    except (OSError, UnicodeError) as error:
        raise Unreachable(f"cannot connect to {where}: {reason_of(error)}") from error
    if is_connected_to_itself(stream):
        transport.abort()
        raise Unreachable(f"cannot connect to {where}: no process listens on the port")
    return transport


async def _connect_tls(
    transport: StreamTransport, address: Address, ip: str, credentials: Credentials
) -> asyncio.Transport:
    """Return the stream of `transport` after its handshake; raises `OSError`."""
    name = credentials.tls.name or address.host
    # No variable has the session, because the traceback of a failed attempt would keep it.
    _, stream = await asyncio.get_running_loop().create_connection(
        lambda: TlsStream(transport, TlsSession(credentials.context, name)), ip, address.port
    )
    try:
        error = await stream.wait_handshake()
    except asyncio.CancelledError:
        stream.abort()
        raise
    if error is not None:
        try:
            raise error
        finally:
            del error, stream  # Both would form a cycle with the traceback.
    return stream


async def listen_tcp(
    address: Address,
    accept: Callable[[Transport], None],
    *,
    frame_timeout: float,
    credentials: Credentials | None = None,
) -> StreamListener:
    """Call `accept` with each new connection; raises `AddressError` if it cannot listen there."""
    shares = StreamShares()
    handshakes = Handshakes()

    def make_protocol() -> asyncio.Protocol:
        transport = StreamTransport(
            frame_timeout=frame_timeout,
            describe=_describe_accepted,
            accept=accept,
            shares=shares,
        )
        if credentials is None:
            return transport
        return TlsStream(transport, TlsSession(credentials.context, server_name=None), handshakes)

    loop = asyncio.get_running_loop()
    try:
        sockets = _bind(address, await resolve(address))
    except (OSError, UnicodeError) as error:
        raise AddressError(_advice(address, error)) from error
    bound = Address(kind="tcp", host=address.host, port=sockets[0].getsockname()[1])
    servers: list[asyncio.Server | AcceptLoop] = [
        AcceptLoop(each, make_protocol)
        if IS_WINDOWS
        else await loop.create_server(make_protocol, sock=each, backlog=ACCEPTED_AT_ONCE_MAX)
        for each in sockets
    ]
    for each in sockets:
        each.listen(BACKLOG)  # The event loop has also used its number as the kernel's backlog.
    return StreamListener(servers, bound, handshakes)


def open_listener(address: Address, exposure: Exposure) -> socket.socket:
    """Return a listening socket for a server of another protocol, such as HTTP; blocking.

    Raises `AddressError` if `check_exposure` refuses the address, or if it cannot be used.
    """
    if address.kind != "tcp":
        raise AddressError(f"{exposure.name} cannot listen on {address}: give host:port")
    check_exposure(address, exposure)
    try:
        found = socket.getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM)
        first, *others = _bind(address, list(dict.fromkeys(str(each[4][0]) for each in found)))
    except OSError as error:
        advice = "Check whether it already runs, or choose another address"
        if error.errno != errno.EADDRINUSE:
            advice = "Check the address"
        raise AddressError(
            f"{exposure.name} cannot listen on {address}: {reason_of(error)}. {advice}"
        ) from error
    for each in others:
        each.close()
    return first


def _bind(address: Address, ips: list[str]) -> list[socket.socket]:
    """Return a listening socket for each address that this machine has; raises `OSError`.

    The event loop could bind the sockets itself, but uvloop would start the thread pool of libuv
    for it. A forked child then crashes when it exits, because libuv joins threads that the child
    does not have.
    """
    sockets: list[socket.socket] = []
    port = address.port
    with contextlib.ExitStack() as on_error:
        # Bind IPv4 addresses first. With port 0 only one address is bound, and most programs try
        # 127.0.0.1 first for localhost.
        for ip in sorted(_ips_to_bind(address, ips), key=lambda ip: ":" in ip):
            family, *_, target = socket.getaddrinfo(ip, port, flags=socket.AI_NUMERICHOST)[0]
            try:
                listening = socket.create_server(
                    target, family=family, backlog=BACKLOG, dualstack_ipv6=ip == "::"
                )
            except OSError as error:
                if error.errno in {errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT}:
                    continue
                raise
            sockets.append(on_error.enter_context(listening))
            _limit_kernel_buffer(listening)
            # Set TCP_NODELAY here, and accepted sockets inherit it. asyncio sets the option only on
            # sockets that it has created.
            listening.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if not port:
                break  # with port 0, each further address would get a different port
        on_error.pop_all()
    if not sockets:
        raise OSError(errno.EADDRNOTAVAIL, os.strerror(errno.EADDRNOTAVAIL))
    return sockets


def _ips_to_bind(address: Address, resolved: list[str]) -> list[str]:
    """Return the IP addresses to listen on, given those to which the host resolves."""
    loopback = [ip for ip in resolved if Address("tcp", ip).is_loopback]
    if address.is_loopback:
        # The name localhost has passed `check_exposure`, but a resolver may map it to any address.
        return loopback
    # Debian and Ubuntu map a machine's own name to 127.0.1.1, but other machines know it by another
    # address. `check_exposure` has already treated the name as one that they can reach.
    is_own_name = loopback and not (is_ip(address.host) or _MEANS_LOOPBACK.search(address.host))
    if is_own_name or any(ip_address(ip) == ip_address("::") for ip in resolved):
        # One socket serves both versions of IP, unless the kernel lacks IPv6.
        return ["::" if socket.has_dualstack_ipv6() else "0.0.0.0"]
    return resolved


def _limit_kernel_buffer(listening: socket.socket) -> None:
    """Limit the unsent bytes in the kernel; accepted sockets inherit the option."""
    if TCP_NOTSENT_LOWAT is not None:
        listening.setsockopt(socket.IPPROTO_TCP, TCP_NOTSENT_LOWAT, KERNEL_UNSENT_BYTES_MAX)


def is_connected_to_itself(stream: asyncio.BaseTransport) -> bool:
    """Whether both ends of the connection are the same socket.

    A client that connects to a free port of the same machine may be assigned that same port as its
    source port. TCP then connects the socket to itself ("simultaneous open"), and a server can no
    longer bind the port. Frequent reconnecting makes this likely.
    """
    own: object = stream.get_extra_info("sockname")
    return own is not None and own == stream.get_extra_info("peername")


def _describe_accepted(stream: asyncio.Transport) -> str:
    name = stream.get_extra_info("peername")
    if name is None:
        # The peer disconnected before it was accepted.
        return "a peer that has disconnected"
    # A listener on [::] sees the IPv4 client 10.0.0.1 as ::ffff:10.0.0.1.
    host = name[0].removeprefix("::ffff:") if "." in name[0] else name[0]
    return str(Address(kind="tcp", host=host, port=name[1]))


def reason_of(error: Exception) -> str:
    """Return the text of an error without the numbers and addresses that asyncio adds."""
    if isinstance(error, socket.gaierror):
        return lookup_reason(error)
    if isinstance(error, OSError) and error.errno is not None:
        words = error_text(error)
        return words[:1].lower() + words[1:]
    return str(error)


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
        return advice_for_used(address)
    if number == errno.EADDRNOTAVAIL:
        return f"{address.host} is not an address of this machine: choose one that is"
    if number in {errno.EACCES, errno.EPERM}:
        return f"this process has no permission to use {address}: choose a port above 1023"
    return f"cannot listen on {address}: {reason_of(error)}"
