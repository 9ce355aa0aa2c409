"""Finds the problems that a node reports in its status, from the states of its parts.

One cause can show in several parts, and the remedies of two problems can contradict each other.
`Diagnosis` therefore decides which of them the operator sees. `status.problems` has their
sentences. The parts that only a real process has add their own problems through
`ClusterNode.status_hooks`, and `admin.health` finds those that no single node can see.
"""

from collections.abc import Iterator
from pathlib import Path

from liferaft.cluster.blobs.keeper import BlobKeeper
from liferaft.cluster.divergence import MISSED_ROUNDS, Comparison
from liferaft.cluster.engine.driver import Driver
from liferaft.cluster.members.lost_writes import LostWrites
from liferaft.cluster.outcomes import Outcomes
from liferaft.cluster.status.events import EventLog
from liferaft.cluster.status.problems import ProblemKind, failed_snapshot
from liferaft.cluster.status.report import NodeStatus, Problem
from liferaft.cluster.upgrades.coordinator import UpgradeCoordinator
from liferaft.cluster.upgrades.dry_run import MigrationDryRun
from liferaft.cluster.upgrades.own_state import OwnStates
from liferaft.storage.disk import is_full


class Diagnosis:
    """Reads the parts of one running node, and changes none of them."""

    def __init__(
        self,
        driver: Driver,
        event_log: EventLog,
        *,
        blobs: BlobKeeper,
        comparison: Comparison,
        dry_run: MigrationDryRun,
        lost_writes: LostWrites,
        outcomes: Outcomes,
        own_states: OwnStates,
        upgrades: UpgradeCoordinator,
    ) -> None:
        self._driver = driver
        self._event_log = event_log
        self._blobs = blobs
        self._comparison = comparison
        self._dry_run = dry_run
        self._lost_writes = lost_writes
        self._outcomes = outcomes
        self._own_states = own_states
        self._upgrades = upgrades

    def problems(self, status: NodeStatus, *, needed_bytes: int) -> Iterator[Problem]:
        """Yield the node's problems. `needed_bytes` is the free space that it should have."""
        own = status.node_id
        halt = self._driver.halt
        free_bytes = status.disk_free_bytes
        yield from map(ProblemKind.WRITES_LOST.of, self._lost_writes.keepers)
        if status.role == "leader" and self._dry_run.failure is not None:
            yield ProblemKind.MIGRATION_FAILED.of(own, reason=self._dry_run.failure)
        if halt is not None:
            yield ProblemKind.STOPPED_APPLYING.of(
                own,
                reason=str(halt.error),
                advice=halt.error.advice,
                needs_old_code=halt.error.needs_old_code,
                is_replay=self._outcomes.differs,
            )
        elif reason := self._upgrades.problem():
            yield ProblemKind.STOPPED_APPLYING.of(
                own, reason=reason, advice="", needs_old_code=False, is_replay=False
            )
        if (error := self._blobs.writer.error) is not None and is_full(error):
            yield ProblemKind.DISK_FULL.of(own, data=status.data)
        elif kind := self._event_log.disk_problem:
            yield kind.of(own, data=status.data)
        elif free_bytes is not None and free_bytes < needed_bytes:
            yield ProblemKind.DISK_LOW.of(
                own, data=status.data, free_bytes=free_bytes, needed_bytes=needed_bytes
            )
        yield from self._blob_problems(status)
        if reason := self._event_log.snapshot_failure:
            yield failed_snapshot(own, reason, is_unstorable=self._event_log.is_state_unstorable)
        # The remedy for an invalid state would be wrong for one that cannot be stored.
        if self._event_log.mismatch is not None and not self._event_log.is_state_unstorable:
            yield ProblemKind.STATE_INVALID.of(reason=self._event_log.mismatch)
        if difference := self._comparison.recent_difference:
            yield ProblemKind.REPLICAS_DIFFER.of(difference=difference)
        # An invalid state may have no digest, and has its own remedy.
        if not self._event_log.is_state_unstorable and self._event_log.mismatch is None:
            for member in self._comparison.uncompared:
                yield ProblemKind.NOT_COMPARED.of(member, rounds=MISSED_ROUNDS)
        if files := [str(Path(each).absolute()) for each in self._own_states.paths]:
            yield ProblemKind.STATE_SET_ASIDE.of(own, files=files, file=files[0])

    def _blob_problems(self, status: NodeStatus) -> Iterator[Problem]:
        own = status.node_id
        if reason := self._blobs.repair.file_error:
            yield ProblemKind.VALUES_UNREADABLE.of(own, data=status.data, reason=reason)
            return
        # The others may have deleted a value that only an outdated state names.
        is_outdated = self._driver.core.state.fetching is not None or self._driver.halt is not None
        lost = 0 if is_outdated else len(self._blobs.memory.missing.lost)
        if lost:
            yield ProblemKind.VALUES_LOST.of(own, count=lost)
        if count := status.missing_values - lost:
            yield ProblemKind.VALUES_MISSING.of(own, count=count)
