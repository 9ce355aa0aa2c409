"""Warns when `--peers` differs from the members of an existing cluster.

`--peers` determines the members only when the cluster is founded. Later it only supplies addresses,
so adding a node to it or removing one does not change the membership.
"""

import asyncio
import logging
from collections.abc import Mapping
from typing import Final

from liferaft.cluster.driver import Driver
from liferaft.cluster.founding import ASK_SECONDS, Reach
from liferaft.cluster.pending import Barrier, ReadKind
from liferaft.errors import LiferaftError, NoLeader
from liferaft.raft.configuration import members
from liferaft.raft.types import NodeId
from liferaft.rpc.protocol.deadline import deadline

TRY_AGAIN_AFTER: Final = 0.5
"""Seconds between two attempts to catch up with the leader."""

_log = logging.getLogger("liferaft.cluster")


class PeersOptionCheck:
    """Compares `--peers` with the members. `before` is `--peers` of the previous start."""

    def __init__(
        self,
        node_id: NodeId,
        cluster: str,
        peers: Mapping[NodeId, str],
        before: Mapping[NodeId, str],
        *,
        driver: Driver,
        reach: Reach,
    ) -> None:
        self._node_id = node_id
        self._cluster = cluster
        self._peers = peers
        self._before = before
        self._driver = driver
        self._reach = reach

    async def run(self) -> None:
        """Log one line for each difference, with the command that makes the change."""
        if not (self._missing() or self._dropped()):
            return
        await self._catch_up()
        own = self._peers[self._node_id]
        for node in self._missing():
            address = self._peers[node]
            other = await self._other_cluster(address)
            if other:
                _log.warning(
                    "node %s: --peers names %s at %s, which belongs to another cluster, %s, and not"
                    " to %s: correct its address. To let that node join this cluster, start it with"
                    " --join and an empty data directory, and run: liferaft member add %s %s %s",
                    *(self._node_id, node, address, other, self._cluster, own, node, address),
                )
            else:
                _log.warning(
                    "node %s: --peers names %s at %s, which is not a member of cluster %s, and"
                    " --peers adds no members. Add it: liferaft member add %s %s %s",
                    *(self._node_id, node, address, self._cluster, own, node, address),
                )
        for node in self._dropped():
            _log.warning(
                "node %s: --peers no longer names %s, which is still a member of cluster %s. Remove"
                " it: liferaft member remove %s %s",
                *(self._node_id, node, self._cluster, own, node),
            )

    def _missing(self) -> list[NodeId]:
        """Return the nodes in `--peers` that have never been members."""
        configuration = self._driver.core.configuration
        known = {*members(configuration), *configuration.retired}
        return sorted(set(self._peers) - known)

    def _dropped(self) -> list[NodeId]:
        """Return the members that the operator has taken out of `--peers`."""
        dropped = set(self._before) - set(self._peers)
        return sorted(dropped & set(members(self._driver.core.configuration)))

    async def _catch_up(self) -> None:
        """Wait until this node has applied all entries that are committed now."""
        while True:
            barrier = Barrier(lambda _: NoLeader("no leader answers"))
            self._driver.read(barrier, ReadKind.FOLLOW)
            try:
                await barrier.reached
            except NoLeader:
                await asyncio.sleep(TRY_AGAIN_AFTER)
            else:
                return

    async def _other_cluster(self, address: str) -> str:
        """Return the cluster of the node at an address; empty for this one, or if it has none."""
        try:
            with deadline(ASK_SECONDS):
                async with self._reach(address) as source:
                    founding = (await source.identify()).founding
        except (LiferaftError, OSError) as error:
            _log.debug("node %s: %s did not report its identity: %s", self._node_id, address, error)
            return ""
        return "" if founding is None or founding.cluster == self._cluster else founding.cluster
