"""Snapshots and log compaction: section 7 and Figure 13, InstallSnapshot RPC.

The leader offers a snapshot to a follower that needs entries which the log no longer contains. The
follower's driver fetches the data and writes it to stable storage (steps 2 to 5 of Figure 13), so
the core only handles complete snapshots. Every node also takes snapshots of its own state machine
and deletes the log entries that they replace.
"""

from typing import Final

from msgspec.structs import replace

from liferaft.errors import InvariantViolated
from liferaft.raft.configuration import ConfigurationLog
from liferaft.raft.effects import Compact, FetchSnapshot, Outbox, RestoreSnapshot
from liferaft.raft.messages import InstallSnapshot, InstallSnapshotReply
from liferaft.raft.progress import SNAPSHOT, Progress
from liferaft.raft.state import Leader, RaftState
from liferaft.raft.types import NodeId, Snapshot

FETCHING_TIMEOUTS: Final = 5
"""A fetch counts as ended after this many election timeouts without an answer. The snapshot fills
the follower's network, and decoding it can block the follower, so its answers are late."""

# Leader.


def needs_offer(state: RaftState, progress: Progress) -> bool:
    """Return whether a follower needs an offer of the latest snapshot.

    A follower that is fetching an older snapshot gets no new offer. Otherwise each new snapshot
    would restart its download.
    """
    if progress.state is not SNAPSHOT:
        return progress.next_index <= state.log.base_index
    is_latest = progress.snapshot is state.snapshot
    return not is_latest and not _is_fetching(state, progress)


def _is_fetching(state: RaftState, progress: Progress) -> bool:
    return progress.is_fetching(state.now - FETCHING_TIMEOUTS * state.config.election_timeout)


def receive_snapshot_reply(state: RaftState, leader: Leader, reply: InstallSnapshotReply) -> None:
    """Update the progress of a follower that was offered a snapshot."""
    progress = leader.acknowledge(reply.source, reply.round)
    if progress is None:
        return
    if reply.match_index > state.log.last_index:
        raise InvariantViolated(
            f"{reply.source} acknowledges a snapshot up to entry {reply.match_index}, but"
            f" this leader's log ends at {state.log.last_index}"
        )
    offered = progress.snapshot
    if reply.match_index:
        progress.accepted(reply.match_index)
    elif reply.is_failed and offered is not None and reply.snapshot_index == offered.index:
        # The fetch probably failed because the snapshot was deleted. Offer the latest one instead.
        assert state.snapshot is not None, "a snapshot was offered"
        progress.offer(state.snapshot)


# Follower: Figure 13, receiver implementation.


def receive_offer(state: RaftState, message: InstallSnapshot, outbox: Outbox) -> None:
    """Fetch the offered snapshot, unless the log already contains its last entry.

    Step 1, "Reply immediately if term < currentTerm", is `refuse_offer`.
    """
    snapshot = message.snapshot
    match_index = 0
    if snapshot.index <= state.commit_index:
        match_index = min(state.commit_index, state.log.stable_index)
    elif state.log.has(snapshot.index, snapshot.term):
        # A snapshot covers only committed entries. This log contains the same entries, so commit
        # them without fetching the snapshot.
        state.commit_index = snapshot.index
        match_index = min(snapshot.index, state.log.stable_index)
    elif state.fetching != snapshot:
        # 2. to 5. The driver fetches and saves the file. Repeated offers do not restart the
        # download.
        state.fetching = snapshot
        outbox.answer(FetchSnapshot(message.source, snapshot))
    outbox.send(_reply(state, message.source, snapshot.index, match_index, message.round))


def refuse_offer(state: RaftState, message: InstallSnapshot) -> InstallSnapshotReply:
    """Return a reply that tells the sender of a stale `InstallSnapshot` the current term."""
    return _reply(state, message.source, message.snapshot.index, 0, message.round)


def snapshot_fetched(state: RaftState, snapshot: Snapshot, outbox: Outbox) -> None:
    """Install the fetched snapshot and inform the leader."""
    if not install(state, snapshot, outbox) or isinstance(state.role, Leader):
        # No reply is needed if the snapshot is outdated or this node is the leader. A leader
        # fetches a snapshot from a different member when it cannot apply an entry.
        return
    if state.leader is not None:
        # Acknowledge the snapshot's index, not the commit index. On a node that was halted the
        # commit index may be higher, but entries after the snapshot may not be on disk yet.
        outbox.send(_reply(state, state.leader, snapshot.index, snapshot.index, 0))


def snapshot_lost(state: RaftState, snapshot: Snapshot, outbox: Outbox) -> None:
    """Inform the leader that the offered snapshot could not be fetched."""
    if state.fetching == snapshot:
        state.fetching = None
        if state.leader is not None:
            reply = _reply(state, state.leader, snapshot.index, 0, 0)
            outbox.send(replace(reply, is_failed=True))


def install(state: RaftState, snapshot: Snapshot, outbox: Outbox) -> bool:
    """Replace the state by a fetched snapshot; return False if it is outdated."""
    if state.fetching == snapshot:
        state.fetching = None
    # 5. "Discard any existing or partial snapshot with a smaller index": an older snapshot must not
    #    replace a newer state. A halted node accepts any snapshot after `last_applied`, because the
    #    snapshot takes it past the entry that it cannot apply.
    if snapshot.index <= (state.last_applied if state.is_halted else state.commit_index):
        return False
    log, configurations = state.log, state.configurations
    # 6. "If existing log entry has same index and term as snapshot's last included entry, retain
    #    log entries following it and reply."
    keeps_log = log.has(snapshot.index, snapshot.term)
    if not keeps_log:
        # 7. "Discard the entire log."
        log.reset(snapshot.index, snapshot.term)
        state.earlier_commit_index = 0
    # 8. "Reset state machine using snapshot contents (and load snapshot's cluster configuration)."
    is_later = keeps_log and configurations.latest_index > snapshot.index
    if not is_later:
        state.configurations = ConfigurationLog(snapshot.configuration, snapshot.index, ())
    state.commit_index = max(state.commit_index, snapshot.index)
    state.last_applied = snapshot.index
    state.is_halted = False
    state.snapshot = snapshot
    outbox.answer(RestoreSnapshot(snapshot, keeps_log))
    return True


def _reply(
    state: RaftState, leader: NodeId, snapshot_index: int, match_index: int, round_number: int
) -> InstallSnapshotReply:
    return InstallSnapshotReply(
        term=state.current_term,
        source=state.node_id,
        target=leader,
        snapshot_index=snapshot_index,
        match_index=match_index,
        is_failed=False,
        round=round_number,
    )


# All roles: the node's own snapshots.


def snapshot_stored(state: RaftState, snapshot: Snapshot, first_kept: int, outbox: Outbox) -> None:
    """Record a snapshot that this node took, for offers to followers, and compact the log."""
    if snapshot.index > state.last_applied:
        raise InvariantViolated(
            f"the snapshot contains entries up to {snapshot.index}, but only entries up to"
            f" {state.last_applied} were applied"
        )
    if not snapshot.configuration.voters:
        # Ignore a snapshot without voters: a node that loads it would not know the members.
        return
    if state.snapshot is None or snapshot.index > state.snapshot.index:
        state.snapshot = snapshot
        compact(state, first_kept, outbox)


def compact(state: RaftState, first_kept: int, outbox: Outbox) -> None:
    """Discard log entries that the latest snapshot contains.

    The last `keep_entries` entries that the snapshot covers stay in the log, so that a follower
    that is only slightly behind needs no snapshot. Entries after a snapshot that a follower is
    fetching stay too: otherwise the follower would need the next snapshot as soon as it has
    installed this one, and never catch up. For `first_kept`, see `SnapshotStored`.
    """
    if state.snapshot is None:
        return
    index = min(state.snapshot.index, state.last_applied, state.log.stable_index)
    fitting = max(index - first_kept + 1, 0)
    index -= min(state.config.keep_entries, fitting)
    if isinstance(state.role, Leader):
        for progress in state.role.progress.values():
            if _is_fetching(state, progress) and progress.snapshot is not None:
                index = min(index, progress.snapshot.index)
    if index > state.log.base_index:
        state.log.compact(index)
        # Discard old configurations only up to the compacted index, not up to `last_applied`. The
        # driver's state machine can lag behind `last_applied`, and the driver needs the
        # configuration at the state machine's index. That index is never below the index of the
        # latest snapshot.
        state.configurations.discard_before(index)
        outbox.answer(Compact(index))
