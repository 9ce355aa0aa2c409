"""Leadership transfer: dissertation, section 3.10."""

import itertools

import pytest

from liferaft.raft.effects import Rejected, TransferEnded
from liferaft.raft.events import FitnessChanged, Received
from liferaft.raft.messages import RequestVoteReply, TimeoutNow
from liferaft.raft.types import Configuration
from tests.raft.harness import Cluster

ABC = ("a", "b", "c")


def lead(size: int = 3, **more: object) -> Cluster:
    """Return a cluster that "a" leads, after all nodes have answered a heartbeat."""
    cluster = Cluster(size, **more)  # type: ignore[arg-type] # passed on as they are
    cluster.elect("a")
    cluster.heartbeat("a")
    cluster.settle()
    return cluster


def ends(cluster: Cluster) -> list[TransferEnded]:
    return cluster.nodes["a"].transfers


def test_an_up_to_date_target_takes_over_at_once() -> None:
    cluster = lead()
    now = cluster.now
    cluster.transfer("a", "b")
    cluster.settle()

    assert [TransferEnded("b", None)] == ends(cluster)
    assert (["b"], now) == (cluster.leaders, cluster.now)


def test_a_target_that_is_behind_first_receives_the_log() -> None:
    cluster = lead()
    cluster.propose("a", b"x")
    cluster.settle(cut=["b"])
    cluster.transfer("a", "b")
    early = [message for message in cluster.bag if isinstance(message, TimeoutNow)]
    for _ in range(3):
        cluster.pass_time(0.05)
        cluster.settle()

    assert [] == early
    assert ["b"] == cluster.leaders
    assert [b"x"] == cluster.nodes["b"].commands


def test_proposals_are_rejected_until_the_transfer_ends() -> None:
    cluster = lead()
    cluster.crash("b")
    cluster.transfer("a", "b")
    refused = cluster.propose("a", b"x")
    for _ in range(20):
        cluster.pass_time(0.05)
        cluster.settle()

    assert Rejected(leader="b") == refused
    assert [TransferEnded("b", "b did not take over in time")] == ends(cluster)
    assert ["a"] == cluster.leaders
    assert not isinstance(cluster.propose("a", b"x"), Rejected)


def test_a_lost_timeout_now_is_repeated_with_the_next_heartbeat() -> None:
    cluster = lead()
    cluster.transfer("a", "b")
    lost = cluster.take(lambda message: isinstance(message, TimeoutNow))
    cluster.pass_time(0.05)
    cluster.settle()

    assert [TimeoutNow(1, "a", "b")] == lost
    assert ["b"] == cluster.leaders


def test_without_a_target_the_most_up_to_date_reachable_voter_is_chosen() -> None:
    cluster = lead(4)
    cluster.crash("b")
    for _ in range(7):  # until b counts as unreachable
        cluster.pass_time(0.05)
        cluster.settle()
    cluster.propose("a", b"x")
    cluster.settle(cut=["c"])  # c misses an entry
    cluster.transfer("a")
    cluster.settle()

    assert ["d"] == cluster.leaders


@pytest.mark.parametrize(
    ("target", "problem"), [("x", "x is not a voter of this cluster"), ("a", None)]
)
def test_a_transfer_to_a_non_member_or_to_the_leader_itself_ends_at_once(
    target: str, problem: str | None
) -> None:
    cluster = lead()
    cluster.transfer("a", target)

    assert [TransferEnded(target, problem)] == ends(cluster)
    assert ["a"] == cluster.leaders


def test_a_learner_cannot_take_over() -> None:
    cluster = lead(3, learners=["l"])
    cluster.transfer("a", "l")

    assert [TransferEnded("l", "l is not a voter of this cluster")] == ends(cluster)


def test_a_single_voter_cannot_transfer_leadership() -> None:
    cluster = lead(1)
    cluster.transfer("a")

    assert "no other voter answers" in (ends(cluster)[0].problem or "")


def test_a_second_transfer_to_the_same_target_does_not_extend_the_first() -> None:
    cluster = lead()
    cluster.crash("b")
    cluster.transfer("a", "b")
    cluster.pass_time(0.15)
    cluster.transfer("a", "b")
    cluster.settle()
    assert [] == ends(cluster)
    for _ in range(16):
        cluster.pass_time(0.05)
        cluster.settle()

    assert 1 == len(ends(cluster)), "the timeout of the first transfer has elapsed"


def test_a_second_transfer_to_another_target_replaces_the_first() -> None:
    cluster = lead()
    cluster.crash("b")
    cluster.transfer("a", "b")
    cluster.transfer("a", "c")
    cluster.settle()

    assert ["c"] == cluster.leaders
    assert ["cancelled by a transfer to c", None] == [each.problem for each in ends(cluster)]


def test_a_voter_that_is_being_removed_cannot_take_over() -> None:
    cluster = lead()
    cluster.change("a", Configuration(voters=("a", "b")))
    cluster.transfer("a", "c")

    assert "c is not a voter" in (ends(cluster)[0].problem or "")


def test_a_higher_term_ends_the_transfer() -> None:
    cluster = lead()
    cluster.transfer("a", "b")
    cluster.bag.clear()
    cluster.step("a", Received(RequestVoteReply(9, "c", "a", is_granted=False)))

    assert [TransferEnded("b", None)] == ends(cluster)
    assert "a" not in cluster.leaders


def test_a_timeout_now_of_an_earlier_term_is_ignored() -> None:
    cluster = lead()
    cluster.transfer("a", "b")
    (message,) = cluster.take(lambda message: isinstance(message, TimeoutNow))
    cluster.forget_leader()
    cluster.time_out("c")
    cluster.settle(cut=["a"])
    cluster.deliver(message)

    assert ("follower", "c") == (cluster["b"].role, cluster["b"].leader)


def test_a_follower_cannot_transfer_leadership() -> None:
    cluster = lead()
    cluster.transfer("b", "c")

    assert [TransferEnded("c", "this node does not lead")] == cluster.nodes["b"].transfers


def test_the_voter_of_the_highest_priority_becomes_and_remains_leader() -> None:
    cluster = lead()
    cluster.change("a", Configuration(voters=ABC, priorities=(("c", 1),)))
    for _ in range(100):
        cluster.pass_time(0.05)
        cluster.settle()

    assert (["c"], 2) == (cluster.leaders, cluster["c"].current_term)


def test_a_preferred_voter_that_gives_up_leadership_gets_it_back_only_after_a_pause() -> None:
    """A node whose state or code differs gives it up, and the next leader must repair that."""
    cluster = lead()
    cluster.change("a", Configuration(voters=ABC, priorities=(("a", 1),)))
    cluster.settle()
    cluster.transfer("a", "b")
    leaders = []
    for _ in range(8):
        for _ in range(20):
            cluster.pass_time(0.05)
            cluster.settle()
        leaders += cluster.leaders

    assert (["b"] * 5, "a") == (leaders[:5], leaders[-1])


def leaders_with_ineligible(
    cluster: Cluster, ineligible: str, *, is_eligible: bool = False
) -> list[str]:
    """Tell all nodes about the eligibility of some, and return the successive leaders of 20 s."""
    for node_id in ABC:
        cluster.step(node_id, *(FitnessChanged(each, is_eligible) for each in ineligible))
    leaders = []
    for _ in range(400):
        cluster.pass_time(0.05)
        cluster.settle()
        leaders += cluster.leaders
    return [leader for leader, _ in itertools.groupby(leaders)]


def test_an_ineligible_leader_hands_over_to_the_eligible_voter() -> None:
    assert ["c"] == leaders_with_ineligible(lead(), "ab")


def test_the_leader_stays_if_all_voters_are_ineligible() -> None:
    assert ["a"] == leaders_with_ineligible(lead(), "abc")


@pytest.mark.slow
def test_a_preferred_voter_gets_the_leadership_back_only_when_it_is_eligible_again() -> None:
    cluster = lead()
    cluster.change("a", Configuration(voters=ABC, priorities=(("a", 2), ("b", 1))))
    cluster.settle()

    assert ["b"] == leaders_with_ineligible(cluster, "a")
    assert ["a"] == leaders_with_ineligible(cluster, "a", is_eligible=True)


def test_an_ineligible_leader_passes_over_a_preferred_voter_that_lacks_committed_entries() -> None:
    cluster = lead()
    cluster.change("a", Configuration(voters=ABC, priorities=(("a", 2), ("b", 1))))
    cluster.settle()
    cluster.propose("a", b"committed")
    cluster.settle(cut=["b"])
    cluster.propose("a", b"under way")
    cluster.step("a", FitnessChanged("a", is_fit=False))
    cluster.pass_time(0.05)
    cluster.settle(cut=["b"])

    assert ["c"] == cluster.leaders


def test_no_transfer_to_a_preferred_voter_that_is_down() -> None:
    cluster = lead()
    cluster.change("a", Configuration(voters=ABC, priorities=(("c", 1),)))
    cluster.settle(cut=["c"])
    cluster.crash("c")
    for _ in range(40):
        cluster.pass_time(0.05)
        cluster.settle()

    assert ["a"] == cluster.leaders
    assert [] == ends(cluster)


def test_a_follower_of_lower_priority_waits_longer_before_an_election() -> None:
    cluster = lead()
    cluster.change("a", Configuration(voters=ABC, priorities=(("a", 2), ("c", 1))))
    for _ in range(3):
        cluster.pass_time(0.05)
        cluster.settle()
    cluster.crash("a")
    timeout = cluster.config.election_timeout

    assert cluster["c"].deadline < cluster["b"].deadline

    for _ in range(5):  # Unanswered pre-votes return to the random timeout.
        cluster.time_out("b")
    assert 2 * timeout <= cluster["b"].deadline - cluster.now < 3 * timeout


def test_failed_transfers_to_a_preferred_voter_are_rare() -> None:
    """Each one delays proposals, so the leader waits between two tries."""
    cluster = lead()
    cluster.change("a", Configuration(voters=ABC, priorities=(("c", 1),)))
    refused = 0
    for _ in range(100):
        cluster.pass_time(0.05)
        cluster.take(lambda message: isinstance(message, TimeoutNow))
        cluster.settle()
        refused += isinstance(cluster.propose("a", b"x"), Rejected)
        cluster.settle()

    assert 1 <= refused <= 20


def test_an_unreachable_voter_is_not_chosen_as_target() -> None:
    cluster = lead()
    cluster.change("a", Configuration(voters=ABC, priorities=(("b", 9),)))
    cluster.settle()
    cluster.take(lambda _: True)
    cluster.crash("b")
    for _ in range(8):
        cluster.pass_time(0.05)
        cluster.settle()
    cluster.transfer("a")
    cluster.settle()

    assert ["c"] == cluster.leaders


def test_a_leader_ignores_timeout_now() -> None:
    cluster = lead()
    cluster.deliver(TimeoutNow(1, "b", "a"))

    assert ("leader", 1) == (cluster["a"].role, cluster["a"].current_term)
