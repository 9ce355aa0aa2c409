"""Asks each other member for its status once a second.

Raft's messages cannot give this picture: followers do not talk to each other, and the sender of a
one-way message does not learn why it was lost.
"""

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

from liferaft.cluster.admin.interface import NodeAdmin
from liferaft.cluster.node import ClusterNode
from liferaft.cluster.node_connection import NodeConnection, peer_creator
from liferaft.cluster.status.report import NODE_OBJECT, Histogram, Link, NodeStatus
from liferaft.errors import LiferaftError
from liferaft.raft.configuration import members
from liferaft.raft.types import NodeId
from liferaft.rpc.context.deadline import deadline

INTERVAL: Final = 1.0
TIMEOUT: Final = 2.0


class Links:
    """The connections of a node to the other members, and the results of its last requests."""

    def __init__(self, node: ClusterNode) -> None:
        self.round_trip: Final = Histogram()
        self.last: dict[NodeId, Link] = {}
        self.statuses: dict[NodeId, NodeStatus] = {}
        """The answers of the members that answered the last request."""
        self._node = node
        self._creator = peer_creator(node.config, node.peer_network, NodeAdmin, NODE_OBJECT)
        self._connections: dict[str, NodeConnection[NodeAdmin]] = {}

    @asynccontextmanager
    async def reach(self, address: str) -> AsyncIterator[NodeAdmin]:
        """Yield the stub of a member. The connection stays open."""
        if address not in self._connections:
            self._connections[address] = NodeConnection(self._creator, address)
        yield await self._connections[address].stub()

    async def run(self) -> None:
        """Ask the members until this is cancelled."""
        try:
            while True:
                node = self._node
                others = {
                    each: node.addresses[each]
                    for each in members(node.configuration)
                    if each != node.config.node_id and each in node.addresses
                }
                for address in self._connections.keys() - set(others.values()):
                    await self._connections.pop(address).close()
                for gone in self.last.keys() - others.keys():
                    del self.last[gone]
                await asyncio.gather(*map(self._ask, others, others.values()))
                await asyncio.sleep(INTERVAL)
        finally:
            while self._connections:
                await self._connections.popitem()[1].close()

    async def _ask(self, node_id: NodeId, address: str) -> None:
        try:
            with deadline(TIMEOUT):
                async with self.reach(address) as admin:
                    began = time.perf_counter()
                    status = await admin.status()
        except LiferaftError as error:
            problem = str(error)
        else:
            if status.node_id == node_id:
                seconds = time.perf_counter() - began
                # A node whose disk is full gets no entries, and must still lock out a client.
                self._node.revocations.note_reported(status.cluster, status.revoked)
                self.round_trip.observe(seconds)
                self.last[node_id], self.statuses[node_id] = Link(node_id, seconds), status
                return
            problem = f"another node answers at {address}: {status.node_id}"
        self.last[node_id] = Link(node_id, None, problem)
        self.statuses.pop(node_id, None)
