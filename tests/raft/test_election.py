"""Leader election: candidates, pre-vote and voters."""

import msgspec
import pytest

from liferaft.raft.core import RaftCore
from liferaft.raft.effects import Persist, Send
from liferaft.raft.events import Received, Stored, TimePassed
from liferaft.raft.messages import AppendEntries, RequestVote, RequestVoteReply
from liferaft.raft.types import HardState
from tests.raft.harness import NODES, Cluster, core_of, sent


def reply(
    source: str, *, term: int, is_granted: bool = True, is_prevote: bool = False
) -> RequestVoteReply:
    return RequestVoteReply(
        term=term, source=source, target="a", is_granted=is_granted, is_prevote=is_prevote
    )


def pre_candidate(size: int = 3) -> RaftCore:
    """Return a pre-candidate in term 1, with requests for term 2."""
    core = core_of(voters=NODES[:size], terms=[1, 1])
    core.step(TimePassed(), core.deadline)
    return core


def candidate(size: int = 3) -> RaftCore:
    """Return a candidate in term 2 whose own vote is stored."""
    core = pre_candidate(size)
    for source in NODES[1:size]:
        core.step(Received(reply(source, term=2, is_prevote=True)), core.state.now)
    core.take_effects()
    core.step(Stored(1), core.state.now)
    core.take_effects()
    return core


def test_an_election_timeout_starts_a_prevote_in_the_same_term() -> None:
    core = pre_candidate()
    requests = sent(core.take_effects())
    expected = [
        RequestVote(
            term=2, source="a", target=peer, last_log_index=2, last_log_term=1, is_prevote=True
        )
        for peer in ("b", "c")
    ]

    assert expected == requests
    assert ("pre-candidate", HardState(1)) == (core.role, core.state.hard_state)


def test_a_majority_of_prevotes_starts_the_election() -> None:
    """Figure 2: increment currentTerm, vote for self, reset election timer, send RequestVote."""
    core = pre_candidate()
    core.step(Received(reply("b", term=2, is_prevote=True)), 1.0)

    assert ("candidate", HardState(2, "a")) == (core.role, core.state.hard_state)
    assert core.deadline >= 1.3


def test_prevotes_are_not_counted_as_votes() -> None:
    """Trap 3: each vote counts once, and only for its own term and kind."""
    core = candidate(5)
    for source in ("b", "c", "d", "e"):
        core.step(Received(reply(source, term=2, is_prevote=True)), 1.0)

    assert core.role == "candidate"


def test_a_repeated_vote_counts_once() -> None:
    """Trap 3: each vote counts once, and only for its own term and kind."""
    core = candidate(5)
    for _ in range(3):
        core.step(Received(reply("b", term=2)), 1.0)

    assert core.role == "candidate"


def test_a_vote_of_an_earlier_election_does_not_count() -> None:
    """Trap 3: each vote counts once, and only for its own term and kind."""
    core = candidate(3)
    core.step(TimePassed(), core.deadline)
    core.step(Received(reply("b", term=3, is_prevote=True)), core.state.now)
    assert ("candidate", 3) == (core.role, core.current_term)
    core.step(Received(reply("b", term=2)), core.state.now)
    core.step(Received(reply("c", term=2)), core.state.now)

    assert core.role == "candidate"


def test_the_candidates_own_vote_counts_once_it_is_stored() -> None:
    core = pre_candidate()
    core.step(Received(reply("b", term=2, is_prevote=True)), 1.0)
    core.take_effects()
    core.step(Received(reply("b", term=2)), 1.0)
    assert core.role == "candidate"
    core.step(Stored(1), 1.0)

    assert core.role == "leader"


@pytest.mark.parametrize(
    ("size", "grants", "refusals", "role"),
    [
        (1, 0, 0, "leader"),
        (2, 0, 0, "candidate"),
        (2, 1, 0, "leader"),
        (2, 0, 1, "follower"),
        (3, 1, 0, "leader"),
        (3, 0, 1, "candidate"),
        (3, 0, 2, "follower"),
        (4, 1, 1, "candidate"),
        (4, 2, 0, "leader"),
        (4, 1, 2, "follower"),
        (5, 2, 0, "leader"),
        (5, 2, 2, "leader"),
        (5, 1, 2, "candidate"),
        (5, 1, 3, "follower"),
        (5, 0, 3, "follower"),
    ],
)
def test_an_election_is_won_lost_or_undecided(
    size: int, grants: int, refusals: int, role: str
) -> None:
    """Section 5.2. Half of an even number of votes is no majority (trap 11)."""
    core = candidate(size)
    for position, source in enumerate(NODES[1 : 1 + grants + refusals]):
        core.step(Received(reply(source, term=2, is_granted=position < grants)), 1.0)

    assert role == core.role


def test_the_higher_term_of_a_refusal_is_adopted() -> None:
    """Trap 5: otherwise a node with a higher term and a shorter log could never be followed."""
    for is_prevote, core in ((True, pre_candidate()), (False, candidate())):
        core.step(
            Received(reply("b", term=7, is_granted=False, is_prevote=is_prevote)), core.state.now
        )

        assert ("follower", 7) == (core.role, core.current_term)


def test_a_candidate_that_times_out_starts_a_new_election() -> None:
    core = candidate()
    core.step(TimePassed(), core.deadline)

    assert ("pre-candidate", 2) == (core.role, core.current_term)


def test_a_learner_starts_no_election() -> None:
    """It requests pre-votes to learn whether it was removed, and ignores the replies."""
    core = core_of(node_id="l", learners=("l",))
    before = core.deadline
    core.step(TimePassed(), before)
    asked = sent(core.take_effects())
    for voter in "abc":
        granted = RequestVoteReply(1, voter, "l", is_granted=True, is_prevote=True)
        core.step(Received(granted), before)

    assert ("follower", 0) == (core.role, core.current_term)
    assert core.deadline > before
    assert ["a", "b", "c"] == [message.target for message in asked]
    assert all(isinstance(message, RequestVote) and message.is_prevote for message in asked)
    assert [] == core.take_effects()


def test_an_earlier_write_does_not_count_as_that_of_the_vote() -> None:
    """The first write contains the vote for another candidate."""
    core = core_of(voters=("a",))
    core.step(Received(RequestVote(4, "x", "a", 0, 0, is_transfer=True)), 0.0)
    core.take_effects()
    core.step(TimePassed(), core.deadline)
    core.take_effects()
    core.step(Stored(1), core.state.now)
    assert ("candidate", 5) == (core.role, core.current_term)
    core.step(Stored(2), core.state.now)

    assert core.role == "leader"


def test_a_late_prevote_of_an_earlier_term_does_not_count() -> None:
    """Trap 3: it was granted for the term that is now the current one."""
    core = candidate()
    core.step(TimePassed(), core.deadline)
    core.step(Received(reply("b", term=2, is_prevote=True)), core.state.now)

    assert ("pre-candidate", 2) == (core.role, core.current_term)


# Voters.

REQUEST = RequestVote(term=5, source="b", target="a", last_log_index=9, last_log_term=4)
PREVOTE = msgspec.structs.replace(REQUEST, is_prevote=True)
HEARTBEAT = AppendEntries(
    term=4,
    source="c",
    target="a",
    prev_log_index=0,
    prev_log_term=0,
    entries=(),
    leader_commit=0,
    round=1,
)


def answer(core: RaftCore, request: RequestVote, *, now: float = 0.0) -> RequestVoteReply:
    core.step(Received(request), now)
    (reply,) = sent(core.take_effects())
    assert isinstance(reply, RequestVoteReply)
    return reply


def test_a_voter_grants_adopts_the_term_and_restarts_its_timer() -> None:
    core = core_of(hard_state=HardState(4))
    reply = answer(core, REQUEST, now=0.2)

    assert RequestVoteReply(term=5, source="a", target="b", is_granted=True) == reply
    assert HardState(5, "b") == core.state.hard_state
    assert core.deadline >= 0.2 + core.state.config.election_timeout


def test_a_voter_grants_one_vote_per_term() -> None:
    """Section 5.2. A repeated request of the same candidate is granted again."""
    core = core_of(hard_state=HardState(4))
    answer(core, REQUEST)

    assert answer(core, REQUEST).is_granted
    assert not answer(core, msgspec.structs.replace(REQUEST, source="c")).is_granted


def test_a_vote_survives_a_restart() -> None:
    core = core_of(hard_state=HardState(5, "c"))

    assert not answer(core, REQUEST).is_granted
    assert answer(core, msgspec.structs.replace(REQUEST, source="c")).is_granted


@pytest.mark.parametrize(
    ("terms", "is_granted"),
    [([4] * 9, True), ([4] * 10, False), ([1] * 20, True), ([4] * 8 + [5], False), ([], True)],
)
@pytest.mark.parametrize("request_", [REQUEST, PREVOTE])
def test_only_a_candidate_with_an_up_to_date_log_gets_a_vote(
    request_: RequestVote, terms: list[int], is_granted: bool
) -> None:
    """Section 5.4.1 (trap 4)."""
    core = core_of(terms=terms)
    request = msgspec.structs.replace(request_, term=6)

    assert is_granted == answer(core, request).is_granted


def test_a_request_of_an_older_term_is_refused_with_the_current_term() -> None:
    reply = answer(core_of(hard_state=HardState(8)), REQUEST)

    assert (8, False) == (reply.term, reply.is_granted)


def test_granting_a_prevote_changes_no_state() -> None:
    """Trap 5: the term, the vote and the election timer stay the same."""
    core = core_of(hard_state=HardState(4))
    deadline = core.deadline
    reply = answer(core, PREVOTE, now=0.2)

    assert (5, True, True) == (reply.term, reply.is_granted, reply.is_prevote)
    assert (HardState(4), deadline) == (core.state.hard_state, core.deadline)


def test_a_prevote_for_the_current_term_is_refused() -> None:
    reply = answer(core_of(hard_state=HardState(5)), PREVOTE)

    assert (5, False) == (reply.term, reply.is_granted)


@pytest.mark.parametrize("request_", [REQUEST, PREVOTE])
def test_a_node_that_hears_from_a_leader_refuses_and_keeps_its_term(request_: RequestVote) -> None:
    """Dissertation, section 4.2.3 (trap 5)."""
    core = core_of(hard_state=HardState(4))
    core.step(Received(HEARTBEAT), 1.0)
    core.take_effects()

    assert not answer(core, request_, now=1.29).is_granted
    assert (4, "c") == (core.current_term, core.leader)
    assert answer(core, request_, now=1.31).is_granted


def test_a_node_that_hears_from_a_leader_votes_in_a_transfer() -> None:
    """Dissertation, section 3.10: the leader asked for this election."""
    core = core_of(hard_state=HardState(4))
    core.step(Received(HEARTBEAT), 1.0)
    core.take_effects()

    assert answer(core, msgspec.structs.replace(REQUEST, is_transfer=True), now=1.0).is_granted


def test_a_node_that_knows_the_leader_of_a_term_does_not_vote_in_it() -> None:
    core = core_of(hard_state=HardState(4))
    core.step(Received(msgspec.structs.replace(HEARTBEAT, term=5)), 0.0)
    core.take_effects()

    assert not answer(core, REQUEST, now=0.31).is_granted


def test_a_learner_grants_votes() -> None:
    """It may be a voter in a configuration that it has not received."""
    core = core_of(node_id="l", learners=("l",), hard_state=HardState(4))

    assert answer(core, msgspec.structs.replace(REQUEST, target="l")).is_granted


def test_trap_1_a_vote_is_sent_after_it_is_stored() -> None:
    """Otherwise a voter that crashes could vote again, and a term could have two leaders."""
    core = core_of(hard_state=HardState(4))
    core.step(Received(RequestVote(5, "b", "a", 0, 0)), 0.0)
    persist, send = core.take_effects()[1:]

    assert Persist(1, HardState(5, "b"), ()) == persist
    assert isinstance(send, Send)
    assert send.after == 1


def test_trap_1_votes_are_requested_after_the_candidates_own_vote_is_stored() -> None:
    cluster = Cluster(3)
    cluster.is_disk_fast = False
    cluster.time_out("a")
    cluster.settle()
    assert ("candidate", []) == (cluster["a"].role, cluster.bag)
    cluster.store("a")

    assert {"b", "c"} == {message.target for message in cluster.bag}


def test_trap_5_a_node_that_was_disconnected_does_not_depose_the_leader() -> None:
    cluster = Cluster(3)
    cluster.elect("a")
    for _ in range(40):
        cluster.pass_time(0.05)
        cluster.settle(cut=["c"])
    for _ in range(5):
        cluster.pass_time(0.05)
        cluster.settle()

    assert ("a", 1) == (cluster["c"].leader, cluster["c"].current_term)
    assert cluster["a"].role == "leader"


@pytest.mark.parametrize("seed", range(5))
def test_trap_7_a_partly_connected_follower_does_not_depose_the_leader(seed: int) -> None:
    """Nodes a and c cannot reach each other; b can reach both."""
    cluster = Cluster(3, seed=seed)
    cluster.elect("a")
    for _ in range(100):
        cluster.pass_time(0.05)
        while cluster.bag:
            message = cluster.bag.pop(0)
            if {message.source, message.target} != {"a", "c"}:
                cluster.deliver(message)

    assert (["a"], 1) == (cluster.leaders, cluster["a"].current_term)


@pytest.mark.parametrize("size", [2, 4])
def test_trap_11_an_even_number_of_voters_elects_a_leader(size: int) -> None:
    cluster = Cluster(size)
    for _ in range(100):
        cluster.pass_time(0.05)
        cluster.settle()

    assert 1 == len(cluster.leaders)
