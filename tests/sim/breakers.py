"""Patches that remove single checks from protocol and storage; the simulator must detect each.

The patches are applied from here; the product has no hooks for them. `PROFILE` names the faults
that reveal a patch quickly, if the default mix would need many seeds.
"""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import msgspec
import pytest

from liferaft.cluster.engine.driver import Driver
from liferaft.cluster.engine.executor import Executor
from liferaft.cluster.engine.pending import Proposal, Proposals
from liferaft.raft import commitment, core, election, reads, replication
from liferaft.raft.core import RaftCore
from liferaft.raft.effects import Outbox, Persist, ReadReady, Send
from liferaft.raft.log import RaftLog
from liferaft.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    Message,
    RequestVote,
    RequestVoteReply,
)
from liferaft.raft.progress import Progress
from liferaft.raft.quorum import VoteResult, vote_result
from liferaft.raft.state import Leader, RaftState
from liferaft.raft.types import Configuration, Entry, HardState, NodeId
from liferaft.replicated import machine as machine_module
from liferaft.replicated.machine import ReplicatedMachine
from liferaft.replicated.object_api import CommandContext
from liferaft.replicated.sessions import Session
from liferaft.rpc.wire.codec import encode
from liferaft.rpc.wire.frames import Call, Reply
from liferaft.storage.disk import Disk, File, sync
from liferaft.storage.wal import log as wal
from liferaft.storage.wal import recovery, segment
from liferaft.storage.wal.records import SEGMENT_HEADER_BYTES, Body, encode_record
from liferaft.storage.wal.segment import Position
from tests.sim.snapshot_breakers import SNAPSHOT_BREAKERS

Breaker = Callable[[pytest.MonkeyPatch], None]

PROFILE: dict[str, str] = {}
LOAD: dict[str, float] = {}


def under(profile: str, *, load: float | None = None) -> Callable[[Breaker], Breaker]:
    """Set the profile under which a patch is found soonest, and the commands per second."""

    def note(breaker: Breaker) -> Breaker:
        PROFILE[breaker.__name__] = profile
        if load is not None:
            LOAD[breaker.__name__] = load
        return breaker

    return note


# Persistence before replies.


def answer_before_the_disk_has_it(patch: pytest.MonkeyPatch) -> None:
    """Figure 2: updated on stable storage before responding to RPCs."""
    persist = Driver._persist

    def broken(self: Driver, effect: Persist) -> None:
        persist(self, effect)
        self._stored(effect.mark)

    patch.setattr(Driver, "_persist", broken)


@under("process")
def send_before_the_mark(patch: pytest.MonkeyPatch) -> None:
    """Trap 1: votes and entries are acknowledged before they are on disk."""

    def broken(self: Executor, effect: Send) -> None:
        self._put(effect.message)

    patch.setattr(Executor, "_send", broken)


def forget_the_vote(patch: pytest.MonkeyPatch) -> None:
    """A voter that forgets its vote can elect two leaders in one term."""
    persist = Driver._persist

    def broken(self: Driver, effect: Persist) -> None:
        hard_state = effect.hard_state
        if hard_state is not None:
            hard_state = HardState(hard_state.current_term, None)
        persist(self, msgspec.structs.replace(effect, hard_state=hard_state))

    patch.setattr(Driver, "_persist", broken)


# The disk.


def write_without_a_sync(patch: pytest.MonkeyPatch) -> None:
    """A record must be on stable storage before it is acknowledged."""

    def broken(directory: str, file: File, position: Position, parts: Sequence[bytes]) -> int:
        del directory
        place, previous_crc = position.offset, position.crc
        record, crc = encode_record(
            b"".join(parts), segment=position.segment, offset=place, previous_crc=previous_crc
        )
        file.write(place, record)
        return crc

    patch.setattr(wal, "write_record", broken)


def leave_the_directory_unsynced(patch: pytest.MonkeyPatch) -> None:
    """Trap 36: after a crash a new segment may be missing, with all its records."""

    def broken(disk: Disk, directory: str) -> None:
        """Skip the sync."""

    patch.setattr(segment, "sync_directory", broken)
    # The marker of the newest segment syncs the same directory.
    patch.setattr("liferaft.storage.directory.sync_directory", broken)


@under("disk")
def try_a_failed_sync_again(patch: pytest.MonkeyPatch) -> None:
    """Trap 35: the second sync succeeds, but the data that the first one lost stays lost."""

    def broken(file: File, path: str) -> None:
        try:
            file.sync()
        except OSError:
            sync(file, path)

    patch.setattr(segment, "sync", broken)


class _AnyChecksum:
    """A checksum that compares equal to every other."""

    def __eq__(self, other: object) -> bool:
        return True

    def __ne__(self, other: object) -> bool:
        return False

    __hash__ = None  # type: ignore[assignment] # never used as a key


@under("process")
def take_a_torn_tail_for_whole(patch: pytest.MonkeyPatch) -> None:
    """Accept records from the disk without verifying their checksums."""
    patch.setattr(recovery, "checksum", lambda *_args, **_kwargs: _AnyChecksum())


@under("disk")
def take_damage_for_a_torn_tail(patch: pytest.MonkeyPatch) -> None:
    """Trap 37: cut the log at the first damaged record, and start with the records before it."""

    def broken(self: Any, header: Any, following: Any) -> None:
        data = self._read_file(header.number)
        self._newest = (0, data[:SEGMENT_HEADER_BYTES])
        self._position = segment.Position(header.number, SEGMENT_HEADER_BYTES, header.previous_crc)
        while self._position.offset < len(data) and self._read_record(data):
            pass
        del following

    patch.setattr(recovery._Reader, "_read_segment", broken)


@under("process")
def forget_the_hard_state_at_a_start(patch: pytest.MonkeyPatch) -> None:
    """Recover the entries, but derive term and vote from the entries alone."""
    take = recovery._Reader._take

    def broken(self: recovery._Reader, body: Body, length: int) -> None:
        before = self._hard_state
        take(self, body, length)
        term = body.runs[-1].term if body.runs else before.current_term
        self._hard_state = HardState(max(term, before.current_term), None)

    patch.setattr(recovery._Reader, "_take", broken)


# Elections.


def vote_without_comparing_logs(patch: pytest.MonkeyPatch) -> None:
    """Trap 4: a voter must refuse a candidate whose log is less up to date (section 5.4.1)."""
    patch.setattr(RaftLog, "is_not_ahead_of", lambda *_: True)


@under("network")
def vote_twice_in_a_term(patch: pytest.MonkeyPatch) -> None:
    """Figure 2, RequestVote, step 2."""
    can_grant = election._can_grant

    def broken(state: RaftState, request: RequestVote) -> bool:
        if request.is_prevote or request.term < state.current_term:
            return can_grant(state, request)
        kept, state.hard_state = state.hard_state, HardState(state.current_term, None)
        try:
            return can_grant(state, request)
        finally:
            state.hard_state = kept

    patch.setattr(election, "_can_grant", broken)


@under("network")
def win_with_a_minority(patch: pytest.MonkeyPatch) -> None:
    """A candidate needs the votes of a majority."""

    def broken(votes: Mapping[NodeId, bool], configuration: Configuration) -> VoteResult:
        return VoteResult.WON if sum(votes.values()) >= 1 else vote_result(votes, configuration)

    patch.setattr(election, "vote_result", broken)


def lead_on_without_a_quorum(patch: pytest.MonkeyPatch) -> None:
    """Check-quorum: a leader that loses contact with a quorum must step down."""
    patch.setattr(core, "has_quorum_contact", lambda *_: True)


# Replication.


def follow_without_comparing(patch: pytest.MonkeyPatch) -> None:
    """Figure 2, AppendEntries, step 2."""
    receive = replication.receive_entries

    def broken(state: RaftState, message: AppendEntries) -> AppendEntriesReply:
        log = state.log
        prev = message.prev_log_index
        if log.base_index <= prev <= log.last_index:
            term = log.term_at(prev)
            message = msgspec.structs.replace(message, prev_log_term=term)
        return receive(state, message)

    patch.setattr(core, "receive_entries", broken)


@under("network")
def truncate_on_every_append(patch: pytest.MonkeyPatch) -> None:
    """Trap 14: a late AppendEntries removes entries that were acknowledged since."""

    def broken(state: RaftState, entries: tuple[Entry, ...]) -> None:
        if not entries:
            return
        if entries[0].index <= state.log.last_index:
            state.log.truncate_from(entries[0].index, commit_index=0)
        state.log.append(entries)

    patch.setattr(replication, "_append_new", broken)


@under("process")
def commit_up_to_the_own_last_entry(patch: pytest.MonkeyPatch) -> None:
    """Trap 13: entries after the last new one may be another leader's."""
    receive = replication.receive_entries

    def broken(state: RaftState, message: AppendEntries) -> AppendEntriesReply:
        reply = receive(state, message)
        if reply.is_success:
            known = min(message.leader_commit, state.log.last_index)
            state.commit_index = max(state.commit_index, known)
        return reply

    patch.setattr(core, "receive_entries", broken)


@under("process")
def count_votes_of_an_earlier_election(patch: pytest.MonkeyPatch) -> None:
    """Count a vote from an earlier term, so that two candidates can win with the same voter.

    This needs a delayed reply that decides the next election. That happens in about one of 200 runs
    of whole clusters, so only tools/core_sim uses this patch.
    """
    gate = RaftCore._check_term

    def broken(self: RaftCore, message: Message) -> bool:
        is_late = message.term < self.state.current_term and isinstance(message, RequestVoteReply)
        return is_late or gate(self, message)

    patch.setattr(RaftCore, "_check_term", broken)


@under("network")
def take_entries_of_an_earlier_term(patch: pytest.MonkeyPatch) -> None:
    """Figure 2: reply false if term < currentTerm."""
    gate = RaftCore._check_term

    def broken(self: RaftCore, message: Message) -> bool:
        is_late = message.term < self.state.current_term and isinstance(message, AppendEntries)
        return is_late or gate(self, message)

    patch.setattr(RaftCore, "_check_term", broken)


def go_on_leading_after_a_later_term(patch: pytest.MonkeyPatch) -> None:
    """Figure 2: if RPC request or response contains term T > currentTerm, convert to follower."""
    adopt = RaftCore._adopt_term

    def broken(self: RaftCore, message: Message) -> bool:
        if not isinstance(self.state.role, Leader):
            return adopt(self, message)
        self.state.hard_state = HardState(message.term, self.state.node_id)
        return True

    patch.setattr(RaftCore, "_adopt_term", broken)


def commit_an_older_term_by_counting(patch: pytest.MonkeyPatch) -> None:
    """Figure 8: an entry of an older term can be on a majority and still be overwritten."""

    def broken(*, commit_index: int, stored_index: int, stored_term: int, current_term: int) -> int:
        del stored_term, current_term
        return max(commit_index, stored_index)

    patch.setattr(commitment, "next_commit_index", broken)


@under("disk", load=200.0)
def count_an_overwritten_write_as_stored(patch: pytest.MonkeyPatch) -> None:
    """Trap 17: a write of entries that were overwritten since then marks the new ones as stored.

    Whole clusters show it in fewer than one of 150 runs, so only the simulation of the cores uses
    it.
    """
    truncate = RaftLog.truncate_from

    def broken(self: RaftLog, index: int, *, commit_index: int) -> None:
        in_flight = list(self._in_flight)
        truncate(self, index, commit_index=commit_index)
        self._in_flight.clear()
        self._in_flight.extend(in_flight)

    patch.setattr(RaftLog, "truncate_from", broken)


@under("network")
def count_the_leaders_unwritten_entries(patch: pytest.MonkeyPatch) -> None:
    """Trap 16: if the leader counts its unsynced copy, its crash can lose a committed entry."""
    advance = commitment.advance_commit_index

    def broken(state: RaftState, leader: Leader) -> None:
        stable, state.log.stable_index = state.log.stable_index, state.log.last_index
        try:
            advance(state, leader)
        finally:
            state.log.stable_index = stable

    patch.setattr(core, "advance_commit_index", broken)


def commit_with_one_follower_short(patch: pytest.MonkeyPatch) -> None:
    """Commit the entries that any follower has, even without a majority."""

    def broken(state: RaftState, leader: Leader) -> None:
        reached = max(progress.match_index for progress in leader.progress.values())
        reached = max(reached, state.log.stable_index)
        if state.log.term_at(reached) == state.current_term:
            state.commit_index = max(state.commit_index, reached)

    patch.setattr(core, "advance_commit_index", broken)


@under("network")
def count_sent_entries_as_replicated(patch: pytest.MonkeyPatch) -> None:
    """Set the match index to the last entry sent: a lost message then loses a committed entry."""
    sent = Progress.sent

    def broken(self: Progress, last: int, size_bytes: int) -> None:
        sent(self, last, size_bytes)
        self.match_index = last
        self.next_index = max(self.next_index, last + 1)
        self.inflight.clear()
        self.inflight_bytes = 0

    patch.setattr(Progress, "sent", broken)


# Reads.


@under("clock")
def read_without_asking_the_others(patch: pytest.MonkeyPatch) -> None:
    """Trap 44: a deposed leader may not know that it is deposed."""

    def broken(state: RaftState, leader: Leader, outbox: Outbox) -> None:
        del state
        for batch in leader.reads:
            outbox.answer(ReadReady(batch.read_ids, batch.index))
        leader.reads.clear()

    patch.setattr(core, "answer_confirmed", broken)


@under("process")
def read_before_the_no_op(patch: pytest.MonkeyPatch) -> None:
    """Dissertation, section 6.4, step 1: a new leader does not know what is committed."""
    begin = reads.begin_reads

    def broken(state: RaftState, leader: Leader) -> None:
        kept, leader.term_start = leader.term_start, 0
        try:
            begin(state, leader)
        finally:
            leader.term_start = kept

    patch.setattr(core, "begin_reads", broken)


# Clients.


def run_a_repeated_command_again(patch: pytest.MonkeyPatch) -> None:
    """Trap 41: a command that a client sends again must not be executed twice."""
    execute = ReplicatedMachine._execute_once

    def broken(self: ReplicatedMachine, entry: Entry, call: Call, session: Session) -> bytes:
        reply = execute(self, entry, call, session)
        session.replies.clear()
        return reply

    patch.setattr(ReplicatedMachine, "_execute_once", broken)
    patch.setattr(ReplicatedMachine, "answered", lambda *_: None)


def answer_when_it_is_appended(patch: pytest.MonkeyPatch) -> None:
    """Trap 40: a command is not done before it is committed."""
    accepted = Proposals.accepted

    def broken(self: Proposals, effect: Any) -> None:
        waiting: Sequence[Proposal] = list(self._asked[0])
        accepted(self, effect)
        for proposal in waiting:
            request = getattr(proposal, "request", None)
            if request is not None:
                request.answer(encode(_nothing_reply(request.call.number)))

    patch.setattr(Proposals, "accepted", broken)


def _nothing_reply(number: int) -> Any:
    return Reply(number, msgspec.Raw(encode(None)))


def tell_each_replica_its_own_time(patch: pytest.MonkeyPatch) -> None:
    """Trap 46: replicas diverge if a command reads the clock of its node."""

    class OwnTime(CommandContext):
        def __setattr__(self, name: str, value: object) -> None:
            is_time = name == "wall_now"
            super().__setattr__(name, asyncio.get_running_loop().time() if is_time else value)

    patch.setattr(machine_module, "CommandContext", OwnTime)


BREAKERS: tuple[Breaker, ...] = (
    answer_before_the_disk_has_it,
    send_before_the_mark,
    forget_the_vote,
    write_without_a_sync,
    leave_the_directory_unsynced,
    try_a_failed_sync_again,
    take_a_torn_tail_for_whole,
    take_damage_for_a_torn_tail,
    forget_the_hard_state_at_a_start,
    vote_without_comparing_logs,
    vote_twice_in_a_term,
    win_with_a_minority,
    lead_on_without_a_quorum,
    follow_without_comparing,
    truncate_on_every_append,
    commit_up_to_the_own_last_entry,
    count_the_leaders_unwritten_entries,
    take_entries_of_an_earlier_term,
    go_on_leading_after_a_later_term,
    commit_an_older_term_by_counting,
    commit_with_one_follower_short,
    count_sent_entries_as_replicated,
    read_without_asking_the_others,
    run_a_repeated_command_again,
    answer_when_it_is_appended,
    tell_each_replica_its_own_time,
    *SNAPSHOT_BREAKERS,
)
