"""Restoring a backup: the data directory of a node in a new cluster.

A backup is the file of a snapshot (see `file`). The new cluster must have a different name from the
old one, so that nodes of the two clusters never mistake each other for members.
"""

import secrets

from msgspec.structs import replace

from liferaft.errors import DataDirectoryError, DiskFailed, StorageError
from liferaft.raft.types import Configuration
from liferaft.storage.directory import (
    NEW_SUFFIX,
    Identity,
    has_identity,
    lock_directory,
    segment_numbers,
    write_identity,
)
from liferaft.storage.disk import Disk, sync_directory
from liferaft.storage.snapshots.file import (
    SnapshotContent,
    SnapshotHead,
    read_state,
    verify_snapshot,
    write_snapshot,
)
from liferaft.storage.snapshots.store import snapshot_directory, snapshot_name


def restore_backup(
    disk: Disk, backup: str, directory: str, identity: Identity, configuration: Configuration
) -> SnapshotContent:
    """Create the data directory of one node of a new cluster that starts from a backup; blocking.

    Call it for each node of the new cluster with the same backup and `configuration`. Returns the
    content of the backup. Raises `DataDirectoryError` if the directory is not empty or the new
    cluster has the name of the old one, `DamagedSnapshot`, and `DiskFailed`.
    """
    try:
        content = verify_snapshot(disk, backup)
        if content.head.cluster_id == identity.cluster_id:
            raise DataDirectoryError(
                f"{backup} is a backup of cluster {identity.cluster_id}: give the new cluster"
                " another name, so that nodes of the old cluster can never join it"
            )
        disk.make_directory(directory)
        unlock = lock_directory(disk, directory)
        try:
            _check_empty(disk, directory)
            head = replace(
                content.head, cluster_id=identity.cluster_id, configuration=configuration
            )
            origin = f"{content.head.cluster_id} {content.head.index} {content.checksum:08x}"
            _restore(disk, backup, directory, head, identity, origin=origin)
        finally:
            unlock()
    except StorageError:
        raise
    except OSError as error:
        raise DiskFailed(f"{backup} could not be restored to {directory}: {error}") from error
    return content


def _check_empty(disk: Disk, directory: str) -> None:
    place = snapshot_directory(directory)
    has_snapshots = disk.exists(place) and any(
        not name.endswith(NEW_SUFFIX) for name in disk.names(place)
    )
    if has_identity(disk, directory) or has_snapshots or segment_numbers(disk.names(directory)):
        raise DataDirectoryError(
            f"{directory} belongs to a node already: give a directory that is empty or missing"
        )


def _restore(
    disk: Disk, backup: str, directory: str, head: SnapshotHead, identity: Identity, *, origin: str
) -> None:
    """Write the snapshot, then the identity: a node cannot start while the snapshot is missing."""
    disk.make_directory(snapshot_directory(directory))
    path = f"{snapshot_directory(directory)}/{snapshot_name(head)}"
    write_snapshot(disk, path + NEW_SUFFIX, head, read_state(disk, backup))
    disk.rename(path + NEW_SUFFIX, path)
    sync_directory(disk, snapshot_directory(directory))
    write_identity(disk, directory, identity, disk_id=secrets.token_hex(16), origin=origin)
