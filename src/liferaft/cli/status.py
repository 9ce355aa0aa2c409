"""`liferaft status`: the health of a cluster, for operators and for monitoring."""

import asyncio
from collections.abc import Iterator
from dataclasses import replace
from typing import Final, Literal

import msgspec

from liferaft.cli.connection import (
    POLL_INTERVAL,
    SILENT,
    UNSET,
    ConnectionOptions,
    ask_leader,
    is_silent,
    node_status,
)
from liferaft.cli.exits import ExitStatus, message_of
from liferaft.cli.member import member_table
from liferaft.cluster.admin.interface import (
    Member,
    Membership,
    NodeAdmin,
    NodeStatus,
    VersionStatus,
)
from liferaft.errors import (
    ConnectionLost,
    DeadlineExceeded,
    LiferaftError,
    NoLeader,
    OutcomeUnknown,
)

Health = Literal["healthy", "degraded", "unavailable"]

STATUS_BY_HEALTH: Final = {
    "healthy": ExitStatus.OK,
    "degraded": ExitStatus.NEGATIVE,
    "unavailable": ExitStatus.UNREACHABLE,
}

MEMBER_TIMEOUT: Final = 2.0
"""Seconds to wait for a follower's status. The command may be unable to reach its address."""


class ClusterStatus(msgspec.Struct, frozen=True):
    """The output of `--json`; docs/guides/operations.md describes the fields."""

    health: Health
    problems: list[str]
    cluster: str | None = None
    leader: str | None = None
    term: int | None = None
    log_time: float | None = None
    pending_timers: int | None = None
    waiting_queries: int | None = None
    versions: VersionStatus | None = None
    membership: Membership | None = None
    nodes: dict[str, NodeStatus] = {}


def status(*, connection: ConnectionOptions = UNSET, json: bool = False) -> int:
    """Show the health, leader, log time, timers, waiting queries and versions of a cluster.

    The exit status is 0 if all members are up to date, 1 if the cluster works although a member has
    a problem, and 3 if the cluster cannot execute commands or cannot be reached.

    Parameters
    ----------
    json
        Print one line of JSON.
    """
    found = asyncio.run(_collect(connection))
    print(msgspec.json.encode(found).decode() if json else describe(found))
    return STATUS_BY_HEALTH[found.health]


async def _collect(connection: ConnectionOptions) -> ClusterStatus:
    async def ask(admin: NodeAdmin) -> tuple[NodeStatus, Membership]:
        return await admin.status(), await admin.members()

    async def ask_follower(member: Member) -> NodeStatus | None:
        options = replace(connection, timeout=min(connection.timeout, MEMBER_TIMEOUT))
        try:
            return await node_status(member.address, options)
        except LiferaftError:
            return None  # the output names the members that did not answer

    loop = asyncio.get_running_loop()
    deadline = loop.time() + connection.timeout
    while True:
        try:
            leader, membership = await ask_leader(connection, ask)
        except (NoLeader, ConnectionLost, DeadlineExceeded, OutcomeUnknown) as error:
            return ClusterStatus("unavailable", [message_of(error)])
        # Right after an election, the leader does not know the states of the members yet.
        if all(each.state != "unknown" for each in membership.members) or loop.time() >= deadline:
            break
        await asyncio.sleep(POLL_INTERVAL)
    followers = [
        each
        for each in membership.members
        if not each.is_leader and each.state not in ("unreachable", "never answered")
    ]
    answers = await asyncio.gather(*map(ask_follower, followers))
    members = tuple(await asyncio.gather(*map(_with_silence, membership.members)))
    membership = msgspec.structs.replace(membership, members=members)
    return summarize(leader, membership, [each for each in answers if each is not None])


async def _with_silence(member: Member) -> Member:
    if member.state == "unreachable" and member.address and await is_silent(member.address):
        return msgspec.structs.replace(member, problem=f"it {SILENT}")
    return member


def summarize(
    leader: NodeStatus, membership: Membership, followers: list[NodeStatus]
) -> ClusterStatus:
    """Combine the answers of the nodes. The leader's view decides the health."""
    problems = [
        f"{each.node_id}: {each.problem or each.state}"
        for each in membership.members
        if each.state != "up to date" or each.problem
    ]
    nodes = {each.node_id: each for each in (leader, *followers)}
    if difference := next(filter(None, (each.difference for each in nodes.values())), ""):
        problems.append(
            f"{difference}. The nodes copy one state, but the class must be corrected:"
            " docs/guides/replicated.md, Deterministic commands"
        )
    health: Health = "degraded" if problems else "healthy"
    if leader.problem or membership.spare is None or membership.spare < 0:
        health = "unavailable"
    return ClusterStatus(
        health,
        problems,
        cluster=leader.cluster_id,
        leader=leader.node_id,
        term=leader.current_term,
        log_time=leader.log_time,
        pending_timers=leader.pending_timers,
        waiting_queries=sum(each.waiting_queries for each in nodes.values()),
        versions=leader.versions,
        membership=membership,
        nodes=nodes,
    )


def describe(found: ClusterStatus) -> str:
    """Return the status as text."""
    lines = [f"health: {found.health}", *(f"problem: {each}" for each in found.problems)]
    if found.membership is None or found.versions is None:
        return "\n".join(lines)
    lines += (f"advice: {each}" for each in _advice(found.membership, found.nodes))
    silent = [each.node_id for each in found.membership.members if each.node_id not in found.nodes]
    uncounted = f" (no answer from {', '.join(silent)})" if silent else ""
    lines += [
        f"cluster: {found.cluster}",
        f"leader: {found.leader} in term {found.term}",
        f"log time: {found.log_time:.1f} s",
        f"pending timers: {found.pending_timers}",
        f"waiting queries: {found.waiting_queries}{uncounted}",
        *_version_lines(found.versions),
    ]
    if found.versions.is_environment_mixed:
        for node, each in sorted(found.nodes.items()):
            packages = ", ".join(map(" ".join, sorted(each.versions.environment.items())))
            lines.append(f"environment of {node}: {packages}")
    return "\n".join([*lines, "", member_table(found.membership)])


def _advice(membership: Membership, nodes: dict[str, NodeStatus]) -> Iterator[str]:
    """Yield what to do about members that have stopped applying."""
    halted = [each.node_id for each in membership.members if each.state == "stopped applying"]
    if not halted:
        return
    applied = {node: each.applied_index for node, each in nodes.items()}
    ahead = [node for node in applied if node not in halted] or [
        node for node in applied if applied[node] == max(applied.values())
    ]
    logs = f"follow the advice in the log of {', '.join(halted)}"
    if problem := next(filter(None, (nodes[node].snapshot_problem for node in ahead)), ""):
        yield (
            f"do not restart {' or '.join(ahead)}: no other node has the state, and {problem}."
            " Start the other nodes with the old code; see docs/guides/stuck.md"
        )
    elif len(ahead) == 1:
        yield (
            f"keep {ahead[0]} running until the others have copied its state, because no other node"
            f" has it. If they do not, {logs}"
        )
    elif len(ahead) > 1 and ahead[0] not in halted:
        yield (
            "during a rolling restart with changed code, restart the next node that runs the old"
            f" code. Otherwise {logs}"
        )
    else:
        yield logs


def _version_lines(versions: VersionStatus) -> Iterator[str]:
    holders = [*versions.held_back_by, *(["`liferaft upgrade --hold`"] if versions.is_held else [])]
    for name in sorted(versions.active):
        line = f"version of {name}: {versions.active[name]}"
        if versions.newest.get(name, 0) > versions.active[name]:
            state = f"is held back by {', '.join(holders)}" if holders else "is not active yet"
            line += f"; version {versions.newest[name]} {state}"
        elif versions.is_held:
            line += "; held by `liferaft upgrade --hold`"
        yield line
