"""`liferaft snapshot`: saves a backup of a running cluster, verifies it, and restores it."""

import asyncio
import math
import sys
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

from cyclopts import App

from liferaft.cli.connection import UNSET, ConnectionOptions, ask_leader
from liferaft.cli.exits import ExitStatus
from liferaft.cli.output import Json, report
from liferaft.cluster.admin.interface import NodeAdmin, TakenSnapshot
from liferaft.cluster.config import parse_peers
from liferaft.errors import ConfigurationError, DamagedSnapshot, Unreachable
from liferaft.operating_system import sync_all
from liferaft.raft.types import Configuration
from liferaft.rpc.context.deadline import deadline
from liferaft.storage.directory import Identity
from liferaft.storage.disk import SystemDisk, size_text
from liferaft.storage.snapshots.backup import restore_backup
from liferaft.storage.snapshots.file import SnapshotContent, verify_snapshot
from liferaft.transport.address import parse_address

CHUNK_BYTES: Final = 512 * 1024

PROGRESS_INTERVAL: Final = 2.0
"""Seconds between two lines about the progress of a backup."""

RESTORE_WARNING: Final = (
    "Warning: the new cluster has forgotten the writes that it does not contain, so counters and"
    " fencing tokens repeat unless they come from the recipes or liferaft.generation(). Stop the"
    " work of all lock holders of the old cluster. Connected clients get ClusterReplaced"
    " once."
)

_NEW_SUFFIX: Final = ".new"

snapshot = App(name="snapshot", help="Save, verify and restore backups of a cluster.")


@snapshot.command
def save(file: Path, /, *, connection: ConnectionOptions = UNSET, json: Json = False) -> int:
    """Save a backup of a running cluster, with all commands acknowledged until now.

    FILE is created or replaced when the backup is complete and verified. A large state may take
    minutes: --timeout limits only the time in which the leader does not answer.

    Parameters
    ----------
    file
        The path of the backup. An existing file is replaced.
    """
    disk = SystemDisk(is_read_only=True)
    partial_file = file.with_name(file.name + _NEW_SUFFIX)
    try:
        with partial_file.open("wb") as target:
            asyncio.run(ask_leader(connection, partial(_save, write=target.write)))
            target.flush()
            sync_all(target.fileno())
        content = verify_snapshot(disk, str(partial_file))
        partial_file.replace(file)
    finally:
        partial_file.unlink(missing_ok=True)
    report(json, content, f"{file}: {_description(content)}")
    return ExitStatus.OK


@snapshot.command
def status(file: Path, /, *, json: Json = False) -> int:
    """Verify a backup, or a snapshot in a node's data directory, and describe its content.

    Exits with status 0 if it is intact, and 6 if it is damaged.

    Parameters
    ----------
    file
        The path of the backup.
    """
    content = verify_snapshot(SystemDisk(is_read_only=True), str(file))
    members = [f"  {node} at {address}" for node, address in content.head.configuration.addresses]
    report(json, content, "\n".join([f"{file}: {_description(content)}", *members]))
    return ExitStatus.OK


@snapshot.command
def restore(
    file: Path,
    /,
    *,
    id: str,  # noqa: A002
    peers: str,
    data: Path,
    cluster: str,
    json: Json = False,
) -> int:
    """Create the data directory of one node of a new cluster from a backup.

    Repeat the command for every node of the new cluster, with the same backup, --peers and
    --cluster. Then start the nodes with the same options.

    Parameters
    ----------
    file
        The path of the backup.
    id
        The name of the node, one of those in --peers.
    peers
        All nodes of the new cluster with their addresses, as for `liferaft node`.
    data
        The node's data directory. It must be empty or missing.
    cluster
        The name of the new cluster. It must differ from that of the old one.
    """
    members = dict(parse_peers(peers))
    if id not in members:
        raise ConfigurationError(f"{id} is not in --peers: name every node of the new cluster")
    configuration = Configuration(
        voters=tuple(sorted(members)),
        addresses=tuple(sorted((node, str(parse_address(at))) for node, at in members.items())),
    )
    identity = Identity(cluster_id=cluster, node_id=id)
    content = restore_backup(SystemDisk(), str(file), str(data), identity, configuration)
    report(
        json,
        content,
        f"{data} is now the data directory of node {id} of cluster {cluster}, with the state of"
        f" cluster {content.head.cluster_id} up to entry {content.head.index}. Start the"
        f" node with the same --id, --peers, --data and --cluster {cluster}",
    )
    print(RESTORE_WARNING, file=sys.stderr)
    return ExitStatus.OK


async def _take(admin: NodeAdmin) -> TakenSnapshot:
    """Let the leader take a snapshot, and wait for as long as the leader answers other calls.

    The leader itself gives up if the process that writes the snapshot makes no progress.
    """
    began = time.monotonic()
    with deadline(math.inf):
        taking = asyncio.ensure_future(admin.take_snapshot())
    try:
        while not (await asyncio.wait([taking], timeout=PROGRESS_INTERVAL))[0]:
            node = (await admin.status()).node_id
            print(f"{node} writes the snapshot: {time.monotonic() - began:.0f} s", file=sys.stderr)
        return taking.result()
    finally:
        taking.cancel()


async def _save(admin: NodeAdmin, *, write: Callable[[bytes], object]) -> None:
    taken = await _take(admin)
    offset, shown_at = 0, time.monotonic()
    while offset < taken.size_bytes:
        if time.monotonic() > shown_at + PROGRESS_INTERVAL:
            shown_at = time.monotonic()
            print(f"copied {size_text(offset)} of {size_text(taken.size_bytes)}", file=sys.stderr)
        chunk = await admin.read_snapshot(taken.index, taken.term, offset, CHUNK_BYTES)
        if not chunk:
            raise Unreachable(
                "the node has removed the snapshot before all of it was read: repeat the command"
            )
        write(chunk)
        offset += len(chunk)
    if offset != taken.size_bytes:
        raise DamagedSnapshot(
            "the node has sent more bytes than the snapshot has: repeat the command"
        )


def _description(content: SnapshotContent) -> str:
    head = content.head
    voters = ", ".join(head.configuration.voters)
    return (
        f"intact: the state of cluster {head.cluster_id} up to entry {head.index} of term"
        f" {head.term}, {content.size_bytes} bytes, checksum {content.checksum:08x}; its voters"
        f" were {voters}"
    )
