"""Reports of nodes, for the tests of the code that reads them."""

from typing import Any

from msgspec.structs import replace

from liferaft.cluster.status.report import (
    Histogram,
    Member,
    Membership,
    MemberState,
    NodeFigures,
    NodeReport,
    NodeStatus,
)

LEADER = NodeStatus("n1", "shop", "leader", 2, "n1", 5, 5, 5, address="n1:7400")

IDLE = NodeFigures(
    liferaft="0.1.0",
    data="/var/lib/my data",
    uptime=1.0,
    not_ready="",
    leader_changes=0,
    elections=0,
    invalid_messages=0,
    commands=0,
    commands_pending=0,
    commands_failed=0,
    queries={},
    sessions=0,
    connections=0,
    refused_connections=0,
    methods=[],
    links=[],
    commit=Histogram(),
    apply=Histogram(),
    sync=Histogram(),
    round_trip=Histogram(),
    loop_delay=Histogram(),
    memory_bytes=1,
    disk_free_bytes=None,
    log_bytes=None,
    snapshot_index=0,
    snapshot_bytes=0,
    comparison_age=None,
    certificate_expiry_wall=None,
    backups=None,
)


def membership_of(**states: MemberState) -> Membership:
    """Return the voters n1 to n3 as the leader n1 sees them; by default all are up to date."""
    members = tuple(
        Member(name, f"{name}:7400", "voter", name == "n1", 5, 0, states.get(name, "up to date"))
        for name in ("n1", "n2", "n3")
    )
    return Membership(members, "n1", sum(each.state == "up to date" for each in members) - 2)


def report_of(
    status: NodeStatus = LEADER, membership: Membership | None = None, **figures: Any
) -> NodeReport:
    return NodeReport(status, membership or membership_of(), replace(IDLE, **figures), [])


def follower(name: str, **fields: Any) -> NodeStatus:
    return replace(LEADER, **{"node_id": name, "role": "follower"} | fields)
