"""File descriptors: the limit on connections, and closing sockets in forked processes.

Each socket uses a file descriptor, and a process without a free one cannot create its next log
segment. So a server refuses new clients before it runs out of descriptors.
"""

import os
from collections.abc import Callable
from typing import Final

from liferaft.system.processes import after_fork
from liferaft.system.resources import open_files_max, raise_open_files_max

RAISED_TO_MAX: Final = 65_536
"""The highest limit that `raise_limit` sets.

One Python process cannot serve more clients, and macOS rejects "unlimited".
"""

OTHER_FILES: Final = 64
"""The number of file descriptors that a server does not use for accepted connections. They stay
free for log segments, snapshots, snapshot processes, connections to other nodes, the event loop,
and the user's own files."""


def raise_limit() -> None:
    """Raise this process's limit on open files as far as the system allows.

    The usual soft limit of 1,024 protects programs that call select(), which asyncio does not.
    """
    raise_open_files_max(RAISED_TO_MAX)


def connections_max() -> int | None:
    """Return how many connections a server may accept; None if there is no limit."""
    limit = open_files_max()
    return None if limit is None else limit - min(OTHER_FILES, limit // 2)


_sockets: Final[dict[int, tuple[int, int] | None]] = {}
"""The open sockets of liferaft: the device and inode of each descriptor."""


def are_used_up() -> bool:
    """Return whether liferaft's sockets use descriptors that should stay free for other files."""
    count_max = connections_max()
    return count_max is not None and len(_sockets) > count_max


def are_plentiful() -> bool:
    """Return whether liferaft may open a socket that it can do without."""
    limit = open_files_max()
    return limit is None or len(_sockets) < limit // 4


def close_on_fork(descriptor: int) -> Callable[[], None]:
    """Register a socket to be closed in forked children; return a function that unregisters it.

    A child that kept the socket would keep the port in use, and hide the end of a connection from
    the peer.
    """
    identity = _sockets[descriptor] = _identity(descriptor)

    def closed() -> None:
        # A newer socket may have reused the descriptor number; keep that socket registered.
        if _sockets.get(descriptor) is identity:
            _sockets.pop(descriptor, None)

    return closed


def _identity(descriptor: int) -> tuple[int, int] | None:
    try:
        status = os.fstat(descriptor)
    except OSError:
        return None  # it is closed
    return status.st_dev, status.st_ino


def _close_inherited() -> None:
    for descriptor, identity in _sockets.items():
        # Check that the descriptor still refers to the socket. If the socket was just closed, one
        # of the user's files may have reused its number.
        if identity is not None and identity == _identity(descriptor):
            # Keep the descriptor number occupied, because the inherited socket object closes that
            # number later. Close the socket before opening the placeholder, because the process may
            # have no free descriptor.
            os.close(descriptor)
            placeholder = os.open(os.devnull, os.O_RDWR)
            if placeholder != descriptor:
                os.dup2(placeholder, descriptor, inheritable=False)
                os.close(placeholder)
    _sockets.clear()


after_fork(_close_inherited)
