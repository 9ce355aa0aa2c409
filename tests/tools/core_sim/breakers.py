"""Patches that remove single checks from the Raft core. The simulation must find each of them.

The patches of tests/sim/breakers.py that only concern the Raft core are used as well. `SEARCH` has
the options under which a patch is found soonest.
"""

from collections.abc import Callable
from typing import Any, Final

import msgspec
import pytest

from liferaft.cluster.engine.executor import Executor
from liferaft.raft import core, election, reads, replication
from liferaft.raft.effects import Outbox, ReadReady, Send
from liferaft.raft.log import RaftLog
from liferaft.raft.messages import AppendEntriesReply, RequestVoteReply
from liferaft.raft.quorum import quorum_reached
from liferaft.raft.state import Candidate, Leader, PreCandidate, RaftState, ReadBatch
from liferaft.raft.types import EntryId, HardState
from liferaft.sim.options import SimulationOptions
from tests.sim import breakers
from tests.sim.breakers import Breaker
from tools.core_sim.disk import CoreDisk
from tools.core_sim.options import CoreOptions
from tools.core_sim.state_machine import Command, RegisterMachine, _Session

DEFAULT: Final = CoreOptions(nodes=3, seconds=4.0, changes="no")
SEARCH: Final[dict[str, SimulationOptions]] = {
    name: msgspec.structs.replace(DEFAULT, profile=profile)
    for name, profile in breakers.PROFILE.items()
}

# With the cores alone another profile shows them sooner.
SEARCH["count_the_leaders_unwritten_entries"] = msgspec.structs.replace(DEFAULT, profile="disk")
SEARCH["commit_up_to_the_own_last_entry"] = msgspec.structs.replace(DEFAULT, profile="network")


def under(
    profile: str = "mixed", *, nodes: int = 3, seconds: float = 4.0
) -> Callable[[Breaker], Breaker]:
    """Set the options under which a patch is found soonest."""

    def note(breaker: Breaker) -> Breaker:
        SEARCH[breaker.__name__] = CoreOptions(
            profile=profile, nodes=nodes, seconds=seconds, changes="no"
        )
        return breaker

    return note


# Persist before you answer.


@under("process")
def send_before_the_mark(patch: pytest.MonkeyPatch) -> None:
    """Trap 1, for votes and for entries."""
    send = Executor._send

    def broken(self: Executor, effect: Send) -> None:
        send(self, msgspec.structs.replace(effect, after=0))

    patch.setattr(Executor, "_send", broken)


@under("process")
def forget_the_vote(patch: pytest.MonkeyPatch) -> None:
    """A voter that forgets its vote can elect two leaders in one term."""
    disk_open = CoreDisk.open

    def broken(self: CoreDisk, user: Any) -> Any:
        held = disk_open(self, user)
        forgetful = HardState(held.hard_state.current_term, None)
        return msgspec.structs.replace(held, hard_state=forgetful)

    patch.setattr(CoreDisk, "open", broken)


# Elections.


@under("process")
def compare_logs_by_length_only(patch: pytest.MonkeyPatch) -> None:
    """Section 5.4.1: the later last term wins, and only of equal terms the longer log."""

    def broken(self: RaftLog, last_log: EntryId) -> bool:
        return self.last_index <= last_log.index

    patch.setattr(RaftLog, "is_not_ahead_of", broken)


@under("network")
def count_pre_votes_as_votes(patch: pytest.MonkeyPatch) -> None:
    """Dissertation, section 9.6: a pre-vote is not binding; two candidates may get a majority."""

    def broken(state: RaftState, reply: RequestVoteReply) -> bool:
        return isinstance(state.role, PreCandidate | Candidate)

    patch.setattr(election, "is_current_reply", broken)


# Terms.


# Committing.


@under("process")
def begin_a_term_without_a_no_op(patch: pytest.MonkeyPatch) -> None:
    """Without the no-op, entries of earlier terms are committed only after the next command."""
    become_leader = election.become_leader

    def broken(state: RaftState) -> None:
        become_leader(state)
        assert isinstance(state.role, Leader)
        state.log.truncate_from(state.role.term_start, commit_index=state.commit_index)
        state.role.term_start = 0

    patch.setattr(election, "become_leader", broken)


# The leader's record of its followers' progress.


@under("network")
def take_a_hint_for_a_match(patch: pytest.MonkeyPatch) -> None:
    """The index that a rejection suggests is neither known to match nor known to be stored."""
    take = replication.receive_append_reply

    def broken(state: RaftState, leader: Leader, reply: AppendEntriesReply) -> None:
        take(state, leader, reply)
        progress = leader.progress[reply.source]
        if not reply.is_success:
            hint = min(reply.conflict_index, state.log.last_index)
            progress.match_index = max(progress.match_index, hint)
            progress.next_index = max(progress.next_index, hint + 1)

    patch.setattr(core, "receive_append_reply", broken)


# Reads.


@under("clock")
def read_by_a_round_that_began_before(patch: pytest.MonkeyPatch) -> None:
    """Dissertation, section 6.4: replies to an earlier round do not confirm the leader now."""

    def broken(state: RaftState, leader: Leader) -> None:
        if not leader.reads_asked or state.commit_index < leader.term_start:
            return
        rounds = {peer: progress.round_acked for peer, progress in leader.progress.items()}
        rounds[state.node_id] = leader.round
        earlier = quorum_reached(rounds, state.configuration)
        batch = ReadBatch(earlier, state.commit_index, tuple(leader.reads_asked))
        leader.reads.append(batch)
        leader.reads_asked.clear()

    patch.setattr(core, "begin_reads", broken)


@under("clock")
def read_without_asking_anybody(patch: pytest.MonkeyPatch) -> None:
    """The leader answers reads from its applied state without a heartbeat round."""

    def broken(state: RaftState, leader: Leader, outbox: Outbox) -> None:
        if leader.reads_asked:
            outbox.answer(ReadReady(tuple(leader.reads_asked), state.last_applied))
        leader.reads_asked.clear()

    patch.setattr(core, "begin_reads", lambda *_: None)
    patch.setattr(core, "answer_confirmed", broken)


# Leases, in runs whose clocks stay within the configured error.


@under("clock")
def trust_a_lease_to_its_last_moment(patch: pytest.MonkeyPatch) -> None:
    """Trap 45: clocks drift apart, so a lease must be shorter by the clock error."""

    def broken(state: RaftState, leader: Leader) -> bool:
        is_open = state.config.lease_clock_error is not None and not leader.is_lease_void
        return is_open and state.commit_index >= leader.term_start and _is_leased(state, leader, 1)

    patch.setattr(reads, "has_lease", broken)


@under("clock")
def keep_the_lease_after_a_transfer(patch: pytest.MonkeyPatch) -> None:
    """Trap 45: the target of a transfer campaigns without waiting for an election timeout."""

    def broken(state: RaftState, leader: Leader) -> bool:
        error = state.config.lease_clock_error
        is_open = error is not None and state.commit_index >= leader.term_start
        return is_open and _is_leased(state, leader, 1 - (error or 0.0))

    patch.setattr(reads, "has_lease", broken)


def _is_leased(state: RaftState, leader: Leader, part: float) -> bool:
    acked = {peer: progress.acked_at for peer, progress in leader.progress.items()}
    acked[state.node_id] = state.now
    since = quorum_reached(acked, state.configuration)
    return state.now < since + state.config.election_timeout * part


# Clients.


@under("network")
def run_a_repeated_command_again(patch: pytest.MonkeyPatch) -> None:
    """Trap 41: the session forgets what it has answered."""
    execute = RegisterMachine._execute

    def broken(self: RegisterMachine, command: Command, session: _Session) -> int:
        version = execute(self, command, session)
        session.replies.clear()
        session.acked_below = 1
        return version

    patch.setattr(RegisterMachine, "_execute", broken)


OF_RAFT: Final[tuple[Breaker, ...]] = (
    breakers.vote_without_comparing_logs,
    breakers.vote_twice_in_a_term,
    breakers.win_with_a_minority,
    breakers.lead_on_without_a_quorum,
    breakers.follow_without_comparing,
    breakers.truncate_on_every_append,
    breakers.commit_up_to_the_own_last_entry,
    breakers.count_the_leaders_unwritten_entries,
    breakers.count_votes_of_an_earlier_election,
    breakers.take_entries_of_an_earlier_term,
    breakers.go_on_leading_after_a_later_term,
    breakers.commit_an_older_term_by_counting,
    breakers.count_an_overwritten_write_as_stored,
    breakers.commit_with_one_follower_short,
    breakers.count_sent_entries_as_replicated,
    breakers.read_without_asking_the_others,
    breakers.read_before_the_no_op,
)
"""Of the full fidelity's breakers, those that touch nothing but raft."""

OWN: Final[tuple[Breaker, ...]] = (
    send_before_the_mark,
    forget_the_vote,
    compare_logs_by_length_only,
    count_pre_votes_as_votes,
    begin_a_term_without_a_no_op,
    take_a_hint_for_a_match,
    read_by_a_round_that_began_before,
    read_without_asking_anybody,
    trust_a_lease_to_its_last_moment,
    keep_the_lease_after_a_transfer,
    run_a_repeated_command_again,
)

BREAKERS: Final = (*OF_RAFT, *OWN)
