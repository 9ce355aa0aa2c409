"""The table of a cluster's members, which `liferaft status` and `liferaft member list` print."""

import time

from liferaft.cli.output import table
from liferaft.cluster.status.problems import ProblemKind
from liferaft.cluster.status.report import Member, Membership


def member_table(membership: Membership) -> str:
    """Return the members as a table, followed by the number of voters that may fail."""
    rows = [("NODE", "ADDRESS", "ROLE", "LOG INDEX", "STATE")]
    for each in membership.members:
        kind = "leader" if each.is_leader else each.kind
        # A leader knows nothing about the log of a member that has not answered it.
        index = str(each.match_index) if each.has_answered else "?"
        rows.append((each.node_id, each.address, kind, index, _state_text(each, membership)))
    return f"{table(rows)}\n{_tolerance_text(membership.spare)}"


def _state_text(member: Member, membership: Membership) -> str:
    if ProblemKind.PAUSED.among(filter(None, [member.problem])):
        return "connects but does not answer"
    if member.state == "unreachable" and member.silence is not None:
        last = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(time.time() - member.silence))
        if member.has_answered:
            return f"unreachable for {member.silence:.0f} s, last reached {last}"
        # A leader knows nothing about the time before its election.
        return f"unreachable for at least {member.silence:.0f} s, last reached before {last}"
    if member.state == "behind":
        return f"behind by {membership.commit_index - member.match_index} entries"
    return member.state


def _tolerance_text(tolerance: int | None) -> str:
    if tolerance is None:
        return "this node is not the leader, and only the leader knows the states: try again"
    if tolerance < 0:
        return "fewer than a majority of the voters are up to date: writes wait or fail"
    return f"voters that may still fail: {tolerance}"
