"""The damage that faults have done to the simulated disks, and how much more a cluster survives.

Raft loses acknowledged entries if too many disks lose data. A run would then report a violation
that is no bug, so each fault asks `DiskDamage` first.
"""

from collections.abc import Callable
from typing import Final, Protocol

from liferaft.raft.core import RaftCore
from liferaft.raft.types import NodeId
from liferaft.testing.sim.checks.membership import MembershipTracker
from liferaft.testing.sim.environment.fault_log import note


class DamagedCluster(Protocol):
    """The part of `world.World` that `DiskDamage` reads."""

    @property
    def node_ids(self) -> tuple[NodeId, ...]:
        """The existing nodes, including non-members and stopped nodes."""

    @property
    def members(self) -> MembershipTracker:
        """The first and the committed configuration."""

    def leader(self) -> NodeId | None:
        """Return the leader with the highest term, or None."""

    def cores(self) -> dict[NodeId, RaftCore]:
        """Return the Raft cores of the running nodes."""


class DiskDamage:
    """Records which disks are damaged, and limits the damage so that the cluster can survive it.

    The faults in `sim.faults.disk` call `can_damage` before they damage a disk, and pass a repair
    function to `add`.
    """

    def __init__(self, world: DamagedCluster) -> None:
        self._world = world
        self._damage: dict[NodeId, list[Callable[[], None]]] = {}
        # The last node that lost its data. Until that node has caught up, no other node may lose
        # data.
        self._last_wiped: NodeId | None = None
        self._stale: dict[NodeId, None] = {}
        self.snapshot_observers: Final[list[Callable[[NodeId, str], None]]] = []
        """They get the node and the path of a snapshot that a fault is about to damage."""
        self.returned_snapshots: Final[set[tuple[NodeId, str]]] = set()
        """The damaged snapshots that a node has given up, and that a fault has put back."""

    @property
    def damaged(self) -> list[NodeId]:
        """The nodes with damaged disks."""
        return list(self._damage)

    def is_damaged(self, node_id: NodeId) -> bool:
        """Return whether a node's disk is damaged and not yet repaired."""
        return bool(self._damage.get(node_id))

    def add(self, node_id: NodeId, *undo: Callable[[], None]) -> None:
        """Record that a node's disk is damaged, and how to repair it."""
        note(node_id)
        self._damage.setdefault(node_id, []).extend(undo)

    def repair(self, node_id: NodeId) -> None:
        """Repair all damage to a node's disk."""
        for undo in reversed(self._damage.pop(node_id, [])):
            undo()

    def mark_stale(self, node_id: NodeId) -> None:
        """Record that a node's disk was lost or replaced by an older copy."""
        self._stale[node_id] = None

    def is_stale(self, node_id: NodeId) -> bool:
        """Return whether a node's disk was ever lost or replaced by an older copy."""
        return node_id in self._stale

    def can_damage(self, node_id: NodeId) -> bool:
        """Return whether a majority of the disks stays undamaged if this one is damaged too."""
        is_minority = len(self._damage) < self._world.members.failures_max
        return node_id not in self._damage and is_minority

    def can_lose_data(self, node_id: NodeId) -> bool:
        """Return whether a node may lose all its data without harm to the cluster.

        The loss is harmless when all other nodes follow the same leader in the same term, and the
        leader's whole log is committed and stored on each of them. Then no acknowledged entry needs
        this node's copy, and no candidate needs its vote in an old term. No removed node may still
        run without knowing of its removal, because it could win an election if the wiped node voted
        twice in one term.
        """
        world = self._world
        if node_id not in world.node_ids or (
            set(world.members.committed.retired) & set(world.node_ids)
        ):
            return False
        if world.members.first.voters == (node_id,):
            # This node was the only initial voter, so with an empty disk it would start a new
            # cluster of its own.
            return False
        is_safe = not self._damage and self._has_all_elsewhere(node_id)
        if is_safe:
            self._last_wiped = node_id
        return is_safe

    def _has_all_elsewhere(self, node_id: NodeId) -> bool:
        world = self._world
        cores = world.cores()
        leader_id = world.leader()
        if leader_id in (None, node_id) or set(cores) != set(world.node_ids):
            return False
        assert leader_id is not None
        leader = cores[leader_id]
        if self._last_wiped in cores and self._last_wiped != node_id:
            wiped = cores[self._last_wiped].state.log
            if wiped.stable_index < leader.commit_index:
                return False  # the last node that lost its data has not caught up
        is_safe = leader.commit_index == leader.last_index and all(
            (core.leader, core.current_term) == (leader_id, leader.current_term)
            and core.state.log.stable_index == core.last_index == leader.last_index
            for other, core in cores.items()
            if other != node_id
        )
        return is_safe and cores[node_id].current_term <= leader.current_term
