"""The connections of a server, and the limits on their number.

Ordinary clients cannot use up all connections. The server allows some extra connections for two
purposes: to tell a refused client the reason, and to keep objects hosted with `is_reserved`
reachable. In a cluster, the reserved objects serve the other nodes and administration.

A client *has access* once the server has accepted the credentials of its certificate and its
`Hello`. Until then its connection is *unauthenticated*, and must cost almost nothing: the server
limits the number of such connections, their time, and the frames of each.
"""

import asyncio
import logging
from typing import Final, Generic, TypeVar

from liferaft.errors import Overloaded
from liferaft.rpc.transport import descriptors
from liferaft.rpc.transport.address import Address

ConnectionT = TypeVar("ConnectionT")

logger = logging.getLogger("liferaft.rpc")

SWEEP_INTERVAL: Final = 5.0
"""Seconds between checks for clients that are gone without closing their connection."""
RESERVED_MAX: Final = 64
"""The maximum number of extra connections, beyond `Limits.connections_max`, that the server allows
for handshakes and for reserved objects."""
UNAUTHENTICATED_MAX: Final = 1024
"""The maximum number of connections without access. The oldest is closed to admit a new one."""


class ConnectionTable(Generic[ConnectionT]):
    """The connections of one server by their state, the oldest first. It closes none itself.

    Invariants:

    - Each client, and each connection in its handshake, is in `open`. So a closed connection counts
      towards no limit.
    - Each unauthenticated connection is in its handshake.
    - Only a connection in its handshake is dropped in favor of a new one.
    """

    def __init__(self, clients_max: int) -> None:
        self.open: Final[dict[ConnectionT, None]] = {}
        self.clients: Final[dict[ConnectionT, None]] = {}
        """The connections that count towards `clients_max`."""
        self.dropped: Final[dict[ConnectionT, None]] = {}
        """The connections that were dropped for new ones, until their sockets are closed."""
        self.has_removed: Final = asyncio.Event()
        """Set at each removal. The code that waits for it clears it."""
        self._in_handshake: dict[ConnectionT, None] = {}
        self._unauthenticated: dict[ConnectionT, None] = {}
        self._clients_max = clients_max
        self._reserved_max = min(RESERVED_MAX, clients_max)
        self._refused_clients = 0

    def cap_to_fd_limit(self) -> None:
        """Reduce the number of connections to what the limit of open files allows."""
        available = descriptors.connections_max()
        if available is not None and available < self._clients_max + self._reserved_max:
            self._reserved_max = min(self._reserved_max, available // 2)
            self._clients_max = available - self._reserved_max

    @property
    def is_full(self) -> bool:
        """Whether no further connection is allowed, not even from the reserve."""
        return len(self.open) >= self._clients_max + self._reserved_max

    @property
    def spare_count(self) -> int:
        """The number of further clients that are allowed."""
        return self._clients_max - len(self.open)

    def established(self) -> list[ConnectionT]:
        """Return the connections that have finished their handshake."""
        return [each for each in self.open if each not in self._in_handshake]

    def next_to_drop(self) -> ConnectionT | None:
        """Return the connection to drop before a new one is added, or None.

        A real client finishes its handshake in two round trips, and reconnects if it is dropped. So
        peers that only hold connections open cannot lock real clients out.
        """
        if len(self._unauthenticated) >= UNAUTHENTICATED_MAX:
            return next(iter(self._unauthenticated))
        return next(iter(self._in_handshake), None) if self.is_full else None

    def add(self, served: ConnectionT) -> None:
        """Add a new connection, which is unauthenticated."""
        self.open[served] = None
        self._in_handshake[served] = None
        self._unauthenticated[served] = None

    def note_access(self, served: ConnectionT) -> None:
        """Record that the credentials of a connection are accepted."""
        self._unauthenticated.pop(served, None)

    def admit_client(self, served: ConnectionT, address: Address) -> None:
        """Count the connection towards the client limit; raises `Overloaded` if it is reached."""
        # A connection can close before its `Bind` is processed. Nothing would remove it again.
        if served in self.clients or served not in self.open:
            return
        if len(self.clients) >= self._clients_max:
            self._refused_clients += 1
            if self._refused_clients == 1:
                logger.warning(
                    "%s refuses clients: %d are connected, and the limit of open files or"
                    " connections_max allows no more",
                    address,
                    self._clients_max,
                )
            raise Overloaded(
                f"{address} serves {self._clients_max} clients and takes no more: nothing was"
                " executed; try again later, or raise the server's limit of open files (ulimit -n)"
                " or its connections_max",
                retry_after=SWEEP_INTERVAL,
            )
        self.clients[served] = None

    def note_established(self, served: ConnectionT) -> None:
        """Record that a connection with access has bound an object."""
        self._in_handshake.pop(served, None)

    def release_if_unbound(self, served: ConnectionT) -> None:
        """Undo `admit_client` if binding failed, and the connection has no other object."""
        if served in self._in_handshake:
            self.clients.pop(served, None)

    def remove(self, served: ConnectionT) -> None:
        """Forget a connection."""
        for each in (
            self.open,
            self._in_handshake,
            self._unauthenticated,
            self.clients,
            self.dropped,
        ):
            each.pop(served, None)
        self.has_removed.set()

    def reset_warning(self) -> None:
        """Log the next refusal of a client again, if the limit is not reached at present."""
        if len(self.clients) < self._clients_max:
            self._refused_clients = 0
