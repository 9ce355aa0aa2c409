"""The exhaustive search visits every state, and finds faults in the Raft core."""

import pytest

from liferaft.errors import InvariantViolated
from tests.mutation.catalog import MUTANTS
from tests.mutation.mutant import applied
from tools.exhaustive.search import explore
from tools.exhaustive.world import Bounds

TINY = Bounds(terms=1, entries=1, duplicates=0, crashes=0, heartbeats=0, in_flight=1)
WITH_A_CRASH = Bounds(terms=1, entries=0, duplicates=0, crashes=1, heartbeats=0, in_flight=2)


@pytest.mark.slow
def test_every_state_of_a_tiny_cluster_is_visited() -> None:
    """The expected number of states is exact, so a missing transition fails the test."""
    found = explore(TINY)

    assert found.is_complete
    assert (430, 935, 22) == (found.states, found.transitions, found.depth)


@pytest.mark.slow
def test_the_result_does_not_depend_on_the_number_of_processes() -> None:
    bounds = Bounds(in_flight=3)

    assert explore(bounds, levels=7) == explore(bounds, levels=7, jobs=2)
    assert explore(TINY) == explore(TINY, jobs=2)


@pytest.mark.slow
def test_check_quorum_can_depose_a_leader_at_any_moment() -> None:
    """The search reaches more states, and none violates a property."""
    without, with_it = (
        explore(Bounds(terms=2, entries=0, crashes=0, step_downs=count, in_flight=2), levels=11)
        for count in (0, 1)
    )

    assert with_it.states > without.states


@pytest.mark.slow
@pytest.mark.parametrize(
    "name",
    [
        "vote_twice_in_a_term",
        "win_with_a_minority",
        "count_prevotes_as_votes",
        "treat_the_vote_as_always_stored",
    ],
)
def test_the_search_detects_a_mutant(name: str) -> None:
    with applied(MUTANTS[name]), pytest.raises(InvariantViolated):
        explore(WITH_A_CRASH)


@pytest.mark.slow
def test_the_same_search_finds_no_violation_without_a_mutant() -> None:
    explored = explore(WITH_A_CRASH)

    assert explored.is_complete
