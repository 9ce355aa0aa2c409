"""`liferaft member` and `liferaft transfer`: the members of a cluster, and its leader.

Each command asks the given nodes for the leader's address, and sends its request to the leader.
"""

from cyclopts import App

from liferaft.admin.admin import Admin
from liferaft.cli.connection import UNSET, ConnectionOptions
from liferaft.cli.exits import ExitStatus
from liferaft.cli.member_table import member_table
from liferaft.cli.output import Json, problem_lines, report

member = App(name="member", help="List, add, replace and remove the members of a cluster.")


@member.command(name="list")
def show(*, connection: ConnectionOptions = UNSET, json: bool = False) -> int:
    """List the members with their state, and how many more voters may fail.

    Parameters
    ----------
    json
        Print one line of JSON.
    """
    membership = Admin(connection.client()).members()
    problems = [each.problem for each in membership.members if each.problem is not None]
    lines = [member_table(membership), *problem_lines("problem", problems)]
    report(json, membership, "\n".join(lines))
    return ExitStatus.OK


@member.command
def add(
    node: str,
    node_address: str,
    /,
    *,
    learner: bool = False,
    connection: ConnectionOptions = UNSET,
    json: Json = False,
) -> int:
    """Add a node that was started with --join. It votes as soon as it has the whole log.

    Parameters
    ----------
    node
        Name of the new node. The name of a removed node cannot be used again.
    node_address
        Address at which other nodes and clients reach the new node.
    learner
        Add the node as a learner, which receives the log but never votes.
    """
    Admin(connection.client()).add(node, node_address, learner=learner)
    role = (
        "a learner" if learner else "a member; it becomes a voter as soon as it has the whole log"
    )
    report(json, {"added": node}, f"{node} is {role}")
    return ExitStatus.OK


@member.command
def replace(
    old: str,
    node: str,
    node_address: str,
    /,
    *,
    connection: ConnectionOptions = UNSET,
    json: Json = False,
) -> int:
    """Replace a voter, running or not, with a new node once the new node has caught up.

    Parameters
    ----------
    old
        Name of the voter to remove.
    node
        Name of the new node, which was started with --join.
    node_address
        Address at which other nodes and clients reach the new node.
    """
    Admin(connection.client()).add(node, node_address, replaces=old)
    text = f"{node} was added, and replaces {old} as soon as it has the whole log"
    report(json, {"added": node, "replaces": old}, text)
    return ExitStatus.OK


@member.command
def remove(
    node: str,
    /,
    *,
    force: bool = False,
    connection: ConnectionOptions = UNSET,
    json: Json = False,
) -> int:
    """Remove a member, which may be the leader, and lock it out. Its name cannot be used again.

    Parameters
    ----------
    node
        Name of the member. Its process exits if it is running.
    force
        Remove the member even if one further failure could then stop the cluster. Also remove
        members that share its name and its credentials: removing n2 then removes n2.3f9a too. First
        try without this option, and follow the advice in the error message. With this option, the
        cluster stops unless a majority of the remaining voters is running, and large values of
        actors that only this member stores are lost.
    """
    Admin(connection.client()).remove(node, force=force)
    report(json, {"removed": node}, f"{node} was removed")
    return ExitStatus.OK


@member.command
def promote(node: str, /, *, connection: ConnectionOptions = UNSET, json: Json = False) -> int:
    """Make a learner a voter as soon as it has the whole log.

    Parameters
    ----------
    node
        Name of the learner.
    """
    Admin(connection.client()).promote(node)
    report(json, {"promoted": node}, f"{node} becomes a voter as soon as it has the whole log")
    return ExitStatus.OK


@member.command
def prioritize(
    node: str, priority: int, /, *, connection: ConnectionOptions = UNSET, json: Json = False
) -> int:
    """Set the priority of a voter. The voter with the highest priority leads while it is available.

    Parameters
    ----------
    node
        Name of the voter.
    priority
        A number of at least 0. New members have priority 0.
    """
    Admin(connection.client()).prioritize(node, priority)
    report(json, {"node": node, "priority": priority}, f"{node} has priority {priority}")
    return ExitStatus.OK


def transfer(*, to: str = "", connection: ConnectionOptions = UNSET, json: Json = False) -> int:
    """Transfer leadership to another node, without waiting for an election timeout.

    Parameters
    ----------
    to
        Name of the new leader; by default the current leader chooses a voter.
    """
    Admin(connection.client()).transfer(to)
    report(
        json, {"leader": to or None}, f"{to} is the leader" if to else "another node is the leader"
    )
    return ExitStatus.OK
