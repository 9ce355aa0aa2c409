"""The exhaustive search visits every state, and finds faults in the Raft core."""

import pytest

from liferaft.errors import InvariantViolated
from liferaft.raft.effects import Outbox
from liferaft.raft.types import HardState
from tests.sim.breakers import Breaker, vote_twice_in_a_term, win_with_a_minority
from tests.tools.core_sim.breakers import count_pre_votes_as_votes
from tools.exhaustive.search import explore
from tools.exhaustive.world import Bounds

TINY = Bounds(terms=1, entries=1, duplicates=0, crashes=0, heartbeats=0, in_flight=1)
WITH_A_CRASH = Bounds(terms=1, entries=0, duplicates=0, crashes=1, heartbeats=0, in_flight=2)


def send_before_the_sync(patch: pytest.MonkeyPatch) -> None:
    """Trap 1: a crash can lose a vote that is sent before it is stored."""

    def broken(self: Outbox, hard_state: HardState) -> bool:
        del self, hard_state
        return True

    patch.setattr(Outbox, "is_stored", broken)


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
    "breaker",
    [
        vote_twice_in_a_term,
        win_with_a_minority,
        count_pre_votes_as_votes,
        send_before_the_sync,
    ],
    ids=lambda breaker: breaker.__name__,
)
def test_a_guard_that_is_missing_is_found(
    breaker: Breaker, monkeypatch: pytest.MonkeyPatch
) -> None:
    breaker(monkeypatch)

    with pytest.raises(InvariantViolated):
        explore(WITH_A_CRASH)


@pytest.mark.slow
def test_the_same_search_finds_no_violation_with_the_guard_in_place() -> None:
    explored = explore(WITH_A_CRASH)

    assert explored.is_complete
