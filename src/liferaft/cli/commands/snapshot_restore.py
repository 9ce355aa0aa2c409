"""`liferaft snapshot restore`: makes the data directories of nodes from a backup."""

import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Final

import msgspec

from liferaft.cli.commands.snapshot import open_checked, warn_of_lost_values
from liferaft.cli.exits import ExitStatus
from liferaft.cli.output import Json, joined, printable, progress_line, report
from liferaft.cli.restore_revocations import later_revocations, revoke_option
from liferaft.cli.up_data import Contents, UpData
from liferaft.client.node_settings import refuse_memory
from liferaft.client.settings import find_config, parse_peers, read_settings
from liferaft.cluster.config import CLUSTER_NAME_DEFAULT
from liferaft.cluster.members.names import configured_name
from liferaft.cluster.members.revocation import with_revocations
from liferaft.errors import ConfigurationError
from liferaft.raft.types import Configuration
from liferaft.rpc.transport.address import parse_address
from liferaft.storage.directory import Identity
from liferaft.storage.disk import SystemDisk
from liferaft.storage.snapshots.file import SnapshotHead
from liferaft.storage.snapshots.restore import Restored, restore_backup
from liferaft.system.owners import check_data_user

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
    with open_checked(file) as backup:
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
    warn_of_lost_values(restored.backup)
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
    with open_checked(file) as backup:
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
    warn_of_lost_values(restored[0].backup)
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
