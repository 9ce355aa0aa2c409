"""Cluster membership changes: section 6 and dissertation, chapter 4.

An operator asks for new members (`begin_change`). If the voters change, the leader appends the
joint configuration C_old,new; when it is committed, the leader appends C_new (`continue_change`),
even if a previous leader began the change. A learner becomes a voter in the same way, once it has
caught up.

Only one change is in progress at a time, and none begins before the leader has committed an entry
of its current term. Otherwise two leaders could use majorities that do not overlap (Ongaro, "bug in
single-server membership changes", raft-dev, 10 July 2015).

A removed member receives the log up to the entry that removes it, so that it can stop. If the
member was unreachable during its removal, it later asks for votes, and the leader sends it the
entries (`inform_removed`).
"""

from typing import Final

from msgspec.structs import replace

from liferaft.errors import ConfigurationError
from liferaft.raft.configuration import (
    after_joint,
    checked,
    encoded,
    first_step,
    is_voter,
    promoted,
)
from liferaft.raft.effects import ChangeAccepted, ChangeRejected, Outbox
from liferaft.raft.election import become_follower
from liferaft.raft.messages import RequestVote, TimeoutNow
from liferaft.raft.progress import Progress
from liferaft.raft.state import Leader, RaftState
from liferaft.raft.transfer import best_target
from liferaft.raft.types import CONFIGURATION, Configuration, Entry, NodeId

DEPARTING_TIMEOUTS: Final = 10
"""The leader stops sending to a removed member after this many election timeouts of silence."""

# Changes.


def begin_change(
    state: RaftState, leader: Leader, target: Configuration
) -> ChangeAccepted | ChangeRejected:
    """Begin to change the members to those of `target`, or return why that is impossible."""
    reason = _check_ready(state, leader) or _check_target(state, target)
    if reason is not None:
        return ChangeRejected(None, reason)
    _append(state, leader, first_step(state.configuration, target))
    return ChangeAccepted(state.current_term, state.log.last_index)


def awaits_commit(state: RaftState, leader: Leader) -> bool:
    """Return whether an entry must be committed before the next configuration can be appended."""
    return state.configurations.latest_index > state.commit_index or _is_too_early(state, leader)


def continue_change(state: RaftState, leader: Leader) -> None:
    """If the latest configuration is committed, end joint consensus or promote learners."""
    if awaits_commit(state, leader):
        return
    configuration = state.configuration
    if not configuration.promotions and not configuration.voters_outgoing:
        leader.settled = configuration
        return
    if configuration.voters_outgoing:
        # "Once C_old,new has been committed, ... it is now safe for the leader to create a log
        # entry describing C_new."
        _append(state, leader, after_joint(configuration))
        return
    if leader.transfer is None:
        ready = [
            promotion.node
            for promotion in configuration.promotions
            if _has_caught_up(state, leader, promotion.node)
        ]
        if ready:
            target = promoted(configuration, ready)
            _append(state, leader, first_step(configuration, target))


def resign_if_removed(state: RaftState, leader: Leader, outbox: Outbox) -> None:
    """Step down if this leader is not a voter in the committed configuration.

    Section 6: "The leader steps down (returns to follower state) once it has committed the C_new
    log entry." As in a leadership transfer, the leader sends `TimeoutNow`, so that the cluster need
    not wait for an election timeout.
    """
    is_committed = state.configurations.latest_index <= state.commit_index
    if not is_committed or is_voter(state.configuration, state.node_id):
        return
    successor = best_target(state, leader)
    if successor is not None:
        outbox.send(TimeoutNow(state.current_term, state.node_id, successor))
    become_follower(state, None, outbox)


def _check_ready(state: RaftState, leader: Leader) -> str | None:
    """Return why no change can begin at present."""
    if leader.transfer is not None:
        # A new configuration entry would keep the transfer's target from catching up with the log.
        return "leadership is being transferred: try again in a moment"
    if _is_too_early(state, leader):
        return "the new leader has not committed an entry of its term yet: try again in a moment"
    is_uncommitted = state.configurations.latest_index > state.commit_index
    if is_uncommitted or state.configuration.voters_outgoing:
        return "another change of the members is in progress: try again when it is complete"
    return None


def _check_target(state: RaftState, target: Configuration) -> str | None:
    """Return why `target` is invalid."""
    current = state.configuration
    if target.voters_outgoing or target.learners_next:
        return "the target must not be a joint configuration: name only the new voters and learners"
    try:
        checked(target)
        checked(first_step(current, target))
    except ConfigurationError as error:
        return str(error)
    return None


def _is_too_early(state: RaftState, leader: Leader) -> bool:
    return state.commit_index < leader.term_start


def _append(state: RaftState, leader: Leader, configuration: Configuration) -> None:
    """Append a configuration, which is in effect at once, and replicate to its members."""
    data = encoded(configuration)
    index = state.log.last_index + 1
    state.append((Entry(state.current_term, index, CONFIGURATION, data),))
    for peer in state.peers:
        if peer not in leader.progress:
            leader.progress[peer] = _new_progress(state)
    for peer in set(leader.progress) - set(state.peers) - set(leader.departing):
        leader.departing[peer] = index


def _new_progress(state: RaftState) -> Progress:
    return Progress(next_index=state.log.last_index + 1, contact=state.now)


def _has_caught_up(state: RaftState, leader: Leader, node_id: NodeId) -> bool:
    """Return whether a learner can become a voter without delaying commitment.

    Dissertation, section 4.2.1: "The replication of entries to the new server is split into rounds.
    Each round replicates all the log entries present in the leader's log at the start of the
    round." The learner is ready when a round took less than an election timeout.
    """
    last_index, now = state.log.last_index, state.now
    target, began = leader.catching_up.setdefault(node_id, (last_index, now))
    if leader.progress[node_id].match_index < target:
        return False
    if now - began < state.config.election_timeout:
        return True
    leader.catching_up[node_id] = (last_index, now)
    return False


# Removed members.


def inform_removed(state: RaftState, request: RequestVote, outbox: Outbox) -> None:
    """Help a removed member that asks for votes to learn of its removal.

    Only the leader can send the log to the removed member. A follower forwards requests for
    pre-votes to the leader, which the removed member may not know.
    """
    if isinstance(state.role, Leader):
        leader = state.role
        if request.source not in leader.progress:
            leader.progress[request.source] = _new_progress(state)
            leader.departing[request.source] = state.configurations.latest_index
    elif request.is_prevote and state.leader is not None:
        # Forwarding cannot loop: a term has only one leader, and that node forwards the request
        # again only if it now follows the leader of a later term.
        outbox.send(replace(request, target=state.leader))


def forget_departed(state: RaftState, leader: Leader) -> None:
    """Stop sending to removed members that know of their removal or do not answer."""
    timeout = DEPARTING_TIMEOUTS * state.config.election_timeout
    for node_id, index in list(leader.departing.items()):
        progress = leader.progress[node_id]
        # A removed member must receive the entry that removes it, and learn that the entry is
        # committed. So once the entry is replicated and committed, wait until the member has
        # answered one more heartbeat.
        is_known = progress.match_index >= index and state.commit_index >= index
        if is_known and progress.informed_round == 0:
            progress.informed_round = leader.round + 1
        is_informed = is_known and progress.round_acked >= progress.informed_round
        if is_informed or state.now >= progress.contact + timeout:
            del leader.departing[node_id], leader.progress[node_id]
