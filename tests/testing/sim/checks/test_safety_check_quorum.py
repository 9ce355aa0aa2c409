"""The safety checker reports a leader that does not step down after it loses its quorum."""

import pytest

from liferaft.errors import InvariantViolated
from liferaft.raft.core import RaftCore
from liferaft.raft.election import become_leader
from liferaft.raft.events import Event, Received, TimePassed
from liferaft.raft.messages import AppendEntriesReply
from liferaft.raft.types import Configuration, HardState
from liferaft.testing.sim.checks.safety import SafetyChecker
from tests.raft.harness import core_of
from tests.testing.sim.checks.test_safety import voted

FIVE = ("a", "b", "c", "d", "e")


class Leader:
    """A checker, and a leader of five nodes that was elected at 0 s and never steps down."""

    def __init__(self) -> None:
        self.core: RaftCore = core_of(voters=FIVE, hard_state=HardState(2, "a"))
        become_leader(self.core.state)
        self.timeout = 2 * self.core.state.config.election_timeout
        self.checker = SafetyChecker()
        self.checker.observe("a", self.core, voted(self.core), [])

    def cycle(self, timeouts: float, *events: Event) -> None:
        """Run one cycle at the time `timeouts`, in units of the checker's check-quorum limit."""
        self.core.state.now = timeouts * self.timeout
        self.checker.observe("a", self.core, events, [])


def answer(source: str, *, term: int = 2) -> Received:
    """Return a follower's reply to a heartbeat."""
    return Received(AppendEntriesReply(term, source, "a", True, 0, 0, 0, 0, 1))


def test_a_leader_may_stay_while_a_quorum_keeps_answering() -> None:
    leader = Leader()
    for number in range(1, 20):
        one, other = ("bc", "cd", "de")[number % 3]
        leader.cycle(number * 0.6, answer(one), answer(other))


def test_a_leader_must_step_down_an_election_timeout_after_it_last_reached_a_quorum() -> None:
    leader = Leader()
    leader.cycle(0.5, answer("b"), answer("c"))
    leader.cycle(1.4, answer("b"), TimePassed())

    with pytest.raises(InvariantViolated, match=r"check-quorum: a leads term 2 at 0\.\d+ s of its"):
        leader.cycle(1.6, answer("b"), TimePassed())


def test_reelection_restarts_the_timeout() -> None:
    leader = Leader()
    leader.core.state.now = 9.0 * leader.timeout
    leader.core.state.hard_state = HardState(3, "a")
    become_leader(leader.core.state)
    leader.checker.observe("a", leader.core, voted(leader.core), [])
    leader.cycle(9.9, TimePassed())

    with pytest.raises(InvariantViolated, match="check-quorum"):
        leader.cycle(10.0, TimePassed())


def test_replies_of_an_earlier_term_do_not_count() -> None:
    leader = Leader()
    leader.cycle(0.5, answer("b", term=1), answer("c", term=1))

    with pytest.raises(InvariantViolated, match="check-quorum"):
        leader.cycle(1.0, TimePassed())


def test_new_members_have_an_election_timeout_to_answer() -> None:
    leader = Leader()
    leader.cycle(0.9, answer("b"), answer("c"))
    leader.core.state.configurations.latest = Configuration(voters=("a", "x", "y"))
    leader.cycle(1.0, TimePassed())
    leader.cycle(1.9, TimePassed())

    with pytest.raises(InvariantViolated, match="check-quorum"):
        leader.cycle(2.0, TimePassed())
