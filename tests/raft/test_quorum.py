"""Majorities, compared with simpler and slower definitions."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from liferaft.raft.quorum import VoteResult, majority_reached, quorum_reached, vote_result
from liferaft.raft.types import Configuration, NodeId

NODES = st.sampled_from("abcdefg")
VOTERS = st.sets(NODES, min_size=1).map(lambda nodes: tuple(sorted(nodes)))


def naive_majority_reached(values: dict[NodeId, int], voters: tuple[NodeId, ...]) -> int:
    """Return the highest value that more than half of the voters have reached, by trying each."""
    candidates = [0, *values.values()]
    return max(
        value
        for value in candidates
        if 2 * sum(values.get(voter, 0) >= value for voter in voters) > len(voters)
    )


@pytest.mark.slow
@given(values=st.dictionaries(NODES, st.integers(0, 9)), voters=VOTERS)
def test_majority_reached_equals_a_simple_count(
    values: dict[NodeId, int], voters: tuple[NodeId, ...]
) -> None:
    assert naive_majority_reached(values, voters) == majority_reached(values, voters)


@pytest.mark.slow
@given(values=st.dictionaries(NODES, st.integers(0, 9)), voters=VOTERS, outgoing=VOTERS)
def test_joint_consensus_needs_both_majorities(
    values: dict[NodeId, int], voters: tuple[NodeId, ...], outgoing: tuple[NodeId, ...]
) -> None:
    """Section 6: agreement requires separate majorities of both configurations."""
    configuration = Configuration(voters=voters, voters_outgoing=outgoing)
    both = min(naive_majority_reached(values, voters), naive_majority_reached(values, outgoing))

    assert both == quorum_reached(values, configuration)


@pytest.mark.slow
@given(votes=st.dictionaries(NODES, st.booleans()), voters=VOTERS, outgoing=st.none() | VOTERS)
def test_an_election_is_decided_as_soon_as_no_vote_can_change_it(
    votes: dict[NodeId, bool], voters: tuple[NodeId, ...], outgoing: tuple[NodeId, ...] | None
) -> None:
    """It is won or lost if the missing votes cannot change the result."""
    configuration = Configuration(voters=voters, voters_outgoing=outgoing or ())
    halves = [voters, outgoing] if outgoing else [voters]

    def wins(default: bool) -> bool:
        return all(
            2 * sum(votes.get(voter, default) for voter in half) > len(half) for half in halves
        )

    expected = VoteResult.WON if wins(False) else VoteResult.PENDING
    if not wins(True):
        expected = VoteResult.LOST

    assert expected == vote_result(votes, configuration)


def test_learners_count_for_no_majority() -> None:
    configuration = Configuration(voters=("a", "b", "c"), learners=("l", "m"))

    assert quorum_reached({"a": 1, "l": 9, "m": 9}, configuration) == 0
    assert VoteResult.PENDING == vote_result({"a": True, "l": True, "m": True}, configuration)
