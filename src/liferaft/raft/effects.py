"""The effects: what the driver must do for a core. It carries them out in the order of the list.

Figure 2 requires that the persistent state is "updated on stable storage before responding to
RPCs". The `Outbox` implements this rule: each `Send` names the `Persist` that must be on stable
storage before the message may leave.
"""

from collections import deque
from typing import TypeAlias

import msgspec

from liferaft.raft.log import RaftLog
from liferaft.raft.messages import Message
from liferaft.raft.types import Configuration, Entry, HardState, NodeId, Snapshot


class Persist(msgspec.Struct, frozen=True):
    """Write to stable storage, then pass `Stored(mark)` to `RaftCore.step`.

    `mark` is the sequence number of the write; the driver must write in that order. `hard_state` is
    None if it did not change. `entries` are consecutive; they replace everything in the log from
    the index of the first one.
    """

    mark: int
    hard_state: HardState | None
    entries: tuple[Entry, ...]


class Send(msgspec.Struct, frozen=True):
    """Send the message, but not before the `Persist` with mark `after` is on stable storage.

    If `after` is 0, the message may be sent at once. Delivery is not guaranteed.
    """

    message: Message
    after: int = 0


class Apply(msgspec.Struct, frozen=True):
    """Apply these committed entries. Every entry comes exactly once, in the order of the log."""

    entries: tuple[Entry, ...]


class ReadEntries(msgspec.Struct, frozen=True):
    """Read entries from disk, then pass `EntriesRead` to `RaftCore.step`.

    Start at `first` and stop at `last` (inclusive) or when `bytes_max` is reached, but always read
    at least one entry.
    """

    first: int
    last: int
    bytes_max: int


class Accepted(msgspec.Struct, frozen=True):
    """The commands of the oldest unanswered `Proposed` are in the log, starting at `first`.

    They are not committed yet. A command takes effect when an entry with its index and this `term`
    is applied. If the applied entry at that index has a different term, the command was lost.
    """

    term: int
    first: int
    count: int


class Rejected(msgspec.Struct, frozen=True):
    """The commands of the oldest unanswered `Proposed` were not appended.

    `leader` is the node to try next, if it is known. If `is_overloaded` is true, this node is the
    leader, but too many bytes of proposals are not committed yet.
    """

    leader: NodeId | None
    is_overloaded: bool = False


class ChangeAccepted(msgspec.Struct, frozen=True):
    """The first configuration of the change is in the log at `index` and in effect.

    The change is complete when a later `ConfigurationChanged` is committed and not joint. The
    change has failed if the entry at `index` is overwritten.
    """

    term: int
    index: int


class ChangeRejected(msgspec.Struct, frozen=True):
    """The membership change was rejected.

    `reason` explains why, for the operator. `leader` is the node to ask instead: None if this node
    leads, or knows no leader.
    """

    leader: NodeId | None
    reason: str


class ConfigurationChanged(msgspec.Struct, frozen=True):
    """A different configuration is in effect, or the current configuration is now committed.

    A node must stop when a committed configuration names it as retired. If the configuration does
    not name the node at all, the node keeps running: a later entry, which it has not received yet,
    adds it to the cluster.
    """

    index: int
    configuration: Configuration
    is_committed: bool


class TransferEnded(msgspec.Struct, frozen=True):
    """A leadership transfer ended: this node stepped down, or still leads because of `problem`."""

    target: NodeId | None
    problem: str | None


class FetchSnapshot(msgspec.Struct, frozen=True):
    """Fetch and store this snapshot, then report `SnapshotFetched` or `SnapshotLost`.

    It replaces an earlier `FetchSnapshot` that is still in progress.
    """

    source: NodeId
    snapshot: Snapshot


class RestoreSnapshot(msgspec.Struct, frozen=True):
    """Replace the state of the state machine by the fetched snapshot.

    If `keeps_log` is false, also discard the whole log, so that it continues after the snapshot. If
    the node crashes after storing the snapshot and before discarding the log, it must discard the
    log at its next start.
    """

    snapshot: Snapshot
    keeps_log: bool


class Compact(msgspec.Struct, frozen=True):
    """Delete the log up to `index`. A stored snapshot contains the effects of these entries."""

    index: int


class ReadReady(msgspec.Struct, frozen=True):
    """Answer these reads as soon as the state machine has applied the entry at `index`."""

    read_ids: tuple[int, ...]
    index: int


class ReadRejected(msgspec.Struct, frozen=True):
    """This node cannot answer these reads. `leader` is the node to try next, if it is known."""

    read_ids: tuple[int, ...]
    leader: NodeId | None


class RoleChanged(msgspec.Struct, frozen=True):
    """The node's role, its term, or the leader that it knows has changed."""

    role: str
    term: int
    leader: NodeId | None


Effect: TypeAlias = (
    Persist
    | Send
    | Apply
    | ReadEntries
    | Accepted
    | Rejected
    | ReadReady
    | ReadRejected
    | RoleChanged
    | ChangeAccepted
    | ChangeRejected
    | ConfigurationChanged
    | TransferEnded
    | FetchSnapshot
    | RestoreSnapshot
    | Compact
)


class Outbox:
    """Collects the effects of several events and decides which write each message must wait for.

    A message may leave at once only if the term and vote of its sender are on stable storage. If it
    also acknowledges entries, these must be stored too. Otherwise a node that crashes could vote
    twice in one term, or lose entries that the leader counted. Each `Persist` has an increasing
    sequence number, called its mark.
    """

    def __init__(self, stored: HardState) -> None:
        self._answers: list[Effect] = []
        self._messages: list[tuple[Message, bool]] = []
        self._last_mark = 0
        self._stored_mark = 0
        self._handed_hard_state = stored
        self._hard_state_mark = 0
        # (mark, time at which the write began) of each write that is not finished.
        self._writes: deque[tuple[int, float]] = deque()

    def answer(self, effect: Effect) -> None:
        """Queue an effect that answers an event. Answers are returned in the order of events."""
        self._answers.append(effect)

    def send(self, message: Message, *, acknowledges_log: bool = False) -> None:
        """Queue a message. With `acknowledges_log` it waits until the present log is stored."""
        self._messages.append((message, acknowledges_log))

    def stored(self, mark: int) -> None:
        """Record that every `Persist` up to this mark is on stable storage."""
        assert mark <= self._last_mark
        self._stored_mark = max(self._stored_mark, mark)
        while self._writes and self._writes[0][0] <= mark:
            self._writes.popleft()

    def oldest_write_began(self) -> float | None:
        """Return when the oldest unfinished write began, or None if all are finished."""
        return self._writes[0][1] if self._writes else None

    def is_stored(self, hard_state: HardState) -> bool:
        """Return whether this term and vote are on stable storage."""
        return self._hard_state_mark <= self._stored_mark and hard_state == self._handed_hard_state

    def take(self, hard_state: HardState, log: RaftLog, now: float) -> list[Effect]:
        """Return the queued effects, one `Persist` for all new state, and the queued messages.

        If a message must wait for the disk, it waits for the latest `Persist`, which may contain
        newer state than the message describes. This is safe, because no later state withdraws a
        vote or an acknowledgement.
        """
        effects, self._answers = self._answers, []
        handed = self._handed_hard_state
        is_changed = hard_state is not handed and hard_state != handed
        if is_changed or log.handed_index != log.last_index:
            mark = self._last_mark = self._last_mark + 1
            if is_changed:
                self._handed_hard_state, self._hard_state_mark = hard_state, mark
            effects.append(Persist(mark, hard_state if is_changed else None, log.hand_out(mark)))
            self._writes.append((mark, now))
        if not self._messages:
            return effects
        messages, self._messages = self._messages, []
        all_stored = self._last_mark if self._last_mark > self._stored_mark else 0
        term_stored = 0 if self.is_stored(hard_state) else all_stored
        for message, acknowledges_log in messages:
            effects.append(Send(message, all_stored if acknowledges_log else term_stored))
        return effects
