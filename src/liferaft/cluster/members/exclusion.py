"""Keeps a node out of its cluster after a verdict that no restart can cure.

A node learns from the other members that its data directory is outdated, that it has writes
which they have lost, or that it was removed. At its next start, these members may be down or may
have forgotten it. The node would then vote, and could help to elect a leader that lacks
acknowledged entries. So it stores the verdict in its data directory before it ends, and each later
start repeats it. Only `liferaft recover` deletes it.

The verdict is the name of an empty file. Creating that file is atomic, and works on a full disk.
"""

import logging
from typing import Final, Literal, get_args

from liferaft.cluster.members.bootstrap import replacement_advice
from liferaft.cluster.members.lost_writes import ForkedDirectory, forked_error
from liferaft.errors import LiferaftError, OutdatedDirectory, Removed
from liferaft.storage.directory import EXCLUDED_PREFIX, DataDirectory
from liferaft.storage.disk import Disk, sync_directory

Exclusion = Literal["outdated", "removed", "forked"]
"""Why a node must never take part in its cluster again."""

_log: Final = logging.getLogger("liferaft.cluster")


def exclusion_path(directory: str, exclusion: Exclusion) -> str:
    """Return the path of the file that records an exclusion."""
    return f"{directory}/{EXCLUDED_PREFIX}{exclusion}"


def exclusion_for(failure: LiferaftError | None) -> Exclusion | None:
    """Return the exclusion that follows from the failure of a node, or None if it may restart."""
    match failure:
        case OutdatedDirectory():
            return "outdated"
        case Removed():
            return "removed"
        case ForkedDirectory():
            return "forked"
        case _:
            return None


async def store_exclusion(disk: Disk, directory: DataDirectory, exclusion: Exclusion) -> None:
    """Record an exclusion on stable storage. A failure is logged, because the node ends anyway."""

    def write() -> None:
        disk.open(exclusion_path(directory.path, exclusion), create=True).close()
        sync_directory(disk, directory.path)

    try:
        await disk.run(write)
    except OSError as error:
        _log.critical(
            "node %s could not record in %s that it must not start again: %s. Do not start it with"
            " this directory, and stop its supervisor",
            *(directory.identity.node_id, directory.path, error),
        )


def stored_exclusion(disk: Disk, directory: str) -> Exclusion | None:
    """Return the exclusion that a directory records, or None; blocking. Raises `OSError`."""
    exclusions: tuple[Exclusion, ...] = get_args(Exclusion)
    return next((each for each in exclusions if disk.exists(exclusion_path(directory, each))), None)


def check_not_excluded(disk: Disk, directory: DataDirectory) -> None:
    """Repeat the error of the exclusion that a directory records, if any; blocking."""
    own = directory.identity.node_id
    cluster = directory.identity.cluster_name
    match stored_exclusion(disk, directory.path):
        case "outdated":
            raise OutdatedDirectory(
                f"{directory.path} is an older copy of the data directory of node {own}, or"
                f" replaces a lost one: the members of cluster {cluster} found this at an earlier"
                f" start. The node cannot rejoin under this name: {replacement_advice(own)}"
            )
        case "removed":
            raise removed_error(directory.path, own, cluster)
        case "forked":
            raise forked_error(directory.path, own, "it found this at an earlier start")
        case None:
            pass


def delete_exclusion(disk: Disk, directory: str) -> None:
    """Let a directory that now belongs to a new cluster start again; blocking."""
    while (exclusion := stored_exclusion(disk, directory)) is not None:
        disk.remove(exclusion_path(directory, exclusion))
        sync_directory(disk, directory)


def removed_error(path: str, node_id: str, cluster_name: str) -> Removed:
    """Return the error of a member that was removed from its cluster."""
    return Removed(
        f"node {node_id} was removed from cluster {cluster_name}: its name cannot be used again,"
        f" and {path} is no longer needed"
    )
