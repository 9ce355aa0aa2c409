"""Connections over Unix sockets, between processes of one user on one machine.

Only the owner of the socket file can connect. Listening replaces the file of a process that has
ended, but never a file that is in use. Closing the listener removes the file.
"""

import asyncio
import errno
import itertools
import socket
import stat
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

from liferaft.errors import AddressError, Unreachable
from liferaft.rpc.transport.address import Address
from liferaft.rpc.transport.base import NothingListens, Transport
from liferaft.rpc.transport.stream import (
    StreamListener,
    StreamShares,
    StreamTransport,
    advice_for_used,
)
from liferaft.rpc.transport.tcp import BACKLOG, reason_of
from liferaft.system.user_paths import user_path

_OWNER_ONLY = 0o600


class UnixListener:
    """A `Listener` on a Unix socket."""

    def __init__(self, server: asyncio.Server, address: Address) -> None:
        self._listener = StreamListener([server], address)
        self.address = address
        """The address of the socket file."""
        self._file = _identity(address.host)

    async def close(self) -> None:
        """Stop accepting and remove the file. Accepted connections stay open."""
        self._remove_file()
        await self._listener.close()

    def _remove_file(self) -> None:
        """Remove the file, unless another listener has replaced it."""
        file, self._file = self._file, None
        if file is not None and _identity(self.address.host) == file:
            Path(self.address.host).unlink(missing_ok=True)


async def connect_unix(address: Address, *, frame_timeout: float) -> Transport:
    """Connect to the listener at `address`; raises `Unreachable` if no process listens there."""

    def make_transport() -> StreamTransport:
        return StreamTransport(
            frame_timeout=frame_timeout,
            describe=lambda _: str(address),
        )

    loop = asyncio.get_running_loop()
    try:
        _, transport = await loop.create_unix_connection(make_transport, user_path(address.host))
    except (ConnectionRefusedError, FileNotFoundError) as error:
        raise NothingListens(f"cannot connect to {address}: {reason_of(error)}") from error
    except OSError as error:
        raise Unreachable(f"cannot connect to {address}: {reason_of(error)}") from error
    return transport


async def listen_unix(
    address: Address,
    accept: Callable[[Transport], None],
    *,
    frame_timeout: float,
) -> UnixListener:
    """Call `accept` with each new connection; raises `AddressError` if it cannot listen there."""
    address = Address("unix", user_path(address.host))
    numbers = itertools.count(1)
    shares = StreamShares()

    def make_transport() -> StreamTransport:
        return StreamTransport(
            frame_timeout=frame_timeout,
            # The client's end of a Unix socket has no address, so connections are numbered.
            describe=lambda _: f"{address}#{next(numbers)}",
            accept=accept,
            shares=shares,
        )

    loop = asyncio.get_running_loop()
    try:
        bound = _bind(address)
        server = await loop.create_unix_server(make_transport, sock=bound, backlog=BACKLOG)
    except OSError as error:
        raise AddressError(_advice(address, error)) from error
    return UnixListener(server, address)


def _bind(address: Address) -> socket.socket:
    """Return a socket bound to the path and not yet listening."""
    _remove_stale(address)
    bound = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        bound.bind(address.host)
        # Restricting the permissions after `bind` is safe, because no client can connect before
        # `listen`.
        Path(address.host).chmod(_OWNER_ONLY)
    except OSError:
        bound.close()
        raise
    return bound


def _remove_stale(address: Address) -> None:
    """Remove the file of a socket whose process has ended.

    Raises `AddressError` if a process listens on it, or if the file is not a socket.
    """
    try:
        mode = Path(address.host).stat().st_mode
    except FileNotFoundError:
        return
    if not stat.S_ISSOCK(mode):
        raise AddressError(f"{address.host} exists and is not a socket: choose another path")
    with closing(socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)) as probe:
        probe.setblocking(False)
        try:
            probe.connect(address.host)
        except ConnectionRefusedError:
            Path(address.host).unlink()
            return
        except BlockingIOError:
            # A process listens, but its queue of new connections is full.
            pass
    raise AddressError(advice_for_used(address)) from OSError(
        errno.EADDRINUSE, "address already in use"
    )


def _identity(path: str) -> tuple[int, int] | None:
    """Return device and inode of the file, or None if there is no file."""
    try:
        status = Path(path).stat()
    except FileNotFoundError:
        return None
    return status.st_dev, status.st_ino


def _advice(address: Address, error: OSError) -> str:
    """Return an error message that says what to do."""
    if error.errno is None:
        # Python raises an OSError without `errno` only if the path is too long for `sockaddr_un`.
        return f"{address.host} is too long for a socket: choose a path of at most 100 characters"
    if error.errno == errno.ENOENT:
        return f"the directory of {address.host} does not exist: create it or choose another path"
    if error.errno in {errno.EACCES, errno.EPERM}:
        return (
            f"this user has no permission to create {address.host}: choose a directory that you own"
        )
    return f"cannot listen on {address}: {reason_of(error)}"
