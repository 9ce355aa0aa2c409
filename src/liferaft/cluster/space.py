"""`SpaceKeeper`: keeps actors from filling the volume of a node.

A node with a full volume stores no entries, not even those that delete data. So each node keeps a
*reserve*, and tells the others its *headroom*: the space beyond the reserve. The leader writes the
headroom of the cluster into each entry with commands, and actors grow only within it. The headroom
is negative while a part of the reserve is in use, and that limits the values that replace others.

With the usual intervals between snapshots, the log and the replaced values would need a reserve of
over 500 MiB. So a node with little headroom takes snapshots early, which also frees deleted
values, and lets writers wait if they are faster than these snapshots.
"""

import asyncio
import logging
from collections.abc import Callable
from typing import Final

from liferaft.cluster.blobs.memory import BlobMemory
from liferaft.cluster.config import NodeConfig
from liferaft.cluster.engine.driver import Driver
from liferaft.cluster.members.member_table import MemberTable
from liferaft.cluster.status.member_states import member_states
from liferaft.errors import LiferaftError
from liferaft.raft.quorum import quorum_reached
from liferaft.raft.types import NodeId
from liferaft.storage.directory import log_bytes
from liferaft.storage.disk import Disk
from liferaft.storage.snapshots.store import SnapshotStore

_MIB: Final = 1024 * 1024

AMPLE_BYTES: Final = 512 * _MIB
"""This much headroom counts as unlimited. No writer uses it up between two checks of the disk."""

HEADROOM_BYTES_MIN: Final = 4 * _MIB
"""Less counts as no headroom. One command can add this much, and must not fail without warning."""

RESUME_BYTES: Final = 16 * _MIB
"""The headroom at which growth continues. It varies by some MiB while nothing grows."""

STEP_BYTES: Final = 8 * _MIB
"""The log between two early snapshots. The reserve is a multiple of it."""

MEASURE_BYTES: Final = _MIB
"""The log after which limited headroom is measured again."""

RECLAIM_INTERVAL: Final = 5.0
"""Seconds between two snapshots of a node without headroom. The second frees a deleted value."""

_log: Final = logging.getLogger("liferaft.cluster")


class SpaceKeeper:
    """Measures the headroom of one node, and knows that of the others.

    A node only saves space if it `has_actors`: nothing else stops growing for lack of headroom.
    """

    def __init__(
        self,
        config: NodeConfig,
        disk: Disk,
        driver: Driver,
        *,
        snapshots: SnapshotStore,
        blobs: BlobMemory,
        member_table: MemberTable,
        has_actors: Callable[[], bool],
    ) -> None:
        self._data = config.data
        self._disk = disk
        self._driver = driver
        self._snapshots = snapshots
        self._blobs = blobs
        self._member_table = member_table
        self._has_actors = has_actors
        # A segment is allocated as a whole, before the previous one can be dropped.
        self._log_reserve_bytes = max(2 * config.segment_bytes, 8 * STEP_BYTES)
        self._own_bytes: int | None = None  # None while the headroom is ample
        self._headrooms: dict[NodeId, int] = {}  # only the limited ones
        self._measure_at_bytes = 0
        self._snapshot_at_bytes: int | None = None  # while an early snapshot is taken
        self._must_measure = asyncio.Event()
        self._is_measured = asyncio.Event()
        self.needed_free_bytes = 0
        """The free space that actors need to grow; 0 with ample headroom, or without actors."""

    def headroom_bytes(self) -> int | None:
        """Return the headroom that this leader and a majority have; None if it is ample."""
        if not self._headrooms:
            return None
        core = self._driver.core
        states = member_states(core, asyncio.get_running_loop().time())
        headrooms = {node: self._headrooms.get(node, AMPLE_BYTES) for node in states}
        # The headroom of an unreachable voter does not help the voters that must store the entries.
        lowest = min(headrooms.values(), default=AMPLE_BYTES)
        headrooms |= {node: lowest for node, state in states.items() if state == "unreachable"}
        headroom_bytes = self._headrooms.get(core.state.node_id, AMPLE_BYTES)
        if core.role == "leader":
            headroom_bytes = min(headroom_bytes, quorum_reached(headrooms, core.configuration))
        return headroom_bytes if headroom_bytes < AMPLE_BYTES else None

    def note_headroom(self, node_id: NodeId, headroom_bytes: int | None) -> None:
        """Remember the `NodeInfo.headroom_bytes` of a node."""
        if headroom_bytes is None:
            self._headrooms.pop(node_id, None)
        else:
            self._headrooms[node_id] = headroom_bytes

    def note_free(self, free_bytes: int) -> None:
        """Measure the headroom, unless this free space shows that it is still ample."""
        if self._own_bytes is not None or free_bytes < self._reserve_bytes() + AMPLE_BYTES:
            self._must_measure.set()

    def observe(self, _: object) -> None:
        """Follow the growth of the log, because a fast writer outruns intervals and snapshots."""
        if (headroom_bytes := self._own_bytes) is None:
            return
        applied_bytes = self._driver.applying.applied_bytes
        if applied_bytes >= self._measure_at_bytes:
            self._must_measure.set()
        if self._snapshot_at_bytes is not None:
            # The log keeps what is added during three snapshots.
            allowed_bytes = STEP_BYTES + (headroom_bytes + self._snapshot_bytes()) // 4
            if applied_bytes > self._snapshot_at_bytes + allowed_bytes:
                self._driver.pause_applying(True, reason="space")

    async def keep_measuring(self) -> None:
        """Update the headroom of this node, until cancelled."""
        disk = self._disk
        while await self._must_measure.wait():
            self._must_measure.clear()
            self._measure_at_bytes = self._driver.applying.applied_bytes + MEASURE_BYTES
            try:
                # On the thread of the log, no segment comes or goes between the two readings.
                sizes = await disk.run(
                    lambda: (disk.free_bytes(self._data), log_bytes(disk, self._data))
                )
            except OSError as error:  # `disk_watch` reports a lasting fault.
                _log.debug("the free space could not be measured: %s", error)
            else:
                self._update(*sizes)

    async def keep_reclaiming(self) -> None:
        """Take snapshots early while the headroom is limited, until cancelled."""
        loop = asyncio.get_running_loop()
        due_bytes = STEP_BYTES
        due_at = loop.time()
        while await self._is_measured.wait():
            self._is_measured.clear()
            applied_bytes = self._driver.applying.applied_bytes
            began = loop.time()
            if applied_bytes < due_bytes and (not self._is_at_reserve or began < due_at):
                continue
            due_bytes = applied_bytes + STEP_BYTES
            try:
                await self._take_snapshot()
            except (LiferaftError, OSError) as error:  # The status has a failed snapshot.
                _log.debug("no space could be freed for now: %s", error)
                await asyncio.sleep(RECLAIM_INTERVAL)
            else:
                # An idle node with a large state must not spend its time on snapshots.
                due_at = began + max(RECLAIM_INTERVAL, 10 * (loop.time() - began))

    @property
    def _is_at_reserve(self) -> bool:
        return self._own_bytes is not None and self._own_bytes <= 0

    async def _take_snapshot(self) -> None:
        self._snapshot_at_bytes = self._driver.applying.applied_bytes
        try:
            await self._driver.take_snapshot()
        finally:
            self._snapshot_at_bytes = None
            self._driver.pause_applying(False, reason="space")

    def _snapshot_bytes(self) -> int:
        newest = self._snapshots.newest
        return 0 if newest is None else newest.size_bytes

    def _reserve_bytes(self) -> int:
        # One for the next snapshot, one because the older kept snapshot may be much smaller, and
        # one for the log that is added meanwhile.
        snapshots_bytes = 3 * self._snapshot_bytes()
        # Two steps each for the replaced values of two snapshots, and for SQLite's journal.
        values_bytes = 6 * STEP_BYTES + self._blobs.unwritten_bytes
        return self._log_reserve_bytes + snapshots_bytes + values_bytes

    def _update(self, free_bytes: int, stored_log_bytes: int) -> None:
        # The log uses its own part of the reserve. Otherwise each segment would move the headroom.
        needed_bytes = self._reserve_bytes() - min(stored_log_bytes, self._log_reserve_bytes)
        least_bytes = RESUME_BYTES if self._is_at_reserve else HEADROOM_BYTES_MIN
        spare_bytes = free_bytes - needed_bytes
        headroom_bytes: int | None = None
        if spare_bytes < AMPLE_BYTES:
            headroom_bytes = spare_bytes if spare_bytes >= least_bytes else min(spare_bytes, 0)
        self._own_bytes = headroom_bytes
        self._member_table.announce_headroom(headroom_bytes)
        self.note_headroom(self._member_table.node_id, headroom_bytes)

        is_saving = headroom_bytes is not None and self._has_actors()
        self.needed_free_bytes = needed_bytes + least_bytes if is_saving else 0
        self._driver.keep_bytes_max = STEP_BYTES if is_saving else None
        if is_saving:
            self._is_measured.set()
