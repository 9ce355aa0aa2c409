"""Figure 3, Leader Completeness and Election Safety, as a follower verifies them.

Both properties hold only while no disk forgets anything. A node that starts from an older copy of
its disk can help to elect a leader that lacks committed entries. A follower that trusted this
leader would delete those entries, or append the leader's entries to different ones.

So a leader sends the terms of its log (`terms_until`) with each message until it knows where a
follower's log matches. The follower compares them with its own, before it changes anything.
"""

from collections.abc import Sequence
from typing import Final

from liferaft.errors import InvariantViolated
from liferaft.raft.state import RaftState
from liferaft.raft.types import NodeId, TermRun

TERMS_MAX: Final = 128
"""How many terms a snapshot or a message lists. A follower that has missed more leaders than that
cannot verify the present one."""


class LeaderIncomplete(InvariantViolated):
    """The log of the leader contradicts that of this node, so a disk has lost stored data."""


def terms_until(state: RaftState, index: int) -> tuple[TermRun, ...]:
    """Return the last terms of the entries up to `index`, including compacted entries."""
    compacted = () if state.snapshot is None else state.snapshot.terms
    last_term = compacted[-1].term if compacted else 0
    runs = (*compacted, *(run for run in state.log.runs if run.term > last_term))
    return tuple(run for run in runs if run.first <= index)[-TERMS_MAX:]


def check_leader(state: RaftState, leader: NodeId, terms: Sequence[TermRun]) -> None:
    """Raise `LeaderIncomplete` if the `terms` of a leader's log contradict this node's log."""
    index = state.known_commit_index
    own_term = state.log.term_at(index)
    # By Log Matching, all earlier entries are equal if the last committed one is.
    earlier = [run for run in terms if run.first <= index]
    if earlier and earlier[-1].term != own_term:
        raise LeaderIncomplete(
            f"the leader {leader} lacks the committed entry {index} of term {own_term}"
        )
    # An older copy has forgotten its votes too, so it can elect a second leader for a term. The
    # entries of these two leaders would seem to match.
    marks = {run.term: run.mark for run in terms_until(state, state.log.last_index) if run.mark}
    for run in terms:
        if run.mark and marks.get(run.term, run.mark) != run.mark:
            raise LeaderIncomplete(
                f"term {run.term} had two leaders, and {leader} has the entries of the other one"
            )
