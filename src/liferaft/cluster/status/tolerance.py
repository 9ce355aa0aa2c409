"""The states of the members, and the failure tolerance: the number of voters that may fail.

That number is a promise: if it is N, any N voters can be killed now, and the cluster still commits.
So it counts only voters that could elect a leader among themselves.
tests/admin/test_promise.py checks the promise in the simulator.
"""

from collections.abc import Collection, Mapping, Sequence
from itertools import combinations
from typing import Final

from msgspec.structs import replace

from liferaft.cluster.status.problems import ProblemKind
from liferaft.cluster.status.report import (
    Member,
    Membership,
    MemberState,
    NodeStatus,
    StatusSummary,
)
from liferaft.raft.configuration import members
from liferaft.raft.core import RaftCore
from liferaft.raft.state import FollowerStatistics
from liferaft.raft.types import Configuration, NodeId

UP_TO_DATE_ENTRIES: Final = 1000
"""A member that is receiving the log is "up to date" if it lags by at most this many entries.

Under full load, the cluster commits that many entries in a fraction of a second."""

_UNRELIABLE: Final = (
    ProblemKind.DISK_LOW,
    ProblemKind.CERTIFICATE_ENDED,
    ProblemKind.VALUES_MISSING,
    ProblemKind.VALUES_LOST,
    ProblemKind.VALUES_UNREADABLE,
)
"""A voter with such a problem works now, but may not when another one has failed: its disk can fill
at any moment, it can make no new connection, or it lacks a part of the state."""


# The members by the leader's heartbeats.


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


# The members by their own statuses.


def judge_members(
    leader: NodeStatus, statuses: Mapping[NodeId, NodeStatus | StatusSummary]
) -> Membership:
    """Combine the leader's view with the `statuses` of the members that have answered."""
    statuses = {**statuses, leader.node_id: leader}
    listed = tuple(_corrected(each, statuses.get(each.node_id)) for each in leader.members)
    if leader.role != "leader":
        return Membership(listed, leader.leader, None, leader.commit_index)
    working = [each.node_id for each in listed if each.state == "up to date"]
    tolerance = failure_tolerance(leader.voters, leader.voters_outgoing, working)
    if tolerance > 0:
        reliable = [
            statuses[node]
            for node in working
            if node in statuses and node in (*leader.voters, *leader.voters_outgoing)
            if not any(kind.among(statuses[node].problems) for kind in _UNRELIABLE)
        ]
        group = _largest_connected_group(reliable)
        # The leader has a majority now, even if no other node could get one.
        tolerance = max(0, failure_tolerance(leader.voters, leader.voters_outgoing, group))
    return Membership(listed, leader.leader, tolerance, leader.commit_index)


def failure_tolerance(
    voters: Sequence[NodeId], voters_outgoing: Sequence[NodeId], working: Collection[NodeId]
) -> int:
    """Return by how many the `working` voters exceed a majority; negative if they lack one."""
    halves = [voters, voters_outgoing] if voters_outgoing else [voters]
    return min(sum(each in working for each in half) - (len(half) // 2 + 1) for half in halves)


def _corrected(member: Member, own: NodeStatus | StatusSummary | None) -> Member:
    """Prefer the member's own report, because heartbeats do not show why it lags.

    A member with a full disk answers heartbeats in the old term, but none in a new term, which it
    cannot store.
    """
    reported = () if own is None else own.problems
    problems = [each for each in reported if each.node in ("", member.node_id)]
    if not problems:
        return member
    state = member.state
    if ProblemKind.DISK_FULL.among(problems) or ProblemKind.DISK_SLOW.among(problems):
        state = "behind"
    if member.state == "up to date" and ProblemKind.STOPPED_APPLYING.among(problems):
        state = "stopped applying"
    return replace(member, state=state, problem=problems[0])


def _largest_connected_group(statuses: Sequence[NodeStatus | StatusSummary]) -> list[NodeId]:
    """Return the largest group of the nodes in which each one reaches each other one.

    It is not enough that one node reaches a majority. That node may lack the newest entries, and
    then gets no votes, while the nodes that have them reach no majority. Within such a group, the
    node with the newest log gets all votes.
    """
    reached = {
        each.node_id: {each.node_id, *(n for n, at in each.peers.items() if not at.failure)}
        for each in statuses
    }
    for size in range(len(reached), 0, -1):
        for group in combinations(reached, size):
            if all(reached[node].issuperset(group) for node in group):
                return list(group)
    return []
