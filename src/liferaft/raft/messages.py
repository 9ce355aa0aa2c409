"""The messages between nodes: the RPCs of Figures 2 and 13, and those of the dissertation.

Every message carries the term of its sender, the sender and the target. The network may lose,
repeat, delay and reorder messages; every handler expects that.
"""

from collections.abc import Callable
from typing import Final, TypeAlias

import msgspec

from liferaft.errors import ConfigurationError, ProtocolError
from liferaft.raft.configuration import checked, decoded
from liferaft.raft.types import COMMAND, CONFIGURATION, Entry, NodeId, Snapshot, TermRun

NUMBER_MAX: Final = 2**62
"""The highest valid term, index and round. Adding 1 to it still fits into 64 bits on the wire and
on disk."""

NODE_ID_CHARACTERS_MAX: Final = 255
"""The maximum length of a node name. A limit is needed because each vote is written to disk with
the name of the candidate."""

KIND_MAX: Final = 255
"""The highest valid `Entry.kind`. The kind is stored in one byte on disk."""


class RequestVote(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """Figure 2, RequestVote RPC: "invoked by candidates to gather votes".

    - `term`: "candidate's term". In a pre-vote (dissertation, section 9.6) it is the term of the
      election that the sender would start; the sender itself is still in the previous term.
    - `source`: "candidate requesting vote".
    - `last_log_index`, `last_log_term`: "index of candidate's last log entry", "term of candidate's
      last log entry".
    - `is_transfer`: the leader asked for this election (dissertation, section 3.10), so voters that
      still hear from that leader vote too.
    """

    term: int
    source: NodeId
    target: NodeId
    last_log_index: int
    last_log_term: int
    is_prevote: bool = False
    is_transfer: bool = False


class RequestVoteReply(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """Figure 2, RequestVote RPC, results.

    - `term`: "currentTerm, for candidate to update itself". A granted pre-vote repeats the term of
      the request instead.
    - `is_granted`: "true means candidate received vote".
    """

    term: int
    source: NodeId
    target: NodeId
    is_granted: bool
    is_prevote: bool = False


class AppendEntries(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """Figure 2, AppendEntries RPC: "invoked by leader to replicate log entries".

    Without entries it is a heartbeat.

    - `term`: "leader's term".
    - `source`: the leader, "so follower can redirect clients".
    - `prev_log_index`, `prev_log_term`: "index of log entry immediately preceding new ones", "term
      of prevLogIndex entry".
    - `entries`: "log entries to store (empty for heartbeat; may send more than one for
      efficiency)".
    - `leader_commit`: "leader's commitIndex".
    - `round`: the number of the leader's latest round of heartbeats in this term. A reply repeats
      this number and so proves that its sender still followed this leader after the round began.
      Check-quorum and ReadIndex (dissertation, sections 6.2 and 6.4) rely on that. A message with
      no entries and `round` 0 checks whether earlier entries were lost; see `is_heartbeat`.
    - `terms`: the terms of the leader's log, while it does not know where the follower's log
      matches; see `completeness`.
    """

    term: int
    source: NodeId
    target: NodeId
    prev_log_index: int
    prev_log_term: int
    entries: tuple[Entry, ...]
    leader_commit: int
    round: int
    terms: tuple[TermRun, ...] = ()

    @property
    def is_heartbeat(self) -> bool:
        """Whether the transport may deliver this message before entries that were sent earlier.

        Heartbeats must not wait behind large entries, or the follower starts an election. A message
        that checks for lost entries (round 0) must arrive after those entries, or the follower
        would report them as missing.
        """
        return not self.entries and self.round > 0


class AppendEntriesReply(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """Figure 2, AppendEntries RPC, results.

    - `term`: "currentTerm, for leader to update itself".
    - `is_success`: "true if follower contained entry matching prevLogIndex and prevLogTerm".
    - `match_index`: after a success, the follower's log equals the leader's up to this index, and
      these entries are on stable storage.
    - `rejected_index`: after a rejection, the `prev_log_index` of the request.
    - `conflict_term`, `conflict_index`: after a rejection, the follower's last entry whose index is
      at most `rejected_index` and whose term is at most the request's `prev_log_term`. The logs
      cannot match after that entry, so the leader skips a whole term at once (end of section 5.3).
    """

    term: int
    source: NodeId
    target: NodeId
    is_success: bool
    match_index: int
    rejected_index: int
    conflict_term: int
    conflict_index: int
    round: int


class TimeoutNow(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """Leadership transfer (dissertation, section 3.10): the target starts an election at once."""

    term: int
    source: NodeId
    target: NodeId


class InstallSnapshot(msgspec.Struct, frozen=True, array_like=True, tag=6):
    """Figure 13, InstallSnapshot RPC, without the data: the leader offers a snapshot.

    `snapshot` contains "lastIncludedIndex" and "lastIncludedTerm". The follower fetches the data
    itself, in chunks, so it controls the speed and can resume after a lost connection. The leader
    sends the offer instead of each heartbeat until the follower has installed the snapshot.
    `terms` is as in `AppendEntries`.
    """

    term: int
    source: NodeId
    target: NodeId
    snapshot: Snapshot
    round: int
    terms: tuple[TermRun, ...] = ()


class InstallSnapshotReply(msgspec.Struct, frozen=True, array_like=True, tag=7):
    """Figure 13, InstallSnapshot RPC, results.

    - `term`: "currentTerm, for leader to update itself".
    - `match_index`: the follower's log equals the leader's up to this index; 0 while the follower
      is still fetching the snapshot.
    - `is_failed`: the snapshot at `snapshot_index` could not be fetched.
    """

    term: int
    source: NodeId
    target: NodeId
    snapshot_index: int
    match_index: int
    is_failed: bool
    round: int


class ReadIndex(msgspec.Struct, frozen=True, array_like=True, tag=8):
    """A follower asks its leader for a read index (dissertation, section 6.4).

    `read` numbers the request. A node never uses the same number twice, even after a restart.
    """

    term: int
    source: NodeId
    target: NodeId
    read: int


class ReadIndexReply(msgspec.Struct, frozen=True, array_like=True, tag=9):
    """The leader's answer to the `ReadIndex` request with the number `read`.

    The follower may answer its clients once it has applied all entries through `index`.
    """

    term: int
    source: NodeId
    target: NodeId
    read: int
    index: int


Message: TypeAlias = (
    RequestVote
    | RequestVoteReply
    | AppendEntries
    | AppendEntriesReply
    | TimeoutNow
    | InstallSnapshot
    | InstallSnapshotReply
    | ReadIndex
    | ReadIndexReply
)
"""Any message between nodes. Each has the fields `term`, `source` and `target`."""

_DECODER: Final[msgspec.msgpack.Decoder[Message]] = msgspec.msgpack.Decoder(Message)


def encode_message(message: Message) -> bytes:
    """Encode a message as MessagePack, without a length, a checksum or authentication."""
    return msgspec.msgpack.encode(message)


def decode_message(data: bytes) -> Message:
    """Decode the result of `encode_message`. Raises `ProtocolError` if `data` is no message."""
    try:
        return _DECODER.decode(data)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise ProtocolError(
            f"these {len(data)} bytes are not a Raft message ({error}). Drop them, and check that"
            " the network delivers each result of encode_message in one piece"
        ) from error


def is_valid(message: Message) -> bool:
    """Return whether a correct node could have sent this message.

    The core checks every message once, when it is received. All handlers rely on the result.
    """
    if not (0 <= message.term <= NUMBER_MAX and 0 < len(message.source) <= NODE_ID_CHARACTERS_MAX):
        return False
    return _VALIDATORS[type(message)](message)


def _is_valid_vote_request(message: RequestVote) -> bool:
    return 0 <= message.last_log_term < message.term and _are_indexes(message.last_log_index)


def _is_valid_append_reply(message: AppendEntriesReply) -> bool:
    return _are_indexes(
        message.match_index,
        message.rejected_index,
        message.conflict_term,
        message.conflict_index,
        message.round,
    )


def _is_valid_snapshot_offer(message: InstallSnapshot) -> bool:
    return _is_valid_snapshot(message.snapshot, message.term) and _are_indexes(message.round)


def _is_valid_snapshot_reply(message: InstallSnapshotReply) -> bool:
    return _are_indexes(message.snapshot_index, message.match_index, message.round)


def _is_valid_read(message: ReadIndex) -> bool:
    return _are_indexes(message.read)


def _is_valid_read_reply(message: ReadIndexReply) -> bool:
    return _are_indexes(message.read, message.index)


def _is_valid_snapshot(snapshot: Snapshot, term: int) -> bool:
    try:
        checked(snapshot.configuration)
    except ConfigurationError:
        return False
    is_place = 0 < snapshot.index <= NUMBER_MAX and 0 < snapshot.term <= term
    return is_place and _are_indexes(snapshot.size_bytes, snapshot.checksum)


def _are_indexes(*numbers: int) -> bool:
    for number in numbers:  # noqa: SIM110 - all() is slower, and this runs for every message
        if not 0 <= number <= NUMBER_MAX:
            return False
    return True


def _is_valid_append(message: AppendEntries) -> bool:
    index, term = message.prev_log_index, message.prev_log_term
    if not _are_indexes(index, term, message.leader_commit, message.round):
        return False
    for entry in message.entries:
        index += 1
        if entry.index != index or entry.term < term:
            return False
        if entry.kind != COMMAND and not _is_valid_internal_entry(entry):
            return False
        term = entry.term
    return term <= message.term and index <= NUMBER_MAX


def _is_valid_internal_entry(entry: Entry) -> bool:
    if entry.kind != CONFIGURATION:
        return 0 <= entry.kind <= KIND_MAX
    try:
        decoded(entry.data)
    except ConfigurationError:
        return False
    return True


_VALIDATORS: Final[dict[type, Callable[..., bool]]] = {
    AppendEntries: _is_valid_append,
    AppendEntriesReply: _is_valid_append_reply,
    RequestVote: _is_valid_vote_request,
    InstallSnapshot: _is_valid_snapshot_offer,
    InstallSnapshotReply: _is_valid_snapshot_reply,
    ReadIndex: _is_valid_read,
    ReadIndexReply: _is_valid_read_reply,
    RequestVoteReply: lambda _: True,
    TimeoutNow: lambda _: True,
}
