"""Warns when `--peers` differs from the members of an existing cluster, or an address is wrong.

`--peers` determines the members only during the bootstrap. Later it only supplies addresses,
so adding a node to it or removing one does not change the membership.
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable, Mapping
from typing import Final

from liferaft.cluster.engine.driver import Driver
from liferaft.cluster.engine.pending import Barrier, ReadKind
from liferaft.cluster.members.bootstrap import Connector, identify
from liferaft.errors import LiferaftError, NoLeader, PermissionDenied, Unauthenticated
from liferaft.raft.configuration import members
from liferaft.raft.types import NodeId

TRY_AGAIN_AFTER: Final = 0.5
"""Seconds between two attempts to catch up with the leader."""

CHECK_INTERVAL: Final = 5
"""The interval between two checks of the members' addresses, in election timeouts. It is
longer than a normal election, which takes one or two timeouts."""

_log = logging.getLogger("liferaft.cluster")


class PeersOptionCheck:
    """Compares `--peers` with the members. `before` is `--peers` of the previous start."""

    def __init__(
        self,
        node_id: NodeId,
        cluster: Callable[[], str],
        peers: Mapping[NodeId, str],
        before: Mapping[NodeId, str],
        *,
        addresses: Mapping[NodeId, str],
        driver: Driver,
        connect: Connector,
    ) -> None:
        self._node_id = node_id
        self._cluster = cluster
        self._peers = peers
        self._before = before
        self._addresses = addresses
        self._driver = driver
        self._connect = connect
        self._interval = CHECK_INTERVAL * driver.core.state.config.election_timeout

    async def run(self) -> None:
        """Log each difference between `--peers` and the members, with the command to resolve it."""
        if not (self._missing() or self._dropped()):
            return
        # Catch up first, because the members in this node's log may be outdated. If `--peers` has
        # changed, limit the wait: the change itself may be the reason why there is no leader.
        is_changed = self._peers != self._before
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(self._interval if is_changed else None):
                await self._catch_up()
        own = self._peers[self._node_id]
        for node in self._missing():
            address = self._peers[node]
            other = await self._other_cluster(address)
            if other:
                _log.warning(
                    "node %s: --peers names %s at %s, which belongs to another cluster, %s, and not"
                    " to %s: correct its address. If they should be one cluster, compare their"
                    " data before you choose the one to keep"
                    " (docs/guides/operations/troubleshooting.md, Different clusters)",
                    *(self._node_id, node, address, other, self._cluster()),
                )
            else:
                _log.warning(
                    "node %s: --peers names %s at %s, which is not a member of cluster %s, and"
                    " --peers adds no members. If it was lost for good, name its replacement there"
                    " instead. Otherwise add it: liferaft member add %s %s %s",
                    *(self._node_id, node, address, self._cluster(), own, node, address),
                )
        for node in self._dropped():
            _log.warning(
                "node %s: --peers no longer names %s, which is still a member of cluster %s. Remove"
                " it: liferaft member remove %s %s",
                *(self._node_id, node, self._cluster(), own, node),
            )

    async def watch_addresses(self) -> None:
        """Warn once for each member that refuses this node's token or has a wrong address.

        Raft messages are one-way calls, so their sender does not learn that they were dropped.
        """
        logged: dict[NodeId, str] = {}
        # Ask every member in the first check, not only the silent ones. A follower with a wrong
        # token still receives heartbeats, so it would not notice that its own messages are refused.
        asked = self._addresses.keys() - {self._node_id}
        while True:
            await asyncio.sleep(self._interval)
            asked |= self._silent_members()
            for node in members(self._driver.core.configuration):
                problem = await self._diagnose(node) if node in asked else ""
                problem = problem or self._unused_address(node)
                if problem and logged.get(node) != problem:
                    logged[node] = problem
                    _log.warning("node %s: %s", self._node_id, problem)
            asked.clear()

    def _silent_members(self) -> set[NodeId]:
        """Return the members from which this node expects messages and gets none."""
        core = self._driver.core
        if core.leader is None:
            return self._addresses.keys() - {self._node_id}
        since = asyncio.get_running_loop().time() - self._interval
        silent = {each.node_id for each in core.followers() if each.contact < since}
        return silent & self._addresses.keys()

    async def _diagnose(self, node: NodeId) -> str:
        """Return the misconfiguration that blocks messages to a member, or "" if none is found."""
        address = self._addresses[node]
        try:
            report = await identify(self._connect, address)
        except (PermissionDenied, Unauthenticated) as error:
            return (
                f"{node} at {address} refuses this node ({error}): correct --token-file or --tokens"
            )
        except (LiferaftError, OSError):
            return ""  # The event log and `member list` report nodes that are down.
        if report.founding is None or report.founding.cluster == self._cluster():
            return ""
        return (
            f"{address}, the address of {node}, belongs to node {report.node_id} of another"
            f" cluster, {report.founding.cluster}: start {node} at a free address with its own"
            " --data, or correct --peers"
        )

    def _unused_address(self, node: NodeId) -> str:
        """Return a warning if `--peers` has a new address for a member that did not move."""
        given = self._peers.get(node)
        used = self._addresses.get(node)
        if given in (None, used, self._before.get(node, given)) or node == self._node_id:
            return ""
        return (
            f"--peers names {node} at {given}, which has no effect, because {node} announces"
            f" {used}: correct --peers, or restart {node} with the new address"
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
                await barrier.wait()
            except NoLeader:
                await asyncio.sleep(TRY_AGAIN_AFTER)
            else:
                return

    async def _other_cluster(self, address: str) -> str:
        """Return the cluster of the node at `address` if it is a different cluster, else ""."""
        try:
            founding = (await identify(self._connect, address)).founding
        except (LiferaftError, OSError) as error:
            _log.debug("node %s: %s did not report its identity: %s", self._node_id, address, error)
            return ""
        return "" if founding is None or founding.cluster == self._cluster() else founding.cluster
