"""Patches that remove single membership checks from whole nodes; see breakers.py.

Some are removed from the Raft core alone as well: tests/tools/core_sim/change_breakers.py.
"""

from collections.abc import Callable, Mapping

import pytest
from msgspec.structs import replace

from liferaft.cluster.node import ClusterNode
from liferaft.cluster.peers import PeerConnections
from liferaft.raft import core, election, membership
from liferaft.raft.effects import ConfigurationChanged, Outbox
from liferaft.raft.messages import RequestVote
from liferaft.raft.quorum import VoteResult, vote_result
from liferaft.raft.state import Leader, RaftState
from liferaft.raft.types import Configuration, NodeId
from tests.tools.core_sim.change_breakers import (
    commit_by_the_new_majority_alone,
    count_learners_in_commits,
    elect_by_the_new_majority_alone,
    end_the_joint_phase_before_it_is_committed,
    go_by_members_that_were_taken_back,
    keep_the_members_of_before_the_snapshot,
)


def do_not_notify_removed_nodes(patch: pytest.MonkeyPatch) -> None:
    """The removed node keeps requesting votes, because no node sends it the log any more."""
    patch.setattr(core, "inform_removed", lambda *_: None)
    patch.setattr(core, "forget_departed", _forget_at_once)


def _forget_at_once(_state: RaftState, leader: Leader) -> None:
    for node_id in list(leader.departing):
        del leader.departing[node_id], leader.progress[node_id]


def do_not_forward_requests_of_removed_nodes(patch: pytest.MonkeyPatch) -> None:
    """Followers must answer too, because a removed node may not know the leader."""
    inform = membership.inform_removed

    def broken(state: RaftState, request: RequestVote, outbox: Outbox) -> None:
        if isinstance(state.role, Leader):
            inform(state, request, outbox)

    patch.setattr(core, "inform_removed", broken)


def go_on_after_the_own_removal(patch: pytest.MonkeyPatch) -> None:
    """A removed node ends by itself."""
    changed = ClusterNode._configuration_changed

    def broken(self: ClusterNode, effect: ConfigurationChanged) -> None:
        if self.config.node_id not in effect.configuration.retired:
            changed(self, effect)

    patch.setattr(ClusterNode, "_configuration_changed", broken)


def do_not_announce_addresses(patch: pytest.MonkeyPatch) -> None:
    """A node that is far behind has no address of a leader that joined in the meantime."""
    patch.setattr(PeerConnections, "reach_announced", lambda *_: False)


def do_not_finish_an_inherited_joint_phase(patch: pytest.MonkeyPatch) -> None:
    """Section 6: any leader that commits the joint configuration ends the joint phase."""
    pursue = membership.continue_change

    def broken(state: RaftState, leader: Leader) -> None:
        is_found = state.configurations.latest_index < leader.term_start
        if not (state.configuration.voters_outgoing and is_found):
            pursue(state, leader)

    patch.setattr(core, "continue_change", broken)


def let_learners_elect(patch: pytest.MonkeyPatch) -> None:
    """The vote of a learner does not count."""

    def broken(votes: Mapping[NodeId, bool], configuration: Configuration) -> VoteResult:
        granted = sum(votes.values())
        if not configuration.voters_outgoing and 2 * granted > len(configuration.voters):
            return VoteResult.WON
        return vote_result(votes, configuration)

    ask = election.vote_requests

    def broken_requests(state: RaftState, *, is_prevote: bool) -> list[RequestVote]:
        requests = ask(state, is_prevote=is_prevote)
        learners = state.configuration.learners if requests else ()
        return requests + [replace(requests[0], target=each) for each in learners]

    patch.setattr(election, "vote_requests", broken_requests)
    patch.setattr(election, "vote_result", broken)


MEMBER_BREAKERS: tuple[Callable[[pytest.MonkeyPatch], None], ...] = (
    commit_by_the_new_majority_alone,
    elect_by_the_new_majority_alone,
    count_learners_in_commits,
    let_learners_elect,
    go_by_members_that_were_taken_back,
    end_the_joint_phase_before_it_is_committed,
    do_not_finish_an_inherited_joint_phase,
    keep_the_members_of_before_the_snapshot,
    do_not_notify_removed_nodes,
    do_not_forward_requests_of_removed_nodes,
    go_on_after_the_own_removal,
    do_not_announce_addresses,
)
