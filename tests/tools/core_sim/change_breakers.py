"""Patches that remove single checks of membership changes and snapshots.

They are tried with membership changes and snapshots in every run. See breakers.py.
"""

from collections.abc import Callable, Mapping
from typing import Final

import msgspec
import pytest

from liferaft.raft import commitment, core, election, membership, snapshots
from liferaft.raft.configuration import ConfigurationLog
from liferaft.raft.effects import Compact, Outbox, RestoreSnapshot
from liferaft.raft.messages import RequestVote
from liferaft.raft.quorum import VoteResult, majority_reached, vote_result
from liferaft.raft.state import Leader, RaftState
from liferaft.raft.types import Configuration, NodeId, Snapshot
from liferaft.sim.options import SimulationOptions
from tests.sim.breakers import Breaker
from tools.core_sim.disk import CoreDisk, SnapshotFiles, StoredSnapshot
from tools.core_sim.options import CoreOptions
from tools.core_sim.state_machine import RegisterMachine

CHANGING: Final = CoreOptions(nodes=3, seconds=4.0, changes="all")

FIVE: Final = msgspec.structs.replace(CHANGING, nodes=5)
SEARCH: Final[dict[str, SimulationOptions]] = {
    # These need a disconnected leader whose log is longer than the snapshot that the other nodes
    # take meanwhile. Three of five nodes make progress faster than two of three.
    "keep_a_tail_that_the_snapshot_does_not_meet": FIVE,
    "keep_the_members_that_a_void_log_named": FIVE,
    "leave_the_log_as_it_was": FIVE,
}
"""Under which options a breaker is found sooner."""

# Snapshots in the core.


def install_over_a_newer_state(patch: pytest.MonkeyPatch) -> None:
    """Trap 32: a fetched snapshot may be older than the state that was applied meanwhile."""
    install = snapshots.install

    def broken(state: RaftState, snapshot: Snapshot, outbox: Outbox) -> bool:
        state.commit_index = min(state.commit_index, snapshot.index - 1)
        return install(state, snapshot, outbox)

    patch.setattr(snapshots, "install", broken)


def keep_a_tail_that_the_snapshot_does_not_meet(patch: pytest.MonkeyPatch) -> None:
    """Trap 31, Figure 13, step 6: only if the log has an entry of that index *and term*."""
    install = snapshots.install

    def broken(state: RaftState, snapshot: Snapshot, outbox: Outbox) -> bool:
        if not snapshot.index <= state.log.last_index or snapshot.index <= state.commit_index:
            return install(state, snapshot, outbox)
        state.fetching = None
        state.commit_index = state.last_applied = snapshot.index
        state.snapshot = snapshot
        outbox.answer(RestoreSnapshot(snapshot, keeps_log=True))
        return True

    patch.setattr(snapshots, "install", broken)


def keep_the_members_of_before_the_snapshot(patch: pytest.MonkeyPatch) -> None:
    """Trap 30: the snapshot replaces the log that contained the earlier configuration."""
    install = snapshots.install

    def broken(state: RaftState, snapshot: Snapshot, outbox: Outbox) -> bool:
        before = state.configurations
        is_installed = install(state, snapshot, outbox)
        state.configurations = before
        return is_installed

    patch.setattr(snapshots, "install", broken)


def keep_the_members_that_a_void_log_named(patch: pytest.MonkeyPatch) -> None:
    """A deposed leader's last entry may have been a change, behind what the snapshot covers."""
    install = snapshots.install

    def broken(state: RaftState, snapshot: Snapshot, outbox: Outbox) -> bool:
        before = state.configurations
        is_installed = install(state, snapshot, outbox)
        if is_installed and before.latest_index > snapshot.index:
            state.configurations = before
        return is_installed

    patch.setattr(snapshots, "install", broken)


def compact_beyond_the_snapshot(patch: pytest.MonkeyPatch) -> None:
    """Only the log holds the entries that were applied after the snapshot was begun."""

    def broken(state: RaftState, outbox: Outbox) -> None:
        index = min(state.last_applied, state.log.stable_index)
        if index > state.log.base_index:
            state.log.compact(index)
            outbox.answer(Compact(index))

    patch.setattr(snapshots, "compact", broken)


# Members in the core.


def commit_by_the_new_majority_alone(patch: pytest.MonkeyPatch) -> None:
    """Section 6: in the joint phase both majorities decide."""

    def broken(values: Mapping[NodeId, int], configuration: Configuration) -> int:
        return majority_reached(values, configuration.voters)

    patch.setattr(commitment, "quorum_reached", broken)


def elect_by_the_new_majority_alone(patch: pytest.MonkeyPatch) -> None:
    """Section 6, for votes."""

    def broken(votes: Mapping[NodeId, bool], configuration: Configuration) -> VoteResult:
        return vote_result(votes, Configuration(voters=configuration.voters))

    patch.setattr(election, "vote_result", broken)


def count_learners_in_commits(patch: pytest.MonkeyPatch) -> None:
    """A learner has no vote: its copy makes no majority."""

    def broken(values: Mapping[NodeId, int], configuration: Configuration) -> int:
        descending = sorted(values.values(), reverse=True)
        return descending[min(len(configuration.voters) // 2, len(descending) - 1)]

    patch.setattr(commitment, "quorum_reached", broken)


def count_votes_of_removed_nodes(patch: pytest.MonkeyPatch) -> None:
    """A removed node may not know of its removal, and still vote."""
    ask = election.vote_requests

    def broken_requests(state: RaftState, *, is_prevote: bool) -> list[RequestVote]:
        requests = ask(state, is_prevote=is_prevote)
        if requests:
            requests += [
                RequestVote(
                    requests[0].term,
                    state.node_id,
                    name,
                    state.log.last_index,
                    state.log.last_term,
                    is_prevote,
                )
                for name in state.configuration.retired
            ]
        return requests

    def broken_result(votes: Mapping[NodeId, bool], configuration: Configuration) -> VoteResult:
        is_joint = bool(configuration.voters_outgoing)
        if not is_joint and 2 * sum(votes.values()) > len(configuration.voters):
            return VoteResult.WON
        return vote_result(votes, configuration)

    patch.setattr(election, "vote_requests", broken_requests)
    patch.setattr(election, "vote_result", broken_result)


def go_by_members_that_were_taken_back(patch: pytest.MonkeyPatch) -> None:
    """Section 6: a configuration no longer applies once its entry is truncated."""

    def broken(self: ConfigurationLog, index: int) -> None:
        while len(self._held) > 1 and self._held[-1][0] >= index:
            self._held.pop()
        self.latest_index = self._held[-1][0]

    patch.setattr(ConfigurationLog, "truncate_from", broken)


def end_the_joint_phase_before_it_is_committed(patch: pytest.MonkeyPatch) -> None:
    """Section 6: the final configuration follows once the joint one is committed."""
    pursue = membership.continue_change

    def broken(state: RaftState, leader: Leader) -> None:
        kept = state.commit_index
        if state.configuration.voters_outgoing and state.commit_index >= leader.term_start:
            state.commit_index = state.log.last_index
        pursue(state, leader)
        state.commit_index = kept

    patch.setattr(core, "continue_change", broken)


# Snapshot storage.


def trust_a_log_that_the_snapshot_does_not_meet(patch: pytest.MonkeyPatch) -> None:
    """A crash between the snapshot and the reset of the log leaves entries that are void."""
    patch.setattr(CoreDisk, "_matches", lambda *_: True)


def leave_the_log_as_it_was(patch: pytest.MonkeyPatch) -> None:
    """RestoreSnapshot without `keeps_log`: what the log holds is void."""
    reset = CoreDisk._reset

    def broken(self: CoreDisk, snapshot: Snapshot) -> None:
        if self.last_index < snapshot.index:
            reset(self, snapshot)

    patch.setattr(CoreDisk, "_reset", broken)


def report_a_snapshot_before_it_is_stored(patch: pytest.MonkeyPatch) -> None:
    """A snapshot that is reported as stored must survive a crash."""
    crash = SnapshotFiles.crash
    unsynced: list[tuple[SnapshotFiles, list[StoredSnapshot]]] = []

    def broken_write(
        self: SnapshotFiles, stored: StoredSnapshot, done: Callable[[bool], None]
    ) -> None:
        unsynced.append((self, list(self._held)))
        self._put(stored)
        self._scheduler.at(self._scheduler.now, self._host, done, True)

    def broken_crash(self: SnapshotFiles) -> None:
        crash(self)
        before = [held for shelf, held in unsynced if shelf is self]
        if before:
            self._held = before[-1]

    patch.setattr(SnapshotFiles, "write", broken_write)
    patch.setattr(SnapshotFiles, "crash", broken_crash)


def start_with_the_older_snapshot(patch: pytest.MonkeyPatch) -> None:
    """The log behind it may be gone, and with the newer one it was acknowledged."""
    patch.setattr(
        SnapshotFiles, "newest", property(lambda self: self._held[0] if self._held else None)
    )


def restore_without_the_sessions(patch: pytest.MonkeyPatch) -> None:
    """A command that is repeated after a restore must not be executed again."""
    restore = RegisterMachine.restore

    def broken(self: RegisterMachine, state: bytes) -> None:
        restore(self, state)
        self._sessions.clear()

    patch.setattr(RegisterMachine, "restore", broken)


BREAKERS: Final[tuple[Breaker, ...]] = (
    install_over_a_newer_state,
    keep_a_tail_that_the_snapshot_does_not_meet,
    keep_the_members_of_before_the_snapshot,
    keep_the_members_that_a_void_log_named,
    compact_beyond_the_snapshot,
    commit_by_the_new_majority_alone,
    elect_by_the_new_majority_alone,
    count_learners_in_commits,
    count_votes_of_removed_nodes,
    go_by_members_that_were_taken_back,
    end_the_joint_phase_before_it_is_committed,
    trust_a_log_that_the_snapshot_does_not_meet,
    leave_the_log_as_it_was,
    report_a_snapshot_before_it_is_stored,
    start_with_the_older_snapshot,
    restore_without_the_sessions,
)
