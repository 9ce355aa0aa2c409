"""`--auto-join`: a node with an empty data directory adds itself to its cluster.

A node that has lost its disk must never vote under its old name, but a Kubernetes pod keeps its
name. So `choose_identity` gives such a node a new name, for example liferaft-0.3f9a, which its data
directory then remembers. `join` asks the leader to add the node in place of the old member.

Invariant: this module renames only a directory that has never belonged to a cluster, and therefore
holds no vote and no entry. All other checks of a node's disk still apply.
"""

import asyncio
import logging
import secrets
from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from liferaft.cluster.admin.interface import NodeAdmin
from liferaft.cluster.config import NodeConfig
from liferaft.cluster.members.founding import IDENTITY_OBJECT, IdentityReport, IdentitySource
from liferaft.cluster.node import ClusterNode
from liferaft.cluster.node_connection import NodeConnection, peer_creator
from liferaft.cluster.status.report import NODE_OBJECT
from liferaft.errors import LiferaftError, NoLeader
from liferaft.raft.configuration import members
from liferaft.rpc.context.deadline import deadline
from liferaft.storage.directory import (
    Identity,
    has_identity,
    open_directory,
    read_identity,
    write_identity,
)
from liferaft.storage.disk import Disk
from liferaft.transport.address import parse_address
from liferaft.transport.base import Network

ASK_TIMEOUT: Final = 2.0
RETRY_AFTER: Final = 1.0

_log: Final = logging.getLogger("liferaft.node")


class AutoJoin:
    """Chooses the name of one node, and adds the node to the cluster at `config.peers`.

    `replaces` names a voter whose place the node takes, or is empty.
    """

    def __init__(self, config: NodeConfig, network: Network, replaces: str) -> None:
        self._config = config
        self._network = network
        self._replaces = replaces
        self._contacts = [at for node, at in config.peers.items() if node != config.node_id]
        self._address = str(parse_address(config.peers[config.node_id]))
        self._failures: list[str] = []  # why contacts did not answer the last request
        self._is_restored = False

    async def choose_identity(self, disk: Disk) -> NodeConfig:
        """Return the configuration with the name that the node must use.

        Raises `DataDirectoryError` and `DiskFailed`, as the start of the node would.
        """
        config, name = self._config, self._config.node_id
        if has_identity(disk, config.data):
            stored = read_identity(disk, config.data)[0].node_id
            name = stored if stored.rpartition(".")[0] == name else name
        identity = Identity(config.cluster_name, name)
        directory = await open_directory(disk, config.data, identity, disk_id=secrets.token_hex(16))
        self._is_restored = bool(directory.origin)
        try:
            if directory.founding is not None or directory.origin:
                # The directory belongs to a cluster or holds a restored backup: it keeps its name.
                is_founder = directory.founding is None or name in directory.founding.disks
                return config if is_founder else self._as_joiner(name)
            cluster = await self._ask_contacts()
            if cluster is None:
                # The cluster may be new. If it turns out to know this name, the node ends with an
                # error, and gets a new name at its next start.
                return config if name == config.node_id else self._as_joiner(name)
            assert cluster.founding is not None
            # A member without a recorded disk was added, but has never answered. Any empty disk can
            # take that place.
            known_disk = cluster.members.get(name) or directory.disk_id
            if name in cluster.retired or known_disk != directory.disk_id:
                name = f"{config.node_id}.{secrets.token_hex(2)}"
                _log.warning(
                    "node %s: %s does not have the data of the member with this name. It joins as"
                    " the new member %s",
                    *(config.node_id, config.data, name),
                )
                renamed = Identity(config.cluster_name, name)
                write_identity(disk, config.data, renamed, disk_id=directory.disk_id)
            is_founder = cluster.founding.disks.get(name) == directory.disk_id
            return config if is_founder else self._as_joiner(name)
        finally:
            directory.close()

    def _as_joiner(self, name: str) -> NodeConfig:
        # Leave the other nodes out, because their configured names may be outdated too. The node
        # learns the members from the leader that adds it.
        peers = {name: self._config.peers[self._config.node_id]}
        return replace(self._config, node_id=name, peers=peers, is_joining=True)

    async def join(self, node: ClusterNode) -> None:
        """Ask the leader to add the node, until it is a member."""
        if self._is_restored:
            # The node founds a cluster. Its contacts may still belong to the previous one.
            return
        own = node.config.node_id
        while own not in members(node.configuration):
            await asyncio.sleep(RETRY_AFTER)
            cluster = await self._ask_contacts()
            if cluster is None and node.config.is_joining:
                problem = "; ".join(["no member of the cluster answers", *self._failures])
            elif cluster is None or own in cluster.members:
                continue
            else:
                try:
                    await self._ask_leader(own, cluster.addresses.values())
                    continue
                except LiferaftError as error:
                    problem = str(error)
            node.event_log.line("join", logging.WARNING, "cannot join yet: %s", problem)

    async def _ask_leader(self, own: str, addresses: Iterable[str]) -> None:
        """Add the node. Raises `NoLeader`, and the errors of `NodeAdmin`."""
        creator, reasons = peer_creator(self._config, self._network, NodeAdmin, NODE_OBJECT), []
        for address in addresses:
            connection = NodeConnection(creator, address)
            try:
                with deadline(ASK_TIMEOUT):
                    admin = await connection.stub()
                    status = await admin.status()
            except LiferaftError as error:
                reasons.append(str(error))
            else:
                if status.role == "leader":
                    await admin.join(own, self._address, replaces=self._replaces)
                    return
            finally:
                await connection.close()
        raise NoLeader("; ".join(["the cluster has no leader", *reasons]))

    async def _ask_contacts(self) -> IdentityReport | None:
        """Return the answer of a node that belongs to the cluster, or None."""
        creator = peer_creator(self._config, self._network, IdentitySource, IDENTITY_OBJECT)

        async def ask(address: str) -> IdentityReport | None:
            connection = NodeConnection(creator, address)
            try:
                with deadline(ASK_TIMEOUT):
                    return await (await connection.stub()).identify()
            except LiferaftError as error:
                self._failures.append(str(error))
                return None
            finally:
                await connection.close()

        self._failures.clear()
        answers = await asyncio.gather(*map(ask, self._contacts))
        known = [
            each
            for each in answers
            if each and each.founding and each.members
            if each.cluster_name == self._config.cluster_name
        ]
        # Names are only ever added to `retired`, so the longest list is the newest.
        return max(known, key=lambda each: (len(each.retired), len(each.members)), default=None)
