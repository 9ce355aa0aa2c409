"""Chooses the current address of each node when the log, `--peers` and messages disagree.

The log has the addresses of the members, but they may be outdated: a node can be restarted at a
different address, and an operator can change `--peers`. Each message has the address of its sender,
and addresses that other nodes announced recently. An address from one of these sources is stored
together with the address that the log had at that time, and is valid until the address in the log
changes. The leader writes announced addresses into the log (`member_table`).

If `--peers` has not changed since the previous start, it is used only for nodes that have no
address in the log.
"""

import logging
from collections.abc import Mapping
from typing import Final

import msgspec

from liferaft.errors import AddressError
from liferaft.raft.types import NodeId
from liferaft.rpc.transport.address import parse_addresses
from liferaft.storage.directory import PEERS_FILE
from liferaft.storage.disk import Disk
from liferaft.storage.line_files import read_line, write_line

MOVE_BACK_AFTER: Final = 10.0
"""Seconds after which a node may return to an address that it left. An earlier return means that
two processes use the same node name, or that an old message was delayed."""

_log: Final = logging.getLogger("liferaft.cluster")


def is_usable(announced: str, known: str) -> bool:
    """Return whether an announced address may replace the address `known`.

    Not every address is usable on other machines: a node in a container may be started with
    0.0.0.0. Also, any process can announce a false address if the nodes use no tokens.
    """
    try:
        new = parse_addresses(announced)
        old = parse_addresses(known)
    except AddressError as error:
        _log.warning("another node announced an address that cannot be read: %s", error)
        return False
    is_unspecified = any(each.host in ("0.0.0.0", "::") for each in new)
    return not is_unspecified and (new[0].is_loopback <= old[0].is_loopback)


class StoredPeers(msgspec.Struct, frozen=True):
    """The `--peers` of the last start, stored in the data directory.

    For each node whose address the operator changed in `--peers`, `replaces` holds the address that
    the log had at that time. `--peers` takes precedence until the log's address changes.
    """

    peers: dict[NodeId, str] = {}
    replaces: dict[NodeId, str] = {}

    def changed(self, peers: Mapping[NodeId, str], log: Mapping[NodeId, str]) -> "StoredPeers":
        """Return the `StoredPeers` to write when the node starts with `peers` as `--peers`."""
        replaces = {node: self.replaces[node] for node in peers if node in self.replaces}
        for node, address in peers.items():
            if self.peers.get(node) != address:
                replaces[node] = log.get(node, "")
        return StoredPeers(dict(peers), replaces)


def read_stored_peers(disk: Disk, directory: str) -> StoredPeers:
    """Read the stored `--peers`; return an empty record if it is missing or damaged. Blocking.

    With an empty record, all of `--peers` is treated as changed, which is correct for a first
    start. Raises `OSError`.
    """
    path = f"{directory}/{PEERS_FILE}"
    line = read_line(disk, path) if disk.exists(path) else None
    try:
        return StoredPeers() if line is None else msgspec.json.decode(line, type=StoredPeers)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        return StoredPeers()


def write_stored_peers(disk: Disk, directory: str, given: StoredPeers) -> None:
    """Store the current `--peers` in the data directory; blocking. Raises `OSError`."""
    write_line(disk, directory, PEERS_FILE, msgspec.json.encode(given) + b"\n")


class _Override(msgspec.Struct, frozen=True):
    """An address to use instead of the node's address in the Raft log.

    The field `log` is the overridden address. The override ends when the Raft log changes it.
    """

    address: str
    log: str
    is_announced: bool = False


class Addresses:
    """The addresses of all nodes that one node knows; `current` has the valid ones."""

    def __init__(self, given: StoredPeers) -> None:
        self.current: Final[dict[NodeId, str]] = dict(given.peers)
        self._log: Mapping[NodeId, str] = {}
        self._overrides = {n: _Override(given.peers[n], log) for n, log in given.replaces.items()}
        self._left: dict[NodeId, tuple[str, float]] = {}

    @property
    def announced(self) -> dict[NodeId, str]:
        """The addresses that members announced to this node and that are not in the log yet."""
        if not self._overrides:
            return {}  # Each message between nodes asks for this.
        items = self._overrides.items()
        return {node: each.address for node, each in items if each.is_announced and each.log}

    def learn(self, log: Mapping[NodeId, str]) -> None:
        """Update the addresses from the latest configuration."""
        self._log = log
        for node, address in log.items():
            override = self._overrides.get(node)
            if override is not None and address != override.log:
                del self._overrides[node]
                override = None
            self.current[node] = address if override is None else override.address

    def announce(
        self, node: NodeId, address: str, now: float, *, is_new_process: bool = False
    ) -> bool:
        """Record the address that a node announces; return False if two nodes use its name."""
        known = self.current.get(node)
        if address != known:
            left, left_at = self._left.get(node, ("", 0.0))
            if address == left and now < left_at + MOVE_BACK_AFTER and not is_new_process:
                return False
            if known is not None:
                self._left[node] = (known, now)
        self._set_override(node, address, is_announced=True)
        return True

    def note_forwarded(self, node: NodeId, address: str) -> None:
        """Record an address of `node` that a third node has passed on."""
        override = self._overrides.get(node)
        if override is None or not override.is_announced:
            self._set_override(node, address, is_announced=False)

    def _set_override(self, node: NodeId, address: str, *, is_announced: bool) -> None:
        self.current[node] = address
        log = self._log.get(node, "")
        if address == log:
            self._overrides.pop(node, None)
        elif (
            node not in self._overrides or self._overrides[node].address != address or is_announced
        ):
            self._overrides[node] = _Override(address, log, is_announced)
