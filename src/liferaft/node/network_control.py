"""Changes the network faults of a running node from another process.

The `ConnectionControl` object is served on a separate connection without faults, so that an
isolated node can still be reconnected.
"""

from collections.abc import Sequence
from typing import Final, Protocol

import msgspec

from liferaft.rpc.transport.address import Address, parse_address
from liferaft.rpc.transport.leaky import Leak, LeakyNetwork, LeakyStatistics

CONTROL_OBJECT: Final = "LinkControl"


class ConnectionControl(Protocol):
    """A remote interface that injects faults into the connections of a process."""

    async def set_leak(self, leak: Leak) -> None:
        """Change how outgoing frames are lost, delayed, duplicated and reordered.

        Earlier calls of `cut` stay in effect.
        """

    async def cut(
        self, *, peers: list[str] | None = None, outgoing: bool = True, incoming: bool = True
    ) -> None:
        """Drop all frames in the given directions, without closing the connections.

        With `peers`, this affects only connections that this process has opened to these addresses.
        To stop the frames on connections that the peers have opened, call `cut` on those peers too.
        Earlier cuts stay in effect. Raises `AddressError`.
        """

    async def heal(self) -> None:
        """Undo every `cut`."""

    async def reset(self) -> None:
        """Close all connections, as a restarting router does. They can be reopened immediately."""

    async def statistics(self) -> LeakyStatistics:
        """Return how many frames were sent, lost, duplicated and so on."""


class _Cut(msgspec.Struct, frozen=True):
    """The arguments of one call of `cut`. If `peers` is None, all connections are cut."""

    peers: tuple[Address, ...] | None
    outgoing: bool
    incoming: bool


class ConnectionController:
    """Implements `ConnectionControl` for a `LeakyNetwork`."""

    def __init__(self, network: LeakyNetwork) -> None:
        self._network = network
        self._cuts: list[_Cut] = []

    async def set_leak(self, leak: Leak) -> None:
        """See `ConnectionControl`."""
        self._network.set(outgoing=leak)
        # A cut is stored as a leak too, so `set` has just overwritten it.
        for cut in self._cuts:
            self._apply(cut)

    async def cut(
        self, *, peers: Sequence[str] | None = None, outgoing: bool = True, incoming: bool = True
    ) -> None:
        """See `ConnectionControl`."""
        addresses = None if peers is None else tuple(map(parse_address, peers))
        cut = _Cut(addresses, outgoing, incoming)
        self._cuts.append(cut)
        self._apply(cut)

    def _apply(self, cut: _Cut) -> None:
        if cut.peers is None:
            self._network.cut_all(outgoing=cut.outgoing, incoming=cut.incoming)
            return
        for peer in cut.peers:
            self._network.cut(peer, outgoing=cut.outgoing, incoming=cut.incoming)

    async def heal(self) -> None:
        """See `ConnectionControl`."""
        self._cuts.clear()
        self._network.heal_all()

    async def reset(self) -> None:
        """See `ConnectionControl`."""
        self._network.reset_all()

    async def statistics(self) -> LeakyStatistics:
        """See `ConnectionControl`."""
        return self._network.statistics()
