"""Majorities, and the two majorities of joint consensus (section 6). Pure functions.

Every decision that needs a quorum uses this module: votes, commitment, reads and check-quorum. So
every such decision respects joint consensus and excludes learners.
"""

from collections.abc import Iterable, Mapping
from enum import Enum
from itertools import repeat
from typing import TypeVar

from liferaft.raft.types import Configuration, NodeId

NumberT = TypeVar("NumberT", int, float)


class VoteResult(Enum):
    """The result of an election, from the votes received so far."""

    PENDING = "pending"
    WON = "won"
    LOST = "lost"


def majority_reached(values: Mapping[NodeId, NumberT], voters: tuple[NodeId, ...]) -> NumberT:
    """Return the highest value N such that a majority of `voters` has a value of at least N.

    A voter without a value counts as 0. Figure 2, Leaders, rule 4: "a majority of matchIndex[i] >=
    N".
    """
    assert voters, "an empty configuration has no majority"
    ascending = sorted(map(values.get, voters, repeat(0)))
    return ascending[(len(ascending) - 1) // 2]


def quorum_reached(values: Mapping[NodeId, NumberT], configuration: Configuration) -> NumberT:
    """Return the highest value N such that a quorum has a value of at least N.

    Section 6: "Agreement (for elections and entry commitment) requires separate majorities from
    both the old and new configurations."
    """
    reached = majority_reached(values, configuration.voters)
    if configuration.voters_outgoing:
        return min(reached, majority_reached(values, configuration.voters_outgoing))
    return reached


def vote_result(votes: Mapping[NodeId, bool], configuration: Configuration) -> VoteResult:
    """Return whether the election is won, lost, or still undecided.

    `votes` contains True for each vote granted and False for each vote refused. Sections 5.2 and 6.
    """
    results = [_majority_vote(votes, configuration.voters)]
    if configuration.voters_outgoing:
        results.append(_majority_vote(votes, configuration.voters_outgoing))
    if VoteResult.LOST in results:
        return VoteResult.LOST
    if VoteResult.PENDING in results:
        return VoteResult.PENDING
    return VoteResult.WON


def is_quorum(nodes: Iterable[NodeId], configuration: Configuration) -> bool:
    """Return whether `nodes` include a majority of the voters, and of the outgoing voters."""
    return vote_result(dict.fromkeys(nodes, True), configuration) is VoteResult.WON


def _majority_vote(votes: Mapping[NodeId, bool], voters: tuple[NodeId, ...]) -> VoteResult:
    majority = len(voters) // 2 + 1
    granted = sum(votes.get(voter) is True for voter in voters)
    refused = sum(votes.get(voter) is False for voter in voters)
    if granted >= majority:
        return VoteResult.WON
    if len(voters) - refused < majority:
        return VoteResult.LOST
    return VoteResult.PENDING
