"""The failure tolerance: the number of voters that may fail, by the statuses of the members.

That number is a promise: if it is N, any N voters can be killed now, and the cluster still commits.
So it counts only voters that could elect a leader among themselves.
tests/admin/test_promise.py checks the promise in the simulator.
"""

from collections.abc import Collection, Mapping, Sequence
from itertools import combinations
from typing import Final

from msgspec.structs import replace

from liferaft.cluster.status.problems import ProblemKind
from liferaft.cluster.status.report import Member, Membership, NodeId, NodeStatus, StatusSummary

_UNRELIABLE: Final = (
    ProblemKind.DISK_LOW,
    ProblemKind.CERTIFICATE_ENDED,
    ProblemKind.VALUES_MISSING,
    ProblemKind.VALUES_LOST,
    ProblemKind.VALUES_UNREADABLE,
)
"""A voter with such a problem works now, but may not when another one has failed: its disk can fill
at any moment, it can make no new connection, or it lacks a part of the state."""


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
