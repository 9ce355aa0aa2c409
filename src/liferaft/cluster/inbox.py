"""Checks the disks and addresses in the messages of other nodes, before the Raft core gets them.

`peers.Mailbox` has already checked that a message is for this node and this cluster.
"""

import asyncio
import logging
import math
from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from liferaft.cluster.engine.driver import Driver
from liferaft.cluster.members.addresses import is_usable
from liferaft.cluster.members.bootstrap import wrong_directory_error
from liferaft.cluster.members.envelope import Delivery, NodeInfo
from liferaft.cluster.members.member_table import MemberTable
from liferaft.cluster.members.stale_disk import StaleDiskCheck
from liferaft.cluster.peers import Peers
from liferaft.raft.events import Received
from liferaft.raft.types import NodeId

DUPLICATE_LOG_INTERVAL: Final = 60.0
"""Seconds between two log lines about two nodes with the same name."""

_log = logging.getLogger("liferaft.cluster")


class Inbox:
    """The `peers.Receiver` of a node whose data directory is `path`.

    `on_sender` is called with the name and the boot id of each member that sends a message
    directly. Before that, `on_info` is called if the member's `NodeInfo` is new or has changed.
    """

    def __init__(
        self,
        path: str,
        member_table: MemberTable,
        driver: Driver,
        peers: Peers,
        stale_disk: StaleDiskCheck,
        *,
        on_info: Callable[[NodeId, NodeInfo], None],
        on_sender: Callable[[NodeId, int], None],
    ) -> None:
        self._path = path
        self._table = member_table
        self._driver = driver
        self._peers = peers
        self._stale_disk = stale_disk
        self._on_info = on_info
        self._on_sender = on_sender
        self._loop = asyncio.get_running_loop()
        self._duplicate_logged_at = -math.inf

    def receive(self, delivery: Delivery) -> None:
        """Pass messages of a member to the Raft core, after checking the disks of both nodes."""
        source = delivery.source
        messages = delivery.messages
        peer = messages[0].source
        table = self._table
        stale_disk = self._stale_disk
        if self._driver.is_stopped or table.is_other_disk(peer, source.disk_id):
            return
        if delivery.target_disk and not stale_disk.verify(delivery.acknowledged):
            return
        known = table.addresses.current
        if source.address != known.get(peer) and source.address:
            source = self._take_address(peer, source)
        for node_id, address in delivery.moved.items():
            if node_id != table.node_id and node_id in known and is_usable(address, known[node_id]):
                table.addresses.note_forwarded(node_id, address)
                self._connect(node_id)
        table.note_acknowledged(source.disk_id, messages, delivery.stored)
        if source.level:
            table.confirmed_code[peer] = delivery.known_code
            source = table.with_code(peer, source)
        if table.note_message(peer, source, self._driver):
            self._on_info(peer, source)
        if source.level:
            self._on_sender(peer, source.boot_id)
        for message in messages:
            if not (stale_disk.is_asking and stale_disk.must_drop(message)):
                self._driver.post(Received(message))

    def check_own_disk(self, disk_id: str) -> bool:
        """Return whether `disk_id` is the id of the node's own disk; stop the node if not.

        Each envelope contains the disk id that the cluster has recorded for the receiver. If this
        node's id differs, it has lost its log and its vote, and must not take part under this name.
        """
        table = self._table
        if table.own.disk_id in ("", disk_id):
            return True
        self._driver.fail(wrong_directory_error(self._path, table.node_id, table.cluster))
        return False

    def _take_address(self, node_id: NodeId, info: NodeInfo) -> NodeInfo:
        """Connect to the address that a node announces, if it may be used.

        Returns `info` with the address that is valid now.
        """
        addresses = self._table.addresses
        now = self._loop.time()
        known = addresses.current.get(node_id, "")
        if not known:
            if self._peers.connect_announced(node_id, info.address):
                addresses.announce(node_id, info.address, now)
            return info
        if not info.level:
            # Ignore the address in a forwarded message: the forwarding node may know an old one.
            return info
        if not is_usable(info.address, known):
            return replace(info, address=known)
        is_new = self._table.is_new_process(node_id, info.boot_id)
        if addresses.announce(node_id, info.address, now, is_new_process=is_new):
            _log.debug("node %s moved from %s to %s", node_id, known, info.address)
            self._connect(node_id)
            return info
        if now >= self._duplicate_logged_at + DUPLICATE_LOG_INTERVAL:
            self._duplicate_logged_at = now
            _log.error(
                "two nodes run as %s of cluster %s, at %s and at %s: stop the one that was started"
                " by mistake. Keep its data directory, which may have acknowledged writes. To add"
                " it as a further node, give it another --id and a new --data",
                node_id,
                self._table.cluster,
                known,
                info.address,
            )
        return replace(info, address=known)

    def _connect(self, node_id: NodeId) -> None:
        self._peers.connect_peers({node_id: self._table.addresses.current[node_id]})
