"""Coverage marks: rare situations that runs should reach, and how often runs reached them.

A simulation in which no follower ever has a longer log than its leader proves nothing about that
case. So each such situation has a name here, and the summary of `liferaft sim` lists those that no
run reached. This module detects the situations by observing the events, effects and state of each
node, so the code under test needs no instrumentation.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Final, TypeAlias

import msgspec

from liferaft.cluster.status.observer import DriverCycle
from liferaft.raft.core import RaftCore
from liferaft.raft.effects import (
    Accepted,
    Apply,
    Compact,
    Effect,
    Persist,
    ReadEntries,
    ReadReady,
    ReadRejected,
    Rejected,
    RestoreSnapshot,
    Send,
)
from liferaft.raft.events import (
    EntriesRead,
    Event,
    Received,
    SnapshotFetched,
    SnapshotLost,
    SnapshotStored,
    Stored,
)
from liferaft.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    InstallSnapshot,
    InstallSnapshotReply,
    Message,
    RequestVote,
    RequestVoteReply,
)
from liferaft.raft.state import Leader
from liferaft.raft.types import NodeId
from liferaft.testing.sim.checks.membership import MEMBER_MARKS, UPGRADE_MARKS

SNAPSHOT_MARKS: Final = (
    "a snapshot is taken",
    "a snapshot is offered",
    "an offered snapshot is no longer needed",
    "a snapshot is fetched",
    "a snapshot could not be fetched",
    "a snapshot is installed, and the log is discarded",
    "a snapshot is installed, and the log after it is kept",
    "the log is compacted",
)

MarkDetector: TypeAlias = Callable[..., str | None]
"""A function that returns the coverage mark for an event, effect or message, or None."""


def _answered(reply: InstallSnapshotReply) -> str | None:
    is_useless = reply.match_index > reply.snapshot_index
    return "an offered snapshot is no longer needed" if is_useless else None


def _restored(effect: RestoreSnapshot) -> str:
    kept = "the log after it is kept" if effect.keeps_log else "the log is discarded"
    return f"a snapshot is installed, and {kept}"


OF_EVENTS: Final[Mapping[type[Event], MarkDetector]] = {
    SnapshotStored: lambda _: "a snapshot is taken",
    SnapshotFetched: lambda _: "a snapshot is fetched",
    SnapshotLost: lambda _: "a snapshot could not be fetched",
}
OF_RECEIVED: Final[Mapping[type[Message], MarkDetector]] = {InstallSnapshotReply: _answered}
OF_SENT: Final[Mapping[type[Message], MarkDetector]] = {
    InstallSnapshot: lambda _: "a snapshot is offered",
}
OF_EFFECTS: Final[Mapping[type[Effect], MarkDetector]] = {
    RestoreSnapshot: _restored,
    Compact: lambda _: "the log is compacted",
}


MARKS: Final = (
    # Elections.
    "a vote is granted",
    "a vote is refused",
    "a pre-vote is granted",
    "a pre-vote is refused",
    "a vote request of an earlier term",
    "a vote request of a later term to a leader",
    "a vote reply of an earlier term",
    "a vote reply after the election has ended",
    "a vote request from a shorter or older log",
    "a pre-candidate becomes a candidate",
    "a pre-candidate follows a new leader",
    "a pre-candidate starts another pre-vote",
    "a candidate wins",
    "a candidate follows a new leader",
    "a candidate's election times out",
    "a leader steps down for a later term",
    "a leader loses its quorum",
    "a follower adopts a later term",
    "a term is skipped",
    "two nodes lead at once, in different terms",
    "a leader is elected again",
    "a leader finds entries of earlier terms that are not committed",
    # Replication.
    "AppendEntries of an earlier term",
    "AppendEntries that brings nothing new",
    "AppendEntries that brings some new entries",
    "AppendEntries beyond the end of the log",
    "AppendEntries whose previous entry is of another term",
    "AppendEntries that overlaps what is committed",
    "AppendEntries with many entries",
    "entries of an earlier term are sent",
    "a follower's log is longer than its leader's",
    "one entry is truncated",
    "many entries are truncated",
    "stored entries are truncated",
    "a rejection rewinds",
    "a rejection rewinds over several terms",
    "a rejection arrives late",
    "a success arrives late",
    "several messages are in flight to one follower",
    "a follower is far behind",
    "entries are read back from the disk",
    "entries are overwritten while they are read back",
    "a leader commits entries of an earlier term through its own",
    "a commit covers several entries",
    "a follower learns of a commit by a heartbeat",
    "a follower knows of a commit before it has the entries",
    # Disk and effects.
    "a vote or term is persisted alone",
    "entries are persisted alone",
    "a term and entries are persisted together",
    "a message waits for the disk",
    "a write completes for entries that were overwritten since",
    "a write completes after its term was over",
    "entries are applied in several pieces",
    # Snapshots.
    *SNAPSHOT_MARKS,
    # Clients.
    "several commands are proposed at once",
    "a command is rejected, and a leader is known",
    "a command is rejected, and no leader is known",
    "a read is confirmed",
    "several reads share a round",
    "a read waits for the state machine",
    "a read is rejected because its leader stepped down",
    "a read is rejected by a follower",
    "a call times out",
    "a call's outcome is unknown",
    "no server is reached in time",
    "a session expires",
    "a call is refused",
    # Starts, crashes and restarts.
    "a node starts with entries of an earlier term",
    "a replay is checked against its earlier results",
    "a node refuses a damaged disk",
    "a node starts correctly on a damaged disk",
    "a node ends because its disk failed",
    "a node ends while it starts",
    "a node starts after its disk was lost",
    "a node detects that its disk is outdated, and ends",
    "a node with an outdated disk refuses to start again",
    "a stopping leader transfers leadership",
    "running replicas compare as equal",
)
"""The coverage marks other than those of blobs, membership and upgrades, in the summary's order."""

_MANY: Final = 10
_FAR: Final = 50


class _Writes(msgspec.Struct):
    """The numbers (`Persist.mark`) of a node's latest writes since it started."""

    newest: int = 0
    """The number of the most recent write."""
    overwriting: int = 0
    """The number of a write that replaces entries which an earlier write is still storing, or 0."""


class _Before(msgspec.Struct, frozen=True):
    """A node's state before it processes a batch of events, kept to detect what has changed."""

    role: object
    role_name: str
    term: int
    commit_index: int
    last_index: int
    stable_index: int
    last_term: int
    writes: _Writes


class Coverage:
    """Counts how often a run reaches each of the named rare situations (coverage marks).

    `more_marks` are the names that a workload counts besides those of this package.
    """

    def __init__(self, more_marks: Sequence[str] = ()) -> None:
        self._hits = dict.fromkeys((*_KNOWN, *more_marks), 0)
        self._before: dict[NodeId, _Before] = {}
        self._led: dict[NodeId, int] = {}
        self._cores: Callable[[], Mapping[NodeId, RaftCore]] = dict

    def watch(self, cores: Callable[[], Mapping[NodeId, RaftCore]]) -> None:
        """Also detect situations that involve several nodes; `cores` returns the live cores."""
        self._cores = cores

    def hit(self, mark: str) -> None:
        """Count one occurrence of a coverage mark. An unknown name fails an assertion."""
        assert mark in self._hits, mark
        self._hits[mark] += 1

    def counts(self) -> dict[str, int]:
        """Return how often each mark was hit; omit marks with no hits."""
        return {mark: count for mark, count in self._hits.items() if count}

    def node_started(self, node_id: NodeId, core: RaftCore, now: Callable[[], float]) -> None:
        """Record the state of a node before it processes its first event."""
        del now
        before = self._before[node_id] = _observe(core, _Writes())
        if before.last_term < before.term and before.last_index:
            self.hit("a node starts with entries of an earlier term")

    def cycle(self, node_id: NodeId, now: float, cycle: DriverCycle) -> None:
        """Count the coverage marks that a node hit while it processed one batch of events."""
        del now
        core = cycle.core
        before = self._before[node_id]
        for event in cycle.events:
            seen = event.message if type(event) is Received else event
            look = _EVENTS.get(type(seen))
            if look is not None:
                look(self, before, core, seen)
        for effect in cycle.effects:
            look = _EFFECTS.get(type(effect))
            if look is not None:
                look(self, before, core, effect)
        after = _observe(core, before.writes)
        self._compare(node_id, before, after, core)
        self._before[node_id] = after

    # Coverage marks that are detected in events.

    def _vote_request(self, before: _Before, core: RaftCore, request: RequestVote) -> None:
        if request.term < before.term:
            self.hit("a vote request of an earlier term")
        elif request.term > before.term and before.role_name == "leader":
            self.hit("a vote request of a later term to a leader")
        asked = (request.last_log_term, request.last_log_index)
        if asked < (before.last_term, before.last_index):
            self.hit("a vote request from a shorter or older log")
        del core

    def _vote_reply(self, before: _Before, core: RaftCore, reply: RequestVoteReply) -> None:
        kind = "a pre-vote" if reply.is_prevote else "a vote"
        self.hit(f"{kind} is {'granted' if reply.is_granted else 'refused'}")
        if reply.term < before.term:
            self.hit("a vote reply of an earlier term")
        elif before.role_name not in ("candidate", "pre-candidate"):
            self.hit("a vote reply after the election has ended")
        del core

    def _append_entries(self, before: _Before, core: RaftCore, message: AppendEntries) -> None:
        if message.term < before.term:
            self.hit("AppendEntries of an earlier term")
            return
        last = message.prev_log_index + len(message.entries)
        if message.prev_log_index > before.last_index:
            self.hit("AppendEntries beyond the end of the log")
        elif _term_at(core, message.prev_log_index) not in (None, message.prev_log_term):
            self.hit("AppendEntries whose previous entry is of another term")
        elif message.entries:
            self._new_entries(before, message, last)
        elif before.last_index > last:
            self.hit("a follower's log is longer than its leader's")
        if message.leader_commit > last:
            self.hit("a follower knows of a commit before it has the entries")
        if not message.entries and core.state.commit_index > before.commit_index:
            self.hit("a follower learns of a commit by a heartbeat")

    def _new_entries(self, before: _Before, message: AppendEntries, last: int) -> None:
        if last <= before.last_index:
            self.hit("AppendEntries that brings nothing new")
        elif message.prev_log_index < before.last_index:
            self.hit("AppendEntries that brings some new entries")
        if message.prev_log_index < before.commit_index:
            self.hit("AppendEntries that overlaps what is committed")
        if len(message.entries) >= _MANY:
            self.hit("AppendEntries with many entries")

    def _append_reply(self, before: _Before, core: RaftCore, reply: AppendEntriesReply) -> None:
        role = core.state.role
        if not isinstance(role, Leader) or role is not before.role:
            return
        progress = role.progress.get(reply.source)
        if progress is None:
            return
        if reply.is_success:
            if reply.match_index < progress.match_index:
                self.hit("a success arrives late")
        elif progress.next_index <= reply.rejected_index:
            self.hit("a rejection rewinds")
            rejected_term = _term_at(core, min(reply.rejected_index, core.last_index))
            common_term = _term_at(core, progress.next_index - 1)
            if rejected_term and (common_term or rejected_term) < rejected_term - 1:
                self.hit("a rejection rewinds over several terms")
        else:
            self.hit("a rejection arrives late")
        if before.last_index - progress.match_index > _FAR:
            self.hit("a follower is far behind")

    def _entries_read(self, _before: _Before, core: RaftCore, event: EntriesRead) -> None:
        log = core.state.log
        if any(not log.has(entry.index, entry.term) for entry in event.entries[-1:]):
            self.hit("entries are overwritten while they are read back")

    def _stored(self, before: _Before, core: RaftCore, event: Stored) -> None:
        if event.mark < before.writes.overwriting:
            self.hit("a write completes for entries that were overwritten since")
        before.writes.overwriting = 0
        stable_index = core.state.log.stable_index
        if core.current_term > before.last_term and stable_index > before.stable_index:
            self.hit("a write completes after its term was over")

    # Coverage marks that are detected in effects.

    def _persist(self, before: _Before, _core: RaftCore, effect: Persist) -> None:
        before.writes.newest = effect.mark
        if effect.hard_state is None:
            self.hit("entries are persisted alone")
        elif effect.entries:
            self.hit("a term and entries are persisted together")
        else:
            self.hit("a vote or term is persisted alone")

    def _send(self, before: _Before, core: RaftCore, effect: Send) -> None:
        if effect.after:
            self.hit("a message waits for the disk")
        look = _SENT.get(type(effect.message))
        if look is not None:
            look(self, before, core, effect.message)

    def _entries_sent(self, _before: _Before, core: RaftCore, message: AppendEntries) -> None:
        if not message.entries:
            return
        if message.entries[0].term < message.term:
            self.hit("entries of an earlier term are sent")
        role = core.state.role
        if isinstance(role, Leader):
            progress = role.progress.get(message.target)
            if progress is not None and len(progress.inflight) > 1:
                self.hit("several messages are in flight to one follower")

    def _apply(self, before: _Before, core: RaftCore, effect: Apply) -> None:
        if effect.entries[-1].index < core.commit_index:
            self.hit("entries are applied in several pieces")
        if core.commit_index - before.commit_index > 1:
            self.hit("a commit covers several entries")

    def _read_entries(self, _before: _Before, _core: RaftCore, _effect: ReadEntries) -> None:
        self.hit("entries are read back from the disk")

    def _accepted(self, _before: _Before, _core: RaftCore, effect: Accepted) -> None:
        if effect.count > 1:
            self.hit("several commands are proposed at once")

    def _rejected(self, _before: _Before, _core: RaftCore, effect: Rejected) -> None:
        known = "no leader" if effect.leader is None else "a leader"
        self.hit(f"a command is rejected, and {known} is known")

    def _read_ready(self, _before: _Before, core: RaftCore, effect: ReadReady) -> None:
        self.hit("a read is confirmed")
        if len(effect.read_ids) > 1:
            self.hit("several reads share a round")
        if effect.index > core.state.last_applied:
            self.hit("a read waits for the state machine")

    def _read_rejected(self, before: _Before, _core: RaftCore, _effect: ReadRejected) -> None:
        if before.role_name == "leader":
            self.hit("a read is rejected because its leader stepped down")
        else:
            self.hit("a read is rejected by a follower")

    # Comparison of the states before and after a cycle.

    def _compare(self, node_id: NodeId, before: _Before, after: _Before, core: RaftCore) -> None:
        if after.term > before.term + 1:
            self.hit("a term is skipped")
        if before.role is not after.role:
            self._role_changed(node_id, before, after, core)
        # Logs with the same last index and term are equal (log matching).
        is_same = after.last_index == before.last_index and after.last_term == before.last_term
        if not is_same and (
            after.last_index < before.last_index
            or _term_at(core, before.last_index) not in (None, before.last_term)
        ):
            self._truncated(before, core)
        if before.role_name == after.role_name == "leader" and (
            before.commit_index < after.commit_index
            and (_term_at(core, before.commit_index + 1) or core.current_term) < core.current_term
        ):
            self.hit("a leader commits entries of an earlier term through its own")

    def _role_changed(
        self, node_id: NodeId, before: _Before, after: _Before, core: RaftCore
    ) -> None:
        has_leader = core.leader is not None
        change = (before.role_name, after.role_name)
        if change == ("pre-candidate", "candidate"):
            self.hit("a pre-candidate becomes a candidate")
        elif change == ("pre-candidate", "pre-candidate"):
            self.hit("a pre-candidate starts another pre-vote")
        elif change == ("pre-candidate", "follower") and has_leader:
            self.hit("a pre-candidate follows a new leader")
        elif change == ("candidate", "follower") and has_leader:
            self.hit("a candidate follows a new leader")
        elif change == ("candidate", "pre-candidate"):
            self.hit("a candidate's election times out")
        elif change == ("leader", "follower"):
            is_deposed = after.term > before.term
            self.hit(
                "a leader steps down for a later term"
                if is_deposed
                else "a leader loses its quorum"
            )
        elif change == ("follower", "follower") and after.term > before.term:
            self.hit("a follower adopts a later term")
        if after.role_name == "leader" and before.role_name != "leader":
            self._elected(node_id, before, core)

    def _elected(self, node_id: NodeId, before: _Before, core: RaftCore) -> None:
        self.hit("a candidate wins")
        if node_id in self._led:
            self.hit("a leader is elected again")
        self._led[node_id] = core.current_term
        if before.last_index > before.commit_index:
            self.hit("a leader finds entries of earlier terms that are not committed")
        cores = self._cores()
        if sum(other.role == "leader" for other in cores.values()) > 1:
            self.hit("two nodes lead at once, in different terms")

    def _truncated(self, before: _Before, core: RaftCore) -> None:
        log = core.state.log
        first = before.last_index
        while first > core.commit_index and not log.has(first - 1, before.last_term):
            first -= 1
            if before.last_index - first > _MANY:
                break
        is_many = before.last_index - first >= 1
        self.hit("many entries are truncated" if is_many else "one entry is truncated")
        if before.stable_index >= first:
            self.hit("stored entries are truncated")
        if before.stable_index < before.last_index:
            before.writes.overwriting = before.writes.newest


def _term_at(core: RaftCore, index: int) -> int | None:
    """Return the term of an entry, or None if the log does not contain it."""
    log = core.state.log
    return log.term_at(index) if log.base_index <= index <= log.last_index else None


def _observe(core: RaftCore, writes: _Writes) -> _Before:
    state = core.state
    log = state.log
    return _Before(
        role=state.role,
        role_name=state.role.name,
        term=state.hard_state.current_term,
        commit_index=state.commit_index,
        last_index=log.last_index,
        stable_index=log.stable_index,
        last_term=log.last_term,
        writes=writes,
    )


_KNOWN: Final = (*MARKS, *MEMBER_MARKS, *UPGRADE_MARKS)


def _hits(look: MarkDetector) -> Callable[..., None]:
    def hit_if_any(marks: Coverage, _before: _Before, _core: RaftCore, seen: object) -> None:
        mark = look(seen)
        if mark is not None:
            marks.hit(mark)

    return hit_if_any


_EVENTS: Final[Mapping[type, Callable[..., None]]] = {
    EntriesRead: Coverage._entries_read,  # noqa: SLF001 - the class's own table
    Stored: Coverage._stored,  # noqa: SLF001
    **{kind: _hits(look) for kind, look in OF_EVENTS.items()},
    # A `Received` event is looked up by the type of its message.
    RequestVote: Coverage._vote_request,  # noqa: SLF001
    RequestVoteReply: Coverage._vote_reply,  # noqa: SLF001
    AppendEntries: Coverage._append_entries,  # noqa: SLF001
    AppendEntriesReply: Coverage._append_reply,  # noqa: SLF001
    **{kind: _hits(look) for kind, look in OF_RECEIVED.items()},
}
_EFFECTS: Final[Mapping[type[Effect], Callable[..., None]]] = {
    Persist: Coverage._persist,  # noqa: SLF001
    Send: Coverage._send,  # noqa: SLF001
    Apply: Coverage._apply,  # noqa: SLF001
    ReadEntries: Coverage._read_entries,  # noqa: SLF001
    Accepted: Coverage._accepted,  # noqa: SLF001
    Rejected: Coverage._rejected,  # noqa: SLF001
    ReadReady: Coverage._read_ready,  # noqa: SLF001
    ReadRejected: Coverage._read_rejected,  # noqa: SLF001
    **{kind: _hits(look) for kind, look in OF_EFFECTS.items()},
}
_SENT: Final[Mapping[type[Message], Callable[..., None]]] = {
    AppendEntries: Coverage._entries_sent,  # noqa: SLF001
    **{kind: _hits(look) for kind, look in OF_SENT.items()},
}
