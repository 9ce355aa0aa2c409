"""The record of what one node has done, and the safety rules that this record can decide.

`NodeHistory` remembers a node's term, vote, writes and snapshots, also across its crashes. The
functions update the record from the node's events, and raise `PropertyViolated` if the node
contradicts it. `safety` lists all rules, calls these functions, and compares the nodes with each
other.
"""

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from msgspec.structs import replace

from liferaft.raft.config import work_seconds
from liferaft.raft.core import RaftCore
from liferaft.raft.effects import Effect, Persist, ReadReady, RestoreSnapshot
from liferaft.raft.events import (
    ApplyingHalted,
    Event,
    ReadAsked,
    Received,
    SnapshotFetched,
    SnapshotStored,
    Stored,
)
from liferaft.raft.log import RaftLog
from liferaft.raft.messages import (
    AppendEntriesReply,
    InstallSnapshotReply,
    Message,
    RequestVoteReply,
)
from liferaft.raft.quorum import quorum_reached
from liferaft.raft.state import RaftState, Role
from liferaft.raft.types import Configuration, HardState, NodeId
from liferaft.testing.sim.checks.violation import PropertyViolated


def terms_of(log: RaftLog) -> list[int]:
    """Return the term of every entry above the base of the log."""
    terms: list[int] = []
    runs = log.runs
    ends = [run.first - 1 for run in runs[1:]] + [log.last_index]
    for run, end in zip(runs, ends, strict=True):
        terms += [run.term] * (end - log.base_index - len(terms))
    return terms


def runs_of(terms: Sequence[int]) -> str:
    """Return the terms as run-length encoded text, such as "1 x 3, 4 x 2"."""
    parts: list[tuple[int, int]] = []
    for term in terms:
        if parts and parts[-1][0] == term:
            parts[-1] = (term, parts[-1][1] + 1)
        else:
            parts.append((term, 1))
    return ", ".join(f"{term} x {count}" for term, count in parts) or "none"


NOTHING: Final = HardState()

ANY_TERM: Final = 0
"""A placeholder for the term of an entry that a snapshot covers. It matches every term."""


@dataclass(slots=True)
class NodeHistory:
    """The checker's record of one node.

    The fields from `is_new_life` to `last_index` track the node's in-memory state, which does not
    survive a restart.
    """

    is_new_life: bool = True
    """True from the node's start until its first batch of events has been checked."""
    hard_state: HardState = NOTHING
    role: Role | None = None
    led_term: int = 0
    """The term in which the node last became leader."""
    members: Configuration | None = None
    """For a leader: its configuration after the previous batch of events."""
    members_index: int = 0
    """The log index of the configuration in `members`."""
    last_received: dict[NodeId, float] = field(default_factory=dict)
    """For a leader: when each member last replied, on the leader's clock."""
    contact_until: float = 0.0
    """For a leader: the time by which it must hear from a quorum again, or step down."""
    asked: dict[int, int] = field(default_factory=dict)
    """For each read id, the highest commit index of any node when the read began."""
    votes: dict[int, set[NodeId]] = field(default_factory=dict)
    """For each term, the voters that voted for this node."""
    commit_index: int = 0
    applied_index: int = 0
    last_index: int = 0
    pending: deque[Persist] = field(default_factory=deque)
    """The writes that the node has begun and not yet reported as stored."""
    promised: HardState = NOTHING
    """The latest term and vote that the node reported as stored."""
    stored: list[int] = field(default_factory=list)
    """The term of each entry that the node reported as stored, starting at index 1."""
    covered: int = 0
    """The last index of the newest snapshot that the node reported as stored."""
    damaged_index: int = 0
    """The last index of the snapshot that a fault has damaged most recently."""
    was_lost: bool = False
    """Whether the disk was ever lost. If so, `stored` may lack acknowledged entries."""
    is_unknown: bool = False
    """Whether the disk's content is unknown: it was lost, and the node has not started since."""

    def begin_life(self) -> None:
        """Reset the fields that track the node's in-memory state, because the node is starting."""
        self.is_new_life = True
        self.hard_state, self.role, self.members = NOTHING, None, None
        self.commit_index = self.applied_index = self.last_index = 0
        self.votes.clear()
        self.asked.clear()

    def may_have(self, index: int, term: int) -> bool:
        """Return whether the node's disk may have the entry, so that the node may acknowledge it.

        A node that crashed may have stored more entries than it reported.
        """
        if self.covered >= index or self.was_lost:
            return True
        stored = self.stored
        if len(stored) >= index and stored[index - 1] in (term, ANY_TERM):
            return True
        return self.is_new_life and any(
            entry.index == index and entry.term == term
            for write in self.pending
            for entry in write.entries
        )


def note_events(node: NodeHistory, events: Sequence[Event], committed_index: int) -> bool:
    """Record votes, reads and completed writes; return whether a write has completed.

    `committed_index` is the highest index that any node knew as committed before this cycle.
    """
    has_stored = False
    for event in events:
        # Use type() because this runs for every event. With a Struct class, an isinstance() call
        # that returns False takes four times as long.
        if type(event) is Received:
            if type(event.message) is RequestVoteReply:
                _note_vote(node, event.message)
        elif type(event) is Stored:
            has_stored = True
            note_stored(node, event.mark)
        elif type(event) is ReadAsked:
            node.asked[event.read_id] = committed_index
        elif type(event) is SnapshotStored or type(event) is SnapshotFetched:
            node.covered = max(node.covered, event.snapshot.index)
        elif type(event) is ApplyingHalted:
            node.applied_index = event.applied_index
    return has_stored


def _note_vote(node: NodeHistory, reply: RequestVoteReply) -> None:
    if reply.is_granted and not reply.is_prevote:
        node.votes.setdefault(reply.term, set()).add(reply.source)


def note_stored(node: NodeHistory, mark: int) -> None:
    """Record that the node's writes up to `mark` are on its disk."""
    pending = node.pending
    while pending and pending[0].mark <= mark:
        write = pending.popleft()
        if write.hard_state is not None:
            node.promised = write.hard_state
        if write.entries:
            node.stored[write.entries[0].index - 1 :] = [entry.term for entry in write.entries]


def check_read(node_id: NodeId, node: NodeHistory, effect: ReadReady) -> None:
    """Raise `InvariantViolated` if a read would miss entries that were committed when it began."""
    for read_id in effect.read_ids:
        committed_index = node.asked.pop(read_id)
        if effect.index < committed_index:
            raise PropertyViolated(
                "read",
                f"{node_id} reads at index {effect.index}, but {committed_index} was known "
                "as committed when the read began",
            )


def check_confirmed(node_id: NodeId, node: NodeHistory, state: RaftState, message: Message) -> None:
    """Check that an immediately sent reply confirms only entries and votes that are on disk.

    Messages of an earlier term are not checked, because their entries may have been replaced.
    """
    if message.term != state.hard_state.current_term:
        return
    log = state.log
    if type(message) is AppendEntriesReply or type(message) is InstallSnapshotReply:
        index = message.match_index
        is_in_log = log.base_index < index <= log.last_index
        if is_in_log and not node.may_have(index, log.term_at(index)):
            raise PropertyViolated(
                "persisted", f"{node_id} confirms entry {index}, which is not on its disk"
            )
    elif type(message) is RequestVoteReply and message.is_granted and not message.is_prevote:
        said = HardState(message.term, message.target)
        if node.promised != said:
            raise PropertyViolated(
                "persisted",
                f"{node_id} votes for {message.target} in term {message.term}, but "
                f"{node.promised!r} is on its disk",
            )


def check_hard_state(node_id: NodeId, node: NodeHistory, now: HardState) -> None:
    """Raise `InvariantViolated` if the term decreased, or the vote changed within a term."""
    before = node.hard_state
    if now.current_term < before.current_term:
        raise PropertyViolated(
            "monotonic term",
            f"{node_id} went back from {before.current_term} to {now.current_term}",
        )
    if now.current_term == before.current_term and before.voted_for not in (None, now.voted_for):
        raise PropertyViolated(
            "one vote",
            f"{node_id} voted for {before.voted_for} and {now.voted_for} in term "
            f"{now.current_term}",
        )
    node.hard_state = now


def check_kept(
    node_id: NodeId,
    node: NodeHistory,
    state: RaftState,
    effects: Sequence[Effect],
    committed_terms: Sequence[int],
) -> None:
    """Check that a restarted node still has all data that it had reported as stored.

    The check skips entries that may have been overwritten, either by a write that the crash
    interrupted or by a write in `effects`.
    """
    node.is_new_life = False
    writes = [effect for effect in effects if isinstance(effect, Persist)]
    _check_hard_state_kept(node_id, node, state.hard_state)
    covered = 0 if state.snapshot is None else state.snapshot.index
    if covered < node.covered and node.covered != node.damaged_index:
        raise PropertyViolated(
            "kept promise",
            f"{node_id} had stored a snapshot up to index {node.covered}, but "
            f"starts with one up to {covered}",
        )
    overwritten = [write.entries[0].index for write in (*node.pending, *writes) if write.entries]
    kept = min([len(node.stored), *(index - 1 for index in overwritten)])
    log = state.log
    wanted = list(committed_terms[log.base_index : covered])
    if terms_of(log)[: len(wanted)] != wanted:
        raise PropertyViolated(
            "log matching",
            f"{node_id} starts with a snapshot up to index {covered} and a log after "
            f"index {log.base_index} of terms {runs_of(terms_of(log))}, but the committed terms "
            f"are {runs_of(wanted)}",
        )
    if node.is_unknown:
        node.is_unknown = False
    elif _is_log_discarded(node, state.log, kept):
        _check_discarded_log(node_id, state.log, covered, committed_terms)
    else:
        _check_log_kept(node_id, node, state.log, kept)
    node.pending.clear()
    if not any(write.hard_state for write in writes):
        node.promised = state.hard_state  # this term and vote were read from disk
    base = state.log.base_index
    node.stored = [ANY_TERM] * base + terms_of(state.log)[: state.log.stable_index - base]
    node.applied_index = node.covered = covered


def _check_hard_state_kept(node_id: NodeId, node: NodeHistory, now: HardState) -> None:
    promised = node.promised
    is_kept = now.current_term > promised.current_term or (
        now.current_term == promised.current_term and promised.voted_for in (None, now.voted_for)
    )
    if not is_kept:
        raise PropertyViolated(
            "kept promise", f"{node_id} had stored {promised!r}, but starts with {now!r}"
        )


def _is_log_discarded(node: NodeHistory, log: RaftLog, kept: int) -> bool:
    """Return whether a snapshot replaced the log that the node had before its restart.

    If so, the new log's base entry is not among the first `kept` entries of the old log.
    """
    base = log.base_index
    return base > kept or (base > 0 and node.stored[base - 1] not in (ANY_TERM, log.runs[0].term))


def _check_discarded_log(
    node_id: NodeId, log: RaftLog, covered: int, committed_terms: Sequence[int]
) -> None:
    """After a node discarded its log, check that the new log follows a committed snapshot."""
    base, term = log.base_index, log.runs[0].term
    if base != covered or committed_terms[base - 1 : base] != [term]:
        raise PropertyViolated(
            "kept promise",
            f"{node_id} starts with a log after entry {base} of term {term}, which "
            f"it had not stored, and a snapshot up to index {covered}",
        )


def _check_log_kept(node_id: NodeId, node: NodeHistory, log: RaftLog, kept: int) -> None:
    """Check that the log still has the first `kept` entries that the node stored before a crash."""
    held, wanted = terms_of(log), node.stored[log.base_index : kept]
    if len(held) < len(wanted) or any(
        want not in (ANY_TERM, have) for want, have in zip(wanted, held, strict=False)
    ):
        raise PropertyViolated(
            "kept promise",
            f"{node_id} had stored {kept} entries of terms {runs_of(wanted)}, but "
            f"starts with {log.last_index} of terms {runs_of(held)}",
        )


def check_stored(node_id: NodeId, node: NodeHistory, log: RaftLog) -> None:
    """Compare the entries that a node regards as stored with its completed writes."""
    index, stored = log.stable_index, node.stored
    overwritten = index + 1
    for write in node.pending:
        if write.entries and write.entries[0].index < overwritten:
            overwritten = write.entries[0].index
    if index > len(stored) or index >= overwritten:
        raise PropertyViolated(
            "stored",
            f"{node_id} regards {index} entries as stored, but {len(stored)} are, and "
            f"those from index {overwritten} on are being overwritten",
        )
    if index > log.base_index and stored[index - 1] != log.term_at(index):
        raise PropertyViolated(
            "stored",
            f"{node_id} regards entry {index} of term {log.term_at(index)} as stored, but "
            f"the stored one is of term {stored[index - 1]}",
        )


def check_restored(
    node_id: NodeId, node: NodeHistory, effect: RestoreSnapshot, committed_terms: Sequence[int]
) -> None:
    """Check that a node may restore this snapshot, and record the effect on its log."""
    snapshot = effect.snapshot
    index, term = snapshot.index, snapshot.term
    if index <= node.applied_index:
        raise PropertyViolated(
            "a snapshot never rolls back",
            f"{node_id} has applied {node.applied_index} entries, "
            f"and restores a snapshot up to index {index}",
        )
    if committed_terms[index - 1 : index] != [term]:
        raise PropertyViolated(
            "state machine safety",
            f"{node_id} restores a snapshot up to entry {index} of term "
            f"{term}, which is not committed",
        )
    node.applied_index = index
    if effect.keeps_log:
        return
    being_written = [write.entries[0].index for write in node.pending if write.entries]
    is_met = len(node.stored) >= index and node.stored[index - 1] == term
    if is_met and all(first > index for first in being_written):
        raise PropertyViolated(
            "kept promise",
            f"{node_id} discards its log of {len(node.stored)} entries, which "
            f"contains entry {index} of term {term}",
        )
    node.stored = [ANY_TERM] * index
    node.pending = deque(replace(write, entries=()) for write in node.pending)


def begin_contact(node: NodeHistory, core: RaftCore) -> None:
    """Restart the check-quorum timer for a new leader, or after a change of the configuration."""
    node.last_received = dict.fromkeys(core.state.peers, core.state.now)


def check_contact(node: NodeHistory, core: RaftCore, events: Sequence[Event]) -> None:
    """Note follower replies; raise `InvariantViolated` if a leader continues without a quorum.

    See section 6.2 of the dissertation. A node measures from the time at which it sent the
    heartbeat; this check measures from the arrival of the answer, which is more lenient.
    """
    state, now = core.state, core.state.now
    for event in events:
        if type(event) is Received:
            message = event.message
            is_answer = type(message) is AppendEntriesReply or type(message) is InstallSnapshotReply
            if is_answer and message.term == state.hard_state.current_term:
                node.last_received[message.source] = now
    if now < node.contact_until or not events:
        return
    contact = quorum_reached({**node.last_received, state.node_id: now}, state.configuration)
    # Allow extra time for processing large entries. Count it twice: once for the leader and once
    # for the followers.
    work = 2 * work_seconds(state.log.tail_bytes)
    node.contact_until = contact + 2 * state.config.election_timeout + work
    if now >= node.contact_until:
        raise PropertyViolated(
            "check-quorum",
            f"{state.node_id} leads term {state.current_term} at {now:.3f} s of its "
            f"clock, but last received answers from a quorum at {contact:.3f} s",
        )
