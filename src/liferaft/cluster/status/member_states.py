"""The states of the members, as the leader knows them from the answers to its heartbeats."""

from collections.abc import Mapping
from typing import Final

from msgspec.structs import replace

from liferaft.cluster.status.report import Member, MemberState
from liferaft.raft.configuration import members
from liferaft.raft.core import RaftCore
from liferaft.raft.state import FollowerStatistics
from liferaft.raft.types import Configuration, NodeId

UP_TO_DATE_ENTRIES: Final = 1000
"""A member that is receiving the log is "up to date" if it lags by at most this many entries.

Under full load, the cluster commits that many entries in a fraction of a second."""


def listed_members(core: RaftCore, addresses: Mapping[NodeId, str], now: float) -> list[Member]:
    """Return the members; their states are "unknown" except on the leader."""
    followers = {each.node_id: each for each in core.followers()}
    listed = []
    for node_id, state in member_states(core, now).items():
        kind = member_kind(core.configuration, node_id)
        is_leader = node_id == core.leader
        member = Member(node_id, addresses.get(node_id, ""), kind, is_leader, 0, None, state)
        if node_id == core.state.node_id:
            member = replace(member, match_index=core.last_index, silence=0.0, has_answered=True)
        elif follower := followers.get(node_id):
            member = replace(
                member,
                match_index=follower.match_index,
                silence=now - follower.contact,
                has_answered=follower.has_answered,
            )
        listed.append(member)
    return listed


def member_kind(configuration: Configuration, node_id: NodeId) -> str:
    """Return the `Member.kind` of a member."""
    if node_id in configuration.voters:
        return "voter"
    if node_id in configuration.voters_outgoing:
        return "leaving"
    return "joining" if any(e.node == node_id for e in configuration.promotions) else "learner"


def member_states(core: RaftCore, now: float) -> dict[NodeId, MemberState]:
    """Return the replication state of each member; all are "unknown" except on the leader."""
    configuration = core.configuration
    states: dict[NodeId, MemberState] = dict.fromkeys(members(configuration), "unknown")
    if core.role != "leader":
        return states
    states[core.state.node_id] = "up to date"
    for follower in core.followers():
        if follower.node_id in states:
            states[follower.node_id] = _follower_state(core, follower, now)
    return states


def _follower_state(core: RaftCore, follower: FollowerStatistics, now: float) -> MemberState:
    if follower.is_refusing or now - follower.contact > core.state.config.election_timeout:
        return "unreachable"
    if not follower.has_answered:
        return "unknown"
    behind = core.commit_index - follower.match_index
    is_streaming = follower.state == "replicate" and behind <= UP_TO_DATE_ENTRIES
    return "up to date" if behind <= 0 or is_streaming else "behind"
