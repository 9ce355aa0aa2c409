"""Judges a cluster from the reports of its nodes: its health, its problems, and what to do.

This module does no I/O. `status.AsyncMonitor` collects the reports.
"""

import shlex
import time
from collections.abc import Iterator, Mapping, Sequence
from typing import Final, Literal

import msgspec
from msgspec.structs import replace

from liferaft.cluster.members.founding import configured_name
from liferaft.cluster.node_connection import SILENT
from liferaft.cluster.status.report import (
    Event,
    Member,
    Membership,
    NodeFigures,
    NodeReport,
    NodeStatus,
    VersionStatus,
)

Health = Literal["healthy", "degraded", "unavailable"]

CERTIFICATE_WARNING: Final = 14 * 24 * 3600.0
"""Seconds before the end of a node's certificate from which the cluster counts as degraded."""

_LOGS: Final = "journalctl -u liferaft -n 50"


class Advice(msgspec.Struct, frozen=True):
    """One problem, its cause if that is known, and what to do about it.

    `command` is the next command to run, and `section` the anchor of the matching section in
    docs/guides/troubleshooting.md.
    """

    problem: str
    cause: str
    action: str
    command: str
    section: str


class ClusterStatus(msgspec.Struct, frozen=True):
    """A cluster as its nodes report it. `liferaft status --json` prints these fields.

    - `health`: "healthy" if all members are up to date; "degraded" if the cluster works but has a
      problem; "unavailable" if it cannot execute commands or cannot be reached.
    - `problems`: one sentence for each problem. `advice` has the same problems with their remedies.
    - `leader`, `term`, `log_time`, `pending_timers`, `versions`, `membership`: as the leader
      reports them; None without a leader.
    - `waiting_queries`: the sum over the nodes that answered.
    - `addresses`: the address of each known member, also without a leader.
    - `nodes`, `figures`: the status and the measurements of each node that answered, by name.
    - `unreachable`: why this client got no answer, by the member's name or else by its address.
    - `events`: the recent elections and other events of the nodes, the oldest first.
    """

    health: Health
    problems: list[str]
    advice: list[Advice] = []
    cluster: str | None = None
    leader: str | None = None
    term: int | None = None
    log_time: float | None = None
    pending_timers: int | None = None
    waiting_queries: int | None = None
    versions: VersionStatus | None = None
    membership: Membership | None = None
    addresses: dict[str, str] = {}
    nodes: dict[str, NodeStatus] = {}
    figures: dict[str, NodeFigures] = {}
    unreachable: dict[str, str] = {}
    events: list[Event] = []


def most_current(reports: Sequence[NodeReport]) -> NodeReport | None:
    """Return the report of the leader, or else that of the node with the newest log."""

    def rank(report: NodeReport) -> tuple[int, bool, int]:
        # A leader that was cut off still claims its old term for a moment.
        status = report.status
        return status.current_term, status.role == "leader", status.last_index

    return max(reports, key=rank, default=None)


def summarize(
    reports: Sequence[NodeReport], addresses: Mapping[str, str], unreachable: Mapping[str, str]
) -> ClusterStatus:
    """Combine the reports of one cluster's nodes. The leader's view decides the health."""
    main = most_current(reports)
    by_name = {each.status.node_id: each for each in reports}
    found = ClusterStatus(
        "unavailable",
        [],
        cluster=None if main is None else main.status.cluster_name,
        addresses=dict(addresses),
        nodes={name: each.status for name, each in sorted(by_name.items())},
        figures={name: each.figures for name, each in sorted(by_name.items())},
        unreachable=dict(unreachable),
        events=sorted((e for each in reports for e in each.events), key=lambda e: e.time_wall),
    )
    if main is None or main.status.role != "leader":
        advice = list(_without_leader(found, main))
        return replace(found, problems=[each.problem for each in advice], advice=advice)
    leader = main.status
    members = tuple(_completed(each, found, leader.node_id) for each in main.membership.members)
    found = replace(
        found,
        leader=leader.node_id,
        term=leader.current_term,
        log_time=leader.log_time,
        pending_timers=leader.pending_timers,
        waiting_queries=sum(each.waiting_queries for each in found.nodes.values()),
        versions=leader.versions,
        membership=replace(main.membership, members=members),
    )
    advice = [
        _member_advice(each, members, found)
        for each in members
        if each.state != "up to date" or each.problem
    ]
    advice += _other_problems(found)
    health: Health = "degraded" if advice else "healthy"
    if leader.problem or main.membership.spare is None or main.membership.spare < 0:
        health = "unavailable"
    return replace(found, health=health, problems=[each.problem for each in advice], advice=advice)


def _completed(member: Member, found: ClusterStatus, leader: str) -> Member:
    """Add the problem that the leader cannot know, or has not asked a lagging member for."""
    if member.state == "unreachable" and SILENT in _cause(member.node_id, found, leader):
        return replace(member, problem=f"it {SILENT}")
    if member.state == "behind" and not member.problem and member.node_id in found.nodes:
        return replace(member, problem=found.nodes[member.node_id].disk_problem)
    return member


def _cause(node: str, found: ClusterStatus, asker: str | None) -> str:
    """Return why `asker` and the node do not reach each other, as far as that is known."""
    if node in found.unreachable:
        return found.unreachable[node]
    for source, target in ((asker, node), (node, asker)):
        figures = found.figures.get(source or "")
        for link in figures.links if figures else ():
            if link.node_id == target and link.problem:
                return f"{source} cannot reach {target}: {link.problem}"
    return ""


def _without_leader(found: ClusterStatus, main: NodeReport | None) -> Iterator[Advice]:
    if main is None:
        yield Advice(
            "no node answers",
            "; ".join(found.unreachable.values()),
            "start the nodes, or correct the address and the TLS settings of this client",
            "liferaft node --config liferaft.toml",
            "no-node-answers",
        )
        return
    # The first sentence says how many nodes answer. The others get their own advice below.
    summary, _, details = main.status.reach.partition(". ")
    problem = f"the cluster has no leader: {summary}"
    action = (
        "commands fail until a majority of the voters run and reach each other. If their disks are"
        " lost for good, recover the cluster from a remaining node"
    )
    if not summary:
        problem = f"no leader answers: the other nodes last followed {main.status.leader}"
        action = "if it has failed, a majority elects another leader within seconds"
    elif not main.status.cluster:
        action = "start all first nodes. If they run, their logs say why they found no cluster"
    yield Advice(problem, "" if found.unreachable else details, action, "", "no-leader")
    for node, cause in found.unreachable.items():
        yield _unreachable(node, f"{node}: unreachable", cause, found.addresses.get(node, node))
    for node, status in found.nodes.items():
        if status.disk_problem:
            yield _disk_advice(node, status.disk_problem, found)


def _member_advice(member: Member, members: Sequence[Member], found: ClusterStatus) -> Advice:
    node = member.node_id
    problem, cause = f"{node}: {member.problem or member.state}", _cause(node, found, found.leader)
    match member.state:
        case "unreachable":
            return _unreachable(node, problem, cause, member.address)
        case "never answered":
            action = f"start {node}, or remove it from the cluster"
            return Advice(
                problem, cause, action, f"liferaft member remove {node}", "a-node-is-down"
            )
        case "stopped applying":
            action = _halt_action(members, found.nodes)
            return Advice(problem, "", action, _LOGS, "a-node-has-stopped-applying")
        case "behind" | "up to date" if member.problem:
            return _disk_advice(node, member.problem, found)
        case _:
            action = f"wait: {node} is catching up, or the leader was elected a moment ago"
            return Advice(problem, cause, action, "liferaft status", "a-node-is-behind")


def _unreachable(node: str, problem: str, cause: str, address: str) -> Advice:
    if SILENT in cause:
        action = f"on the machine of {node}, read the log, and continue or restart the process"
        cause = "" if SILENT in problem else cause
        command = "ps -eo pid,stat,args | grep 'liferaft node'"
        return Advice(problem, cause, action, command, "a-node-is-paused-or-stuck")
    words = {word.strip(":;,.()") for word in cause.split()}  # not parts of a name or an address
    if words & {"certificate", "TLS"}:
        return _certificate_advice(node, problem, cause, address)
    if words & {"token", "role"}:
        action = "correct token_file or tokens in the configuration of the nodes"
        return Advice(problem, cause, action, _LOGS, "a-token-is-wrong")
    action = (
        f"start {node} on its machine, or check the network. If the machine is lost, replace it"
    )
    return Advice(problem, cause, action, "liferaft node --config liferaft.toml", "a-node-is-down")


def _certificate_advice(node: str, problem: str, cause: str, address: str) -> Advice:
    host = address.rpartition(":")[0].strip("[]")
    command = f"liferaft certs renew {configured_name(node)} --host {host}"
    action = "issue a certificate where you have run `liferaft init`, and copy it and"
    action += f" its key to {node}"
    return Advice(problem, cause, action, command, "a-certificate-is-wrong")


def _disk_advice(node: str, problem: str, found: ClusterStatus) -> Advice:
    if problem.startswith("its disk"):
        data = shlex.quote(found.figures[node].data) if node in found.figures else ""
        action = f"on the machine of {node}, free space or stop other users of the disk. Do not"
        action += " delete files in the data directory"
        return Advice(f"{node}: {problem}", "", action, f"df -h {data}", "a-disk-is-full-or-slow")
    action = f"fix the cause; {node} tries again by itself, and its log grows meanwhile"
    return Advice(f"{node}: {problem}", "", action, _LOGS, "a-snapshot-or-backup-fails")


def _halt_action(members: Sequence[Member], nodes: Mapping[str, NodeStatus]) -> str:
    """Return what to do about the members that have stopped applying."""
    halted = [each.node_id for each in members if each.state == "stopped applying"]
    applied = {node: each.applied_index for node, each in nodes.items()}
    ahead = [node for node in applied if node not in halted] or [
        node for node in applied if applied[node] == max(applied.values())
    ]
    logs = f"follow the advice in the log of {', '.join(halted)}"
    if problem := next(filter(None, (nodes[node].snapshot_problem for node in ahead)), ""):
        return (
            f"do not restart {' or '.join(ahead)}: no other node has the state, and {problem}."
            " Start the other nodes with the old code; see docs/guides/stuck.md"
        )
    if len(ahead) == 1:
        return (
            f"keep {ahead[0]} running until the others have copied its state, because no other node"
            f" has it. If they do not, {logs}"
        )
    if ahead[0] not in halted:
        return (
            "during a rolling restart with changed code, restart the next node that runs the old"
            f" code. Otherwise {logs}"
        )
    return logs


def _other_problems(found: ClusterStatus) -> Iterator[Advice]:
    if difference := next(filter(None, (each.difference for each in found.nodes.values())), ""):
        action = "the nodes copy one state, but the class must be corrected"
        action += " (docs/guides/replicated.md, Deterministic commands)"
        yield Advice(difference, "", action, "liferaft sim module:Class", "the-replicas-differ")
    for member in found.membership.members if found.membership else ():
        # Raft's connections are older than a wrong certificate, and still work. New ones fail.
        node, cause = member.node_id, _cause(member.node_id, found, found.leader)
        advice = _unreachable(node, f"{node}: new connections fail", cause, member.address)
        if member.state == "up to date" and advice.section == "a-certificate-is-wrong":
            yield advice
    for node, figures in found.figures.items():
        if (backups := figures.backups) is not None and backups.problem:
            yield Advice(
                f"{node}: its last backup has failed",
                backups.problem,
                f"make the directory writable and free space; {node} tries again by itself",
                f"df -h {shlex.quote(backups.directory)}",
                "a-snapshot-or-backup-fails",
            )
        expiry = figures.certificate_expiry_wall
        if expiry is not None and expiry < time.time() + CERTIFICATE_WARNING:
            day = time.strftime("%Y-%m-%d", time.gmtime(expiry))
            problem = f"{node}: its certificate or that of the authority ends on {day}"
            yield _certificate_advice(node, problem, "", found.nodes[node].address)
