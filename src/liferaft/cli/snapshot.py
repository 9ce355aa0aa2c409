"""`liferaft snapshot`: saves a backup of a running cluster, verifies, prints and restores it."""

import asyncio
import sys
from functools import partial
from pathlib import Path
from typing import Final

import msgspec
from cyclopts import App

from liferaft.cli.connection import UNSET, ConnectionOptions
from liferaft.cli.exits import ExitStatus
from liferaft.cli.output import Json, report
from liferaft.cluster.config import parse_peers
from liferaft.errors import ConfigurationError
from liferaft.ops.admin import Admin
from liferaft.ops.dump import dump_snapshot
from liferaft.raft.types import Configuration
from liferaft.storage.directory import Identity
from liferaft.storage.disk import SystemDisk
from liferaft.storage.snapshots.backup import restore_backup
from liferaft.storage.snapshots.file import SnapshotContent, verify_snapshot
from liferaft.transport.address import parse_address

RESTORE_WARNING: Final = (
    "Warning: the new cluster has forgotten the writes that it does not contain, so counters and"
    " fencing tokens repeat unless they come from the recipes or liferaft.generation(). Stop the"
    " work of all lock holders of the old cluster. Connected clients get ClusterReplaced"
    " once."
)

snapshot = App(name="snapshot", help="Save, verify, print and restore backups of a cluster.")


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
    content = asyncio.run(
        Admin(connection.client()).save_backup(file, partial(print, file=sys.stderr))
    )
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
def dump(file: Path, /) -> int:
    """Print the state in a backup, or in a snapshot of a node, as JSON.

    It needs no classes. Bytes appear as text, or after "base64:" if they are not UTF-8, and all
    keys become text. So the output is for reading and searching; it cannot be restored.

    Parameters
    ----------
    file
        The path of the backup.
    """
    print(msgspec.json.format(msgspec.json.encode(dump_snapshot(str(file)))).decode())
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
    config: str = "",  # noqa: ARG001 - `main` reads it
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
    config
        The configuration file of the new node, instead of the four options above.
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
        f" node with the same name, peers and directory, and with --cluster {cluster}",
    )
    print(RESTORE_WARNING, file=sys.stderr)
    return ExitStatus.OK


def _description(content: SnapshotContent) -> str:
    head = content.head
    voters = ", ".join(head.configuration.voters)
    return (
        f"intact: the state of cluster {head.cluster_id} up to entry {head.index} of term"
        f" {head.term}, {content.size_bytes} bytes, checksum {content.checksum:08x}; its voters"
        f" were {voters}"
    )
