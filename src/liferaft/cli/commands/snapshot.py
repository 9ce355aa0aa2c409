"""`liferaft snapshot`: saves a backup of a running cluster, verifies, prints and restores it."""

import asyncio
import re
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from itertools import chain
from pathlib import Path
from typing import Annotated, Any, Final

import msgspec
from cyclopts import App, Parameter

from liferaft.actors.dump import readable
from liferaft.admin.admin import AsyncAdmin
from liferaft.cli.connection import UNSET, ConnectionOptions
from liferaft.cli.exits import ExitStatus
from liferaft.cli.output import Json, joined, printable, progress_line, report
from liferaft.cli.restore_revocations import later_revocations, revoke_option
from liferaft.cli.up_data import Contents, UpData
from liferaft.client.node_settings import refuse_memory
from liferaft.client.settings import find_config, parse_peers, read_settings
from liferaft.cluster.config import CLUSTER_NAME_DEFAULT
from liferaft.cluster.members.bootstrap import configured_name
from liferaft.cluster.members.revocation import with_revocations
from liferaft.errors import ConfigurationError, DamagedSnapshot
from liferaft.raft.types import Configuration
from liferaft.recipes.job_json import json_text
from liferaft.replicated.dump import Encoded, dump_backup, lost_keys
from liferaft.replicated.snapshot import check_sections
from liferaft.rpc.transport.address import parse_address
from liferaft.storage.directory import Identity
from liferaft.storage.disk import SystemDisk, size_text
from liferaft.storage.snapshots.backup_file import Backup, BackupSummary, open_backup
from liferaft.storage.snapshots.file import (
    SnapshotHead,
)
from liferaft.storage.snapshots.restore import Restored, restore_backup
from liferaft.system.operating_system import check_data_user, check_plain_file, limit_memory

RESTORE_WARNING: Final = (
    "Warning: the new cluster has forgotten the writes that it does not contain, so counters"
    " repeat, even those of the recipes. Your own fencing tokens repeat unless they use"
    " liferaft.generation(). Stop the work of all lock holders of the old cluster. Connected"
    " clients get ClusterReplaced once."
)

_REVOCATION_WARNING: Final = (
    "Warning: a revocation after the backup is lost if none of the replaced directories has it."
    " When the cluster runs, check the list of `liferaft revoke`, and run `liferaft revoke NAME`"
    " again for each client, old certificate and removed node that it lacks."
)

LOST_SHOWN_MAX: Final = 20

MEMORY_DEFAULT: Final = "256MiB"
MEMORY_FACTOR: Final = 100
"""For each byte of the compressed state, decoding may take this many bytes besides `Memory`."""

_UNITS: Final = {"": 1, "K": 10**3, "M": 10**6, "G": 10**9, "T": 10**12} | {
    f"{letter}I": 1 << 10 * power for power, letter in enumerate("KMGT", 1)
}

Memory = Annotated[
    str,
    Parameter(
        help="Memory that decoding the state may use, in addition to 100 times the state's"
        " compressed size."
    ),
]

snapshot = App(name="snapshot", help="Save, verify, print and restore backups of a cluster.")


@snapshot.command
def save(file: Path, /, *, connection: ConnectionOptions = UNSET, json: Json = False) -> int:
    """Save a backup of a running cluster, with all commands acknowledged until now.

    FILE is created or replaced when the backup is complete and verified. A large state may take
    minutes: --timeout limits only the time in which the leader does not answer.

    Nodes store the large values of actors separately, on disk. If such a value is missing on all
    reachable nodes, the backup is saved as FILE.incomplete, and the exit status is 6.

    Parameters
    ----------
    file
        The path of the backup. An existing file is replaced. A pipe, a device and a symbolic link
        are refused.
    """
    with progress_line() as show:
        asyncio.run(AsyncAdmin(connection.client()).save_backup(file, show))
    with _open(file) as backup:
        summary = backup.summary()
    report(json, summary, printable(f"{file}: {_description(summary)}"))
    return ExitStatus.OK


@snapshot.command
def status(file: Path, /, *, memory: Memory = MEMORY_DEFAULT, json: Json = False) -> int:
    """Verify a backup, or a snapshot in a node's data directory, and describe its content.

    Exits with status 0 if it is intact, and 6 if it is damaged or lacks large values of actors.

    Parameters
    ----------
    file
        The path of the backup.
    """
    with _open(file) as backup, progress_line() as show:
        backup.verify(show)
        with _decoding(backup, memory):
            lost = lost_keys(backup)
    summary = backup.summary()
    lines = [f"{file}: {_description(summary)}"]
    lines += [f"  {node} at {address}" for node, address in summary.head.configuration.addresses]
    if summary.lost_values:
        lines.append(f"It lacks {summary.lost_values} of its large values, which belong to:")
        lines += [f"  {printable(key)}" for key in lost[:LOST_SHOWN_MAX]]
        if len(lost) > LOST_SHOWN_MAX:
            lines.append(f"  and {len(lost) - LOST_SHOWN_MAX} more, which --json lists")
        lines.append("It can be restored. Only these actors then fail, until you delete them.")
    report(json, msgspec.structs.asdict(summary) | {"lost_keys": lost}, joined(lines))
    return ExitStatus.DAMAGED if summary.lost_values else ExitStatus.OK


@snapshot.command
def dump(file: Path, /, *, memory: Memory = MEMORY_DEFAULT) -> int:
    """Print the state in a backup, or in a snapshot of a node, as JSON.

    It needs no classes, and decodes the states, histories, calls and messages of actors. Bytes
    appear as text if they are valid UTF-8, and otherwise in Base64 with the prefix "base64:". All
    keys become text. So the output is for reading and searching; it cannot be restored.

    Parameters
    ----------
    file
        The path of the backup.
    """
    with _open(file) as backup:
        with progress_line() as show:
            backup.verify(show)
        with progress_line() as show, _decoding(backup, memory):
            on_progress = None if sys.stdout.isatty() else show
            sys.stdout.writelines(dump_backup(backup, _readable, on_progress))
    print()
    _warn_of_lost_values(backup.summary())
    return ExitStatus.OK


@snapshot.command
def restore(
    file: Path,
    /,
    *,
    config: str = "",
    replace: bool = False,
    peers: str = "",
    revoke: str = "",
    id: str = "",  # noqa: A002
    data: str = "",
    cluster: str = "",
    json: Json = False,
) -> int:
    """Restore a backup into the data directory of one node.

    If a majority of the nodes still has its data, use `liferaft member replace` for the others
    instead, which loses nothing. A restored cluster lacks all writes after the backup.

    Stop all nodes, run this command with the same backup in the folder of each one, and start them
    again. Their settings, certificates and tokens stay as they are, and so do those of the clients.

    Parameters
    ----------
    file
        The path of the backup.
    config
        The configuration file of the node; by default liferaft.toml.
    replace
        If the data directory is not empty, move its files to its subdirectory replaced-NUMBER.
    peers
        All nodes of the restored cluster with their addresses, as for `liferaft node`. By default
        the voters in the backup, or the configured peers if the cluster gets another name.
    revoke
        The names that were revoked after the backup, separated by commas. Pass the same ones for
        each node. The command refuses to replace data that lock out further names, and lists them.
    id
        The name of the node; by default the configured one.
    data
        The node's data directory; by default the configured one. With the folder of
        `liferaft up`, such as liferaft-data, the command restores all its nodes.
    cluster
        The name of the restored cluster; by default the configured one.
    """
    if data and UpData(Path(data)).nodes():
        if id or peers or cluster or config:
            raise ConfigurationError(
                f"{data} belongs to `liferaft up`, whose nodes are restored together. Nothing was"
                " changed: leave out --id, --peers, --cluster and --config"
            )
        _restore_up(file, Path(data), revoke, may_replace=replace, json=json)
        return ExitStatus.OK
    given = {"id": id, "peers": peers, "data": data, "cluster": cluster}
    settings = read_settings(find_config(config), **{k: v for k, v in given.items() if v})
    for name in ("id", "data", "peers"):
        if name not in settings:
            raise ConfigurationError(
                f"--{name} is missing: run the command in the folder of a node, or pass --config."
                " To restore into the folder of `liferaft up`, start it once, and pass --data"
            )
    identity = Identity(settings.get("cluster", CLUSTER_NAME_DEFAULT), settings["id"])
    directory = settings["data"]
    refuse_memory(directory)
    check_data_user(Path(directory))
    with _open(file) as backup:
        head = backup.content.head
    known = parse_peers(settings["peers"])
    configuration = _first_members(head, identity, known, is_given=bool(peers))
    replaced = [directory] if replace else []
    later = later_revocations(revoke, configuration, replaced, are_voters_chosen=bool(peers))
    restored = _restore_node(file, directory, identity, configuration, later, may_replace=replace)
    summary = (
        f"{directory} is now the data directory of node {identity.node_id} of cluster"
        f" {identity.cluster_name}, with the state of cluster {head.cluster_name} up to entry"
        f" {head.index}."
    )
    lines = [summary]
    if restored.replaced:
        lines.append(f"Its previous files are in {restored.replaced}.")
    lines.append(f"`liferaft up --data {directory}` does not read this directory of one node.")
    lines.append("The cluster begins when these nodes have restored this backup, and run:")
    lines += [f"  {node} at {address}" for node, address in configuration.addresses]
    if later:
        lines.append(f"Each of them needs the same option: {revoke_option(later)}")
    lines.append("To choose other nodes, restore with --replace and the same --peers on each one.")
    report(json, restored, joined(lines))
    stored = (
        dict(head.configuration.addresses) if head.cluster_name == identity.cluster_name else {}
    )
    for node, address in configuration.addresses:
        if stored.get(node, address) != address:
            print(
                f"Warning: the backup has {node} at {printable(stored[node])}, but this node will"
                f" look for it at {address}. If that is wrong, correct its peers before you start"
                " it.",
                file=sys.stderr,
            )
    _warn_of_lost_values(restored.backup)
    print(RESTORE_WARNING, file=sys.stderr)
    print(_REVOCATION_WARNING, file=sys.stderr)
    return ExitStatus.OK


def _restore_up(file: Path, data: Path, revoke: str, *, may_replace: bool, json: bool) -> None:
    """Restore a backup into all nodes in the folder of `liferaft up`."""
    folder = UpData(data)
    check_data_user(data)
    if folder.processes():
        raise ConfigurationError(f"a cluster runs in {data}. Nothing was changed: stop it first")
    # Each node would refuse too, but only after the nodes without data have been restored.
    if folder.read().addresses and not may_replace:
        raise ConfigurationError(
            f"{data} has data, and was not changed. Pass --replace to move them to subdirectories,"
            " and restore the backup in their place. To keep the present state as a backup, first"
            " start that cluster, run `liferaft snapshot save` with another file, and stop it again"
        )
    with _open(file) as backup:
        head = backup.content.head
    nodes = folder.nodes()
    identities = [Identity(CLUSTER_NAME_DEFAULT, node) for node in nodes]
    configuration = _first_members(head, identities[0], nodes, is_given=True)
    directories = [str(data / node) for node in nodes]
    later = later_revocations(revoke, configuration, directories, are_voters_chosen=True)
    restored = [
        _restore_node(file, directory, identity, configuration, later, may_replace=may_replace)
        for directory, identity in zip(directories, identities, strict=True)
    ]
    folder.write(Contents(list(nodes.values())))  # The backup may have other classes.
    origin = f"cluster {head.cluster_name} up to entry {head.index}"
    lines = [
        f"All nodes in {data} now have the state of {origin}.",
        *(f"Previous files are in {each.replaced}." for each in restored if each.replaced),
        "Start them with `liferaft up`, and the classes that the backed-up cluster hosted.",
    ]
    report(json, restored[0], joined(lines))
    _warn_of_lost_values(restored[0].backup)
    print(RESTORE_WARNING, file=sys.stderr)


def _restore_node(
    file: Path,
    directory: str,
    identity: Identity,
    members: Configuration,
    revoked: set[str],
    *,
    may_replace: bool,
) -> Restored:
    with progress_line() as show:
        return restore_backup(
            SystemDisk(),
            str(file),
            directory,
            identity,
            msgspec.structs.replace(members, revoked=tuple(sorted(revoked.union(members.revoked)))),
            may_replace=may_replace,
            options=revoke_option(revoked),
            source=SystemDisk(is_read_only=True),
            on_progress=show,
        )


@contextmanager
def _open(file: Path) -> Iterator[Backup]:
    """Open a backup, and check the sections of its state without decoding them."""
    # A backup is read more than once, and opening a pipe could wait for ever.
    check_plain_file(file, may_be_link=True)
    with open_backup(SystemDisk(is_read_only=True), str(file)) as backup:
        try:
            check_sections(backup.state())
        except DamagedSnapshot as error:
            raise DamagedSnapshot(f"the state in {file} cannot be used: {error}") from error
        yield backup


@contextmanager
def _decoding(backup: Backup, memory: str) -> Iterator[None]:
    """Limit the memory. No size in the file can: one decoded byte may take hundreds of bytes."""
    limit_bytes = parse_memory(memory) + MEMORY_FACTOR * backup.content.size_bytes
    try:
        with limit_memory(limit_bytes):
            yield
    except MemoryError:
        raise ConfigurationError(
            f"decoding the state needs more than {size_text(limit_bytes)} of memory. If you trust"
            " the backup, allow more with --memory. `liferaft snapshot restore` has no such limit"
        ) from None


def _first_members(
    head: SnapshotHead, identity: Identity, peers: Mapping[str, str], *, is_given: bool
) -> Configuration:
    """Return the first configuration of the restored cluster, which all nodes must agree on.

    The configured `peers` differ between the nodes of a cluster whose members have changed. The
    backup is the same for all of them, so it names the voters unless the operator has given them.
    """
    old, own = head.configuration, identity.node_id
    is_continued = head.cluster_name == identity.cluster_name
    addresses = dict(peers)
    if is_continued and not is_given:
        stored = dict(old.addresses)
        names = {node: node if node in peers else configured_name(node) for node in old.voters}
        addresses = {name: peers.get(name) or stored.get(node, "") for node, name in names.items()}
    if own not in peers:
        raise ConfigurationError(f"{own} is not in --peers: name every node of the new cluster")
    if own not in addresses or not all(addresses.values()):
        listed = ",".join(f"{node}={address}" for node, address in peers.items())
        raise ConfigurationError(
            f"the voters in the backup are {', '.join(old.voters)}, and the settings of {own} do"
            " not fit them. Nothing was changed. Name the present voters, and pass the same list on"
            f" each node. The settings of {own}, which may be outdated, have: --peers {listed}"
        )
    first = Configuration(
        # Sort, so that the order of the peers in each node's settings makes no difference.
        voters=tuple(sorted(addresses)),
        addresses=tuple(sorted((node, str(parse_address(at))) for node, at in addresses.items())),
        retired=old.retired if is_continued else (),
        # The state may follow the rules of this level, which an older program would not apply.
        level=old.level,
    )
    # The certificates stay valid after a restore, also under another name of the cluster.
    return with_revocations(first, old)


def _warn_of_lost_values(summary: BackupSummary) -> None:
    if summary.lost_values:
        print(
            f"Warning: the backup lacks {summary.lost_values} of its large values. `liferaft"
            " snapshot status` names their actors, which fail until you delete them.",
            file=sys.stderr,
        )


def _description(summary: BackupSummary) -> str:
    head = summary.head
    voters = ", ".join(head.configuration.voters)
    values = f", {summary.values} large values of {size_text(summary.value_bytes)} uncompressed"
    return (
        f"{'incomplete' if summary.lost_values else 'intact'}: the state of cluster"
        f" {head.cluster_name} up to entry {head.index} of term {head.term}, {summary.size_bytes}"
        f" bytes, checksum {summary.checksum:08x}{values if summary.values else ''}; its voters"
        f" were {voters}"
    )


def _readable(object_name: str, attribute: str, value: Any) -> Any:
    """Return an attribute for printing, with the values of jobs and actors marked for decoding."""
    match object_name, attribute, value:
        # A user's class may have the same names, so the first row must look like a job.
        case "JobQueue", "_jobs", [[{"data": bytes()}, *_], *_]:
            jobs = chain.from_iterable(value)
            return [job | {"data": Encoded(job["data"], json_text)} for job in jobs]
        case _:
            return readable(object_name, attribute, value)


def parse_memory(text: str) -> int:
    """Return the bytes of an option --memory."""
    match = re.fullmatch(r"([0-9]{1,12}(?:\.[0-9]{1,9})?) ?([KMGT]I?)?B?", text.strip().upper())
    size = int(float(match[1]) * _UNITS[match[2] or ""]) if match else 0
    if size < 1:
        raise ConfigurationError(f"--memory is {text}: use a size such as 500MB or 2GiB")
    return size
