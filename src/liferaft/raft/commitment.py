"""Commitment: Figure 2, Leaders, rule 4 (sections 5.3 and 5.4.2).

"If there exists an N such that N > commitIndex, a majority of matchIndex[i] >= N, and
log[N].term == currentTerm: set commitIndex = N."
"""

from liferaft.errors import InvariantViolated
from liferaft.raft.quorum import quorum_reached
from liferaft.raft.state import Leader, RaftState


def next_commit_index(
    *, commit_index: int, stored_index: int, stored_term: int, current_term: int
) -> int:
    """Return the leader's new commit index.

    `stored_index` is the highest index that a quorum has on stable storage, and `stored_term` the
    term of that entry. Section 5.4.2.
    """
    if stored_index <= commit_index:
        return commit_index
    if stored_term != current_term:
        # An entry of an older term can be on a majority and still be overwritten (Figure 8). It is
        # committed indirectly, when an entry of the current term after it is committed.
        return commit_index
    return stored_index


def needs_followers(state: RaftState, leader: Leader) -> bool:
    """Return whether no further entry can be committed before a follower acknowledges it."""
    for progress in leader.progress.values():
        if progress.match_index > state.commit_index:
            return False
    return len(state.configurations.latest.voters) > 1


def advance_commit_index(state: RaftState, leader: Leader) -> None:
    """Commit the entries that a quorum has on stable storage.

    The leader sends entries before its own write is finished (dissertation, section 10.2.1), so it
    uses `stable_index` as its own match index.
    """
    match_index = {state.node_id: state.log.stable_index}
    for peer, progress in leader.progress.items():
        match_index[peer] = progress.match_index
    stored_index = quorum_reached(match_index, state.configurations.latest)
    if stored_index > state.log.last_index:
        raise InvariantViolated(
            f"a quorum acknowledged entry {stored_index}, but this leader's log ends at"
            f" {state.log.last_index}"
        )
    if stored_index <= state.commit_index:
        return
    # Figure 2, Leaders, rule 4: `stored_index` is N.
    state.commit_index = next_commit_index(
        commit_index=state.commit_index,
        stored_index=stored_index,
        stored_term=state.log.term_at(stored_index),
        current_term=state.hard_state.current_term,
    )
    while leader.uncommitted and leader.uncommitted[0][0] <= state.commit_index:
        leader.uncommitted_bytes -= leader.uncommitted.popleft()[1]
