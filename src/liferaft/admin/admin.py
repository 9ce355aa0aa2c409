"""`Admin` and `AsyncAdmin` change a cluster and read its state. They need the role admin."""

import asyncio
import functools
import math
import os
import time
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import Any, Concatenate, ParamSpec, TypeVar

from msgspec.structs import replace
from typing_extensions import TypeForm, override

from liferaft.admin.monitor import QuoteFreeMonitor
from liferaft.client.client import Client, client_to_keep, client_to_use
from liferaft.cluster.admin.backup import copy_backup
from liferaft.cluster.admin.interface import NodeAdmin, TakenSnapshot
from liferaft.cluster.status.problems import ProblemKind
from liferaft.cluster.status.report import NODE_OBJECT, Membership, VersionStatus
from liferaft.errors import ConfigurationError, DamagedSnapshot, NoLeader
from liferaft.replicated.state_source import STATE_OBJECT, StatePage, StateSource
from liferaft.rpc.context.deadline import deadline
from liferaft.rpc.runtime.bridge import BackgroundLoop
from liferaft.rpc.runtime.threads import to_thread
from liferaft.storage.disk import SystemDisk
from liferaft.storage.snapshots.backup_file import INCOMPLETE_SUFFIX, PROGRESS_INTERVAL
from liferaft.system.files import check_plain_file, create_private
from liferaft.system.user_paths import user_path

StubT = TypeVar("StubT")
ResultT = TypeVar("ResultT")
Params = ParamSpec("Params")


class _ClientDisk(SystemDisk):
    """The disk of a user's process, whose main thread may have returned."""

    @override
    async def run_concurrently(self, work: Callable[[], ResultT]) -> ResultT:
        return await to_thread(work)


class AsyncAdmin:
    """The administration of a cluster, for asyncio. Each method finds the leader and asks it.

    `cluster` is a `Client`, or the addresses of some nodes; by default the configured ones. All
    methods raise `NoLeader` if the cluster has none within the client's timeout,
    `ConfigurationError` if the addresses belong to several clusters, and `PermissionDenied` without
    the role admin. A change raises `ChangeRefused` if nothing was changed, and `OutcomeUnknown` if
    the leader failed meanwhile. See docs/guides/operations/membership.md.
    """

    def __init__(self, cluster: str | Client = "") -> None:
        self._client = client_to_keep(cluster)

    async def members(self) -> Membership:
        """Return the members with their states."""
        async with self._leader(NodeAdmin, NODE_OBJECT) as leader:
            return await leader.members()

    async def add(
        self, node: str, address: str, *, learner: bool = False, replaces: str = ""
    ) -> None:
        """Add a running node that waits to join. It votes once it has the log, unless `learner`.

        It then takes the place of the voter `replaces`, if that is not empty.
        """
        async with self._leader(NodeAdmin, NODE_OBJECT) as leader:
            await leader.add(node, address, is_learner=learner, replaces=replaces)

    async def remove(self, node: str, *, force: bool = False) -> None:
        """Remove a member. Without `force`, the cluster must still tolerate a failure."""
        async with self._leader(NodeAdmin, NODE_OBJECT) as leader:
            await leader.remove(node, is_forced=force)

    async def revoke(self, name: str) -> None:
        """Refuse the certificates and tokens with this name for good, and close their connections.

        A node with an id such as n4.5a78 has a certificate with the name n4.
        See docs/guides/operations/revocation-and-key-changes.md.
        """
        async with self._leader(NodeAdmin, NODE_OBJECT) as leader:
            await leader.revoke(name)

    async def revoked(self) -> tuple[str, ...]:
        """Return the revoked names, including those of removed members."""
        async with self._leader(NodeAdmin, NODE_OBJECT) as leader:
            return (await leader.status()).revoked

    async def promote(self, node: str) -> None:
        """Make a learner a voter as soon as it has the whole log."""
        async with self._leader(NodeAdmin, NODE_OBJECT) as leader:
            await leader.promote(node)

    async def prioritize(self, node: str, priority: int) -> None:
        """Set the priority of a voter. The available voter with the highest priority leads."""
        async with self._leader(NodeAdmin, NODE_OBJECT) as leader:
            await leader.prioritize(node, priority)

    async def transfer(self, to: str = "") -> None:
        """Transfer the leadership to the node `to`, by default to the most suitable voter."""
        async with self._leader(NodeAdmin, NODE_OBJECT) as leader:
            await leader.transfer(to)

    async def versions(self) -> VersionStatus:
        """Return the active and the newest versions of the hosted classes."""
        async with self._leader(NodeAdmin, NODE_OBJECT) as leader:
            return (await leader.status()).versions

    async def state(self, name: str, path: list[int] | None = None, start: int = 0) -> StatePage:
        """Return up to 50 attributes, keys or elements of the object `name`, as text.

        `path` selects a value inside the object: it has the position of a child for each level.
        `start` is the position of the first child to return. Raises `NoSuchObject`.
        """
        async with self._leader(StateSource, STATE_OBJECT) as leader:
            return await leader.page(name, path or [], start)

    async def take_snapshot(self) -> TakenSnapshot:
        """Make the leader store a snapshot, after which it can delete older parts of its log."""
        async with self._leader(NodeAdmin, NODE_OBJECT) as leader:
            return await _take(leader, _ignore)

    async def save_backup(
        self, file: str | os.PathLike[str], on_progress: Callable[[str], object] | None = None
    ) -> TakenSnapshot:
        """Save a backup with all commands that were acknowledged before this call.

        The file is created or replaced when the backup is complete and verified. `on_progress` gets
        a sentence every two seconds. Also raises `DamagedSnapshot` and `OSError`, the latter at
        once if `file` is a pipe, a device, a directory or a symbolic link.

        If no reachable node has some large values, the backup is saved as `FILE.incomplete`, and
        the call raises `DamagedSnapshot`.
        """
        path = Path(user_path(file))
        for suffix in ("", ".new", INCOMPLETE_SUFFIX):
            check_plain_file(Path(f"{path}{suffix}"))
        disk = _ClientDisk()
        # The file may be the previous backup, which a failed or damaged copy must not destroy.
        aside = path.with_name(f"{path.name}.new")
        try:
            await to_thread(lambda: create_private(aside).close())
            async with self._leader(NodeAdmin, NODE_OBJECT) as leader:
                taken = await _take(leader, on_progress or _ignore)
                lost = await copy_backup(
                    leader,
                    taken,
                    disk,
                    str(aside),
                    bytes_per_second=await leader.fetch_bytes_per_second(),
                    on_progress=on_progress,
                )
            saved = aside.replace(f"{path}{INCOMPLETE_SUFFIX}" if lost else path)
            # The new name survives a power failure only after its directory is synced.
            await to_thread(lambda: disk.sync_directory(str(path.parent)))
        finally:
            aside.unlink(missing_ok=True)
        if lost:
            raise DamagedSnapshot(
                f"the backup lacks {lost} of its large values, which no reachable node has. It was"
                f" saved as {saved} instead of {path}, and can be restored. `liferaft snapshot"
                f" status {saved}` names the actors. Start the nodes that are down, and try again"
            )
        return replace(taken, size_bytes=saved.stat().st_size)

    @asynccontextmanager
    async def _leader(self, interface: TypeForm[StubT], name: str) -> AsyncIterator[StubT]:
        client = client_to_use(self._client)
        # The problems become the text of an error, which the dashboard shows without --show-data.
        async with QuoteFreeMonitor(client) as monitor:
            found = await monitor.wait_leader()
        # The monitor picks the cluster with more addresses, which may be an abandoned one. The
        # configured name cannot decide either, because it is still the old one during a recovery.
        if problem := ProblemKind.DIFFERENT_CLUSTERS.among(found.problems):
            raise ConfigurationError(
                f"{problem}. Nothing was done. Give the addresses of only one cluster; after a"
                " recovery, that is the one with the new name"
            )
        if found.leader is None:
            reasons = (": ".join(filter(None, (str(each), each.cause))) for each in found.problems)
            text = ". ".join(reasons)
            raise NoLeader(text if found.nodes else f"{text}. Advice: {found.problems[0].action}")
        # Use the address at which the leader has answered. The one that the cluster knows may not
        # be reachable from here.
        stub = await client.stub_creator(interface, name).aconnect(monitor.leader_address)
        try:
            yield stub
        finally:
            await client.aclose(stub)


def blocking(
    method: Callable[Concatenate[AsyncAdmin, Params], Coroutine[Any, Any, ResultT]],
) -> Callable[Concatenate["Admin", Params], ResultT]:
    """Return the blocking form of a method of `AsyncAdmin`, with the same signature."""

    @functools.wraps(method)
    def call(self: "Admin", /, *args: Params.args, **kwargs: Params.kwargs) -> ResultT:
        with closing(BackgroundLoop()) as loop:
            return loop.run(method(self._admin, *args, **kwargs))

    return call


class Admin:
    """The administration of a cluster, for blocking code. It has the methods of `AsyncAdmin`.

    `save_backup` calls `on_progress` on liferaft's background thread.
    """

    def __init__(self, cluster: str | Client = "") -> None:
        self._admin = AsyncAdmin(cluster)

    members = blocking(AsyncAdmin.members)
    add = blocking(AsyncAdmin.add)
    remove = blocking(AsyncAdmin.remove)
    revoke = blocking(AsyncAdmin.revoke)
    revoked = blocking(AsyncAdmin.revoked)
    promote = blocking(AsyncAdmin.promote)
    prioritize = blocking(AsyncAdmin.prioritize)
    transfer = blocking(AsyncAdmin.transfer)
    versions = blocking(AsyncAdmin.versions)
    state = blocking(AsyncAdmin.state)
    take_snapshot = blocking(AsyncAdmin.take_snapshot)
    save_backup = blocking(AsyncAdmin.save_backup)


def _ignore(_: str) -> None:
    """Do nothing."""


async def _take(leader: NodeAdmin, on_progress: Callable[[str], object]) -> TakenSnapshot:
    """Let the leader take a snapshot, and wait for as long as the leader answers other calls.

    The leader itself gives up if the process that writes the snapshot makes no progress.
    """
    began = time.monotonic()
    # A large state can take longer than the timeout. The requests for the status keep the timeout,
    # and so detect a leader that has failed.
    with deadline(math.inf):
        taking = asyncio.ensure_future(leader.take_snapshot())
    try:
        while not (await asyncio.wait([taking], timeout=PROGRESS_INTERVAL))[0]:
            node = (await leader.status()).node_id
            on_progress(f"{node} writes the snapshot: {time.monotonic() - began:.0f} s")
        return taking.result()
    finally:
        taking.cancel()
