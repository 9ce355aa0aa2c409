"""`--auto-join`: a node with an empty data directory adds itself to its cluster.

A node that has lost its disk must never vote under its old name, but a Kubernetes pod keeps its
name. So `choose_name` gives such a node a new name, for example liferaft-0.3f9a, which its data
directory then remembers. When the node runs, `AutoJoin` asks the leader to add it in place of the
old member. The leader's side is `join` in `cluster.admin.service`.

Invariant: this module renames only a directory that has never belonged to a cluster, and therefore
holds no vote and no entry. All other checks of a node's disk still apply.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractAsyncContextManager
from functools import partial
from random import Random
from typing import Final, Protocol

import msgspec

from liferaft.cluster.engine.driver import Driver
from liferaft.cluster.members.bootstrap import ADD_A_MEMBER, Connector, IdentityReport, identify
from liferaft.cluster.members.member_table import MemberTable
from liferaft.cluster.questions import QUESTION_TIMEOUT
from liferaft.cluster.status.report import StatusSource
from liferaft.errors import DiskFailed, LiferaftError, NoLeader, Refused, StorageError
from liferaft.raft.configuration import members
from liferaft.raft.types import NodeId
from liferaft.rpc.context.deadline import deadline
from liferaft.storage.directory import (
    Identity,
    has_identity,
    open_directory,
    read_identity,
    write_identity,
)
from liferaft.storage.disk import Disk

JOIN_TIMEOUT: Final = 10.0
"""Seconds to wait for the leader, which asks the new node and the members before it answers.
That takes three calls over new connections, and a commit."""

RETRY_AFTER: Final = 1.0

_log: Final = logging.getLogger("liferaft.node")


class Contacts:
    """The other nodes in `--peers`, which a node asks for the cluster with the given name."""

    def __init__(self, cluster_name: str, addresses: Sequence[str], connect: Connector) -> None:
        self.failures: Final[list[str]] = []
        """Why contacts did not answer the last request."""
        self._cluster_name = cluster_name
        self._addresses = addresses
        self._connect = connect

    async def ask(self) -> IdentityReport | None:
        """Return the newest report of a node that belongs to the cluster, or None."""
        self.failures.clear()
        answers = await asyncio.gather(*map(self._ask_one, self._addresses))
        known = [each for each in answers if each is not None]
        # Names are only ever added to `retired`, so the longest list is the newest.
        return max(known, key=lambda each: (len(each.retired), len(each.members)), default=None)

    async def _ask_one(self, address: str) -> IdentityReport | None:
        try:
            report = await identify(self._connect, address, QUESTION_TIMEOUT)
        except (LiferaftError, OSError) as error:
            self.failures.append(f"{address}: {error}")
            return None
        # A node reports no members until it has a cluster, and has received its configuration.
        return report if report.members and report.cluster_name == self._cluster_name else None


class Choice(msgspec.Struct, frozen=True):
    """The name that a node must use, and whether it is or may become an initial member."""

    name: NodeId
    is_initial_member: bool
    is_restored: bool = False


async def choose_name(
    configured: Identity, path: str, contacts: Contacts, *, disk: Disk, random: Random
) -> Choice:
    """Return the name for the node with the data directory `path`, and store it there.

    Raises `DataDirectoryError` and `DiskFailed`, as the start of the node would.
    """
    try:
        return await _choose_name(configured, path, contacts, disk, random)
    except StorageError:
        raise
    except OSError as error:
        raise DiskFailed(f"the identity of {path} could not be read or written: {error}") from error


async def _choose_name(
    configured: Identity, path: str, contacts: Contacts, disk: Disk, random: Random
) -> Choice:
    name = await disk.run(partial(_stored_name, disk, path, configured.node_id))
    identity = Identity(configured.cluster_name, name)
    disk_id = f"{random.getrandbits(128):032x}"
    directory = await open_directory(disk, path, identity, disk_id=disk_id)
    try:
        if directory.founding is not None or directory.origin:
            # The directory belongs to a cluster or holds a restored backup: it keeps its name.
            is_initial_member = directory.founding is None or name in directory.founding.disks
            return Choice(name, is_initial_member, is_restored=bool(directory.origin))
        cluster = await contacts.ask()
        if cluster is None:
            # The cluster may be new. If it turns out to know this name, see `restart_error`.
            return Choice(name, is_initial_member=True)
        if _is_taken(name, directory.disk_id, cluster):
            name = f"{configured.node_id}.{random.getrandbits(16):04x}"
            _log.warning(
                "node %s: %s does not have the data of the member with this name. It joins as"
                " the new member %s",
                *(configured.node_id, path, name),
            )
            renamed = Identity(configured.cluster_name, name)
            await disk.run(partial(write_identity, disk, path, renamed, disk_id=directory.disk_id))
        # An initial member may have crashed before it stored that the cluster was bootstrapped.
        assert cluster.founding is not None
        return Choice(name, is_initial_member=cluster.founding.disks.get(name) == directory.disk_id)
    finally:
        directory.close()


def _stored_name(disk: Disk, path: str, configured: NodeId) -> NodeId:
    """Return the name that an earlier start has given to this node, or else `configured`."""
    if not has_identity(disk, path):
        return configured
    stored = read_identity(disk, path)[0].node_id
    # With the configured name, `open_directory` refuses the directory of another node.
    return stored if stored.rpartition(".")[0] == configured else configured


def _is_taken(name: NodeId, disk_id: str, cluster: IdentityReport) -> bool:
    """Return whether the cluster has removed this name, or knows it with another disk."""
    # A node that has joined later may not know the disks of the initial members yet.
    return name in cluster.retired or cluster.members.get(name, "") not in ("", disk_id)


def restart_error(name: NodeId) -> Refused:
    """Return the error of a node that learns only after its start that its name is taken.

    Supervisors restart a node that ends with this error, and `choose_name` then renames it.
    """
    return Refused(
        f"the cluster knows node {name} with another data directory: start the node again, and it"
        " joins under a new name. If this error repeats, add the present members to its --peers"
    )


class Admitter(StatusSource, Protocol):
    """The methods of another node's `NodeAdmin` that a joining node calls."""

    async def join(self, node_id: NodeId, address: str, *, replaces: NodeId) -> None:
        """Add a node in place of the members at its address, or else of `replaces`."""


class AutoJoin:
    """Asks the leader to add a running node.

    `replaces` names a voter whose place the node takes, or is empty. `on_problem` is called with
    the reason whenever an attempt fails.
    """

    def __init__(
        self,
        member_table: MemberTable,
        driver: Driver,
        contacts: Contacts,
        *,
        replaces: NodeId,
        is_joining: bool,
        connect: Callable[[str], AbstractAsyncContextManager[Admitter]],
        on_problem: Callable[[str], None],
    ) -> None:
        self._table = member_table
        self._driver = driver
        self._contacts = contacts
        self._replaces = replaces
        self._is_joining = is_joining
        self._connect = connect
        self._on_problem = on_problem

    async def run(self) -> None:
        """Repeat the request until the node is a member."""
        table = self._table
        core = self._driver.core
        own = table.node_id
        # The entry that adds the node can be lost until it is committed, even if the node has it.
        while own not in members(core.configuration_at(core.commit_index)):
            await asyncio.sleep(RETRY_AFTER)
            cluster = await self._contacts.ask()
            if cluster is None:
                # For an initial member this is normal, and `ClusterDiscovery` logs why it waits.
                if self._is_joining:
                    reasons = ["no member of the cluster answers", *self._contacts.failures]
                    self._on_problem(f"{'; '.join(reasons)}. {ADD_A_MEMBER}")
            elif not table.cluster and _is_taken(own, table.own.disk_id, cluster):
                # The name was chosen without an answer, or from an outdated one.
                self._driver.fail(restart_error(own))
                return
            elif own not in cluster.members:
                try:
                    await self._ask_leader(cluster.addresses.values())
                except (LiferaftError, OSError) as error:
                    self._on_problem(str(error))

    async def _ask_leader(self, addresses: Iterable[str]) -> None:
        """Add the node. Raises `NoLeader`, and the errors of `NodeAdmin.join`."""
        own = self._table.own
        reasons: list[str] = []
        for address in addresses:
            async with self._connect(address) as admin:
                try:
                    with deadline(QUESTION_TIMEOUT):
                        status = await admin.status()
                except (LiferaftError, OSError) as error:
                    reasons.append(f"{address}: {error}")
                    continue
                if status.role == "leader":
                    with deadline(JOIN_TIMEOUT):
                        await admin.join(self._table.node_id, own.address, replaces=self._replaces)
                    return
        raise NoLeader("; ".join(["the cluster has no leader", *reasons]))
