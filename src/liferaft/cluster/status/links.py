"""Asks each other member for a summary of its status once a second.

Raft's messages cannot replace this: followers do not talk to each other, and one-way messages have
no round-trip time. The answers also tell a follower how far it lags, for /readyz, and which names
are revoked, even if it stores no entries (`ClusterNode.note_status`).
"""

import asyncio
import time
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from typing import Final

from msgspec.structs import replace

from liferaft.cluster.questions import QUESTION_TIMEOUT
from liferaft.cluster.status.report import Histogram, NodeStatus, StatusSummary, SummarySource
from liferaft.cluster.tasks import cancel_and_wait
from liferaft.errors import LiferaftError
from liferaft.levels import SUMMARY_LEVEL
from liferaft.raft.types import NodeId
from liferaft.rpc.context.deadline import deadline

INTERVAL: Final = 1.0


class Links:
    """The last answers of the other members, and their round-trip times.

    `others` returns the addresses of the other members, and `connect` connects to one. `on_status`
    is called with each answer. `level` returns the feature level of the cluster.
    """

    def __init__(
        self,
        others: Callable[[], dict[NodeId, str]],
        connect: Callable[[str], AbstractAsyncContextManager[SummarySource]],
        on_status: Callable[[StatusSummary], None],
        level: Callable[[], int],
    ) -> None:
        self.statuses: Final[dict[NodeId, StatusSummary]] = {}
        """The answers of the members that answered the last request."""
        self._others = others
        self._connect = connect
        self._on_status = on_status
        self._level = level
        self._last: dict[NodeId, float] = {}
        self._round_trip = Histogram()

    def complete(self, status: NodeStatus) -> NodeStatus:
        """Add the round-trip times to the status of this node."""
        peers = {
            node_id: each if each.failure else replace(each, round_trip=self._last.get(node_id))
            for node_id, each in status.peers.items()
        }
        return replace(status, peers=peers, round_trip=self._round_trip.copy())

    async def run(self) -> None:
        """Ask the members until this is cancelled."""
        async with asyncio.TaskGroup() as group:
            tasks: dict[tuple[NodeId, str], asyncio.Task[None]] = {}
            while True:
                others = self._others().items()
                await cancel_and_wait(*(tasks.pop(gone) for gone in tasks.keys() - others))
                for member in others:
                    if member not in tasks:
                        tasks[member] = group.create_task(self._keep_asking(*member))
                await asyncio.sleep(INTERVAL)

    async def _keep_asking(self, node_id: NodeId, address: str) -> None:
        try:
            async with self._connect(address) as source:
                while True:
                    await self._ask(node_id, source)
                    await asyncio.sleep(INTERVAL)
        finally:
            self.statuses.pop(node_id, None)

    async def _ask(self, node_id: NodeId, source: SummarySource) -> None:
        began = time.perf_counter()  # The clock of uvloop has only milliseconds.
        try:
            with deadline(QUESTION_TIMEOUT):
                if self._level() >= SUMMARY_LEVEL:
                    status = await source.summary()
                else:
                    status = StatusSummary.of(await source.status())
        except LiferaftError:
            status = None  # `NodeStatus.peers` has the reason.
        if status is None or status.node_id != node_id:
            self.statuses.pop(node_id, None)
            return
        # The first answer after a failure has also waited for the new connection.
        if node_id in self.statuses:
            self._last[node_id] = time.perf_counter() - began
            self._round_trip.observe(self._last[node_id])
        self.statuses[node_id] = status
        self._on_status(status)
