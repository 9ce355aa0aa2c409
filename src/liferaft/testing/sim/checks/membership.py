"""Tracks the committed members of a cluster and their program versions, and checks upgrades.

The versions differ in the protocol level that the nodes announce, and in the rules for commands
that belong to it (`liferaft.levels`). The cluster may use a protocol level only when every member
supports it. Machines are never downgraded, and new machines have the newest version.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Final

from liferaft.levels import LEVEL
from liferaft.raft.configuration import members
from liferaft.raft.core import RaftCore
from liferaft.raft.effects import ConfigurationChanged, Effect, TransferEnded
from liferaft.raft.types import Configuration, NodeId
from liferaft.testing.sim.checks.violation import PropertyViolated

MEMBER_MARKS: Final = (
    "a member is added",
    "a learner is promoted",
    "a voter is replaced",
    "a member is removed",
    "a leader removes itself",
    "a membership change is rolled back",
    "a membership change is refused",
    "a membership change has an unknown outcome",
    "a leader crashes in a joint phase",
    "a joint phase survives its leader's crash",
    "leadership is transferred",
    "a leadership transfer fails",
    "a removed node is notified, and ends",
    "a removed node refuses to start again",
    "a removed node restarts, and is notified",
    "a removed node never restarts",
    "a removed node knows no current member",
    "a client knows only removed nodes",
)


class MembershipTracker:
    """Tracks the latest configuration that any node has committed, and its log index."""

    def __init__(self, first: Configuration, hit: Callable[[str], None]) -> None:
        self.first: Final = first
        self.committed = first
        self.index = 0
        self._hit = hit
        self._was_leading: dict[NodeId, bool] = {}
        self._named_at: dict[NodeId, int] = {}
        self._joint_leader_crashed_at = 0

    @property
    def names(self) -> tuple[NodeId, ...]:
        """All members, sorted."""
        return members(self.committed)

    @property
    def are_settled(self) -> bool:
        """Whether no joint phase is in progress and no learner is waiting for promotion."""
        return not (self.committed.voters_outgoing or self.committed.promotions)

    @property
    def failures_max(self) -> int:
        """The number of voters that may fail while the others still have a majority."""
        committed = self.committed
        halves = filter(None, (committed.voters, committed.voters_outgoing))
        return min((len(half) - 1) // 2 for half in halves)

    def can_be_notified(self, core: RaftCore) -> bool:
        """Return whether a removed node still sends requests to a current member."""
        asked = {*core.configuration.voters, *core.configuration.voters_outgoing}
        return bool(asked & set(self.names))

    def note_crash(self, core: RaftCore) -> None:
        """Before a node crashes, count a coverage mark if it is the leader of a joint phase."""
        configurations = core.state.configurations
        if core.role == "leader" and configurations.latest.voters_outgoing:
            self._hit("a leader crashes in a joint phase")
            self._joint_leader_crashed_at = configurations.latest_index

    def observe(self, node_id: NodeId, core: RaftCore, effects: Sequence[Effect]) -> None:
        """Record the configuration changes and leadership transfers among a node's effects."""
        for effect in effects:
            if type(effect) is ConfigurationChanged:
                self._changed(node_id, effect)
            elif type(effect) is TransferEnded:
                self._transferred(node_id, effect)
        self._was_leading[node_id] = core.state.role.name == "leader"

    def _transferred(self, node_id: NodeId, effect: TransferEnded) -> None:
        if effect.problem is None:
            self._hit("leadership is transferred")
        elif self._was_leading.get(node_id):
            self._hit("a leadership transfer fails")

    def _changed(self, node_id: NodeId, effect: ConfigurationChanged) -> None:
        if effect.index < self._named_at.get(node_id, 0):
            self._hit("a membership change is rolled back")
        self._named_at[node_id] = effect.index
        if not effect.is_committed:
            return
        if node_id in effect.configuration.retired and self._was_leading.get(node_id):
            self._hit("a leader removes itself")
        if effect.index > self.index:
            before, self.committed, self.index = self.committed, effect.configuration, effect.index
            self._committed(before)

    def _committed(self, before: Configuration) -> None:
        now = self.committed
        if set(members(now)) - set(members(before)):
            self._hit("a member is added")
        if set(before.learners) & set(now.voters):
            self._hit("a learner is promoted")
        if any(
            each.replaces in before.voters
            and each.node in now.voters
            and each.replaces not in now.voters
            for each in before.promotions
        ):
            self._hit("a voter is replaced")
        if set(now.retired) - set(before.retired):
            self._hit("a member is removed")
        if self._joint_leader_crashed_at and not now.voters_outgoing:
            if before.voters_outgoing or self.index > self._joint_leader_crashed_at:
                self._hit("a joint phase survives its leader's crash")
            self._joint_leader_crashed_at = 0


UPGRADE_MARKS: Final = (
    "two program versions run in one cluster",
    "a protocol level comes into use",
)


class Programs:
    """The installed version of each machine, and the version that its node was started with."""

    def __init__(self, hit: Callable[[str], None]) -> None:
        self._hit = hit
        self._installed: dict[NodeId, int] = {}
        self._run: dict[NodeId, int] = {}
        self._lowest = LEVEL

    def begin_with(self, levels: Mapping[NodeId, int]) -> None:
        """Give the initial machines these levels, before their first start."""
        self._installed = dict(levels)
        self._lowest = min(levels.values())

    @property
    def newest(self) -> int:
        """The highest protocol level that is installed on any machine."""
        return max(self._installed.values(), default=LEVEL)

    def added(self, node_id: NodeId) -> None:
        """Install the newest version on a new machine."""
        self._installed[node_id] = self.newest

    def install(self, node_id: NodeId, level: int) -> None:
        """Set the protocol level that the node supports after its next start. Never lower it."""
        self._installed[node_id] = max(level, self._installed[node_id])

    def started(self, node_id: NodeId) -> int:
        """Record the start of a node, and return the protocol level that it supports."""
        self._run[node_id] = self._installed[node_id]
        if len(set(self._run.values())) > 1:
            self._hit("two program versions run in one cluster")
        return self._run[node_id]

    def check(self, configuration: Configuration) -> None:
        """Check that every member supports the protocol level that the cluster uses."""
        level = configuration.level
        if level <= self._lowest:
            return
        self._hit("a protocol level comes into use")
        behind = [each for each in members(configuration) if self._run.get(each, 0) < level]
        if behind:
            raise PropertyViolated(
                "upgrade", f"the cluster uses level {level}, which {', '.join(behind)} never ran"
            )
