"""Copies a snapshot and its blobs from a node into a backup, for clients and for the node itself.

Only the wait for each piece has a time limit. The node keeps the snapshot while pieces are read.
"""

from contextlib import aclosing
from functools import partial

import msgspec

from liferaft.cluster.admin.interface import NodeAdmin, TakenSnapshot
from liferaft.cluster.blobs.transfer import download_blobs
from liferaft.errors import DamagedSnapshot, Unreachable
from liferaft.raft.types import Snapshot
from liferaft.rpc.client.download import download
from liferaft.storage.blobs.values import BlobId, size_of
from liferaft.storage.checksum import checksum
from liferaft.storage.disk import Disk
from liferaft.storage.snapshots.backup_file import BackupWriter, CheckSpace, OnProgress, Progress


async def copy_backup(
    node: NodeAdmin,
    taken: Snapshot | TakenSnapshot,
    disk: Disk,
    path: str,
    *,
    bytes_per_second: float,
    on_progress: OnProgress = None,
    check_space: CheckSpace = lambda *_: None,
) -> int:
    """Fill the empty file `path`, sync it, and return the number of values that are lost.

    Raises `DamagedSnapshot`, `OSError`, and the errors of the calls.
    """
    writer = BackupWriter(disk, path, taken.size_bytes, check_space)
    await _copy_snapshot(node, taken, disk, writer, on_progress)
    manifest = await disk.run_concurrently(writer.end_snapshot)
    total_bytes = await disk.run_concurrently(lambda: sum(map(size_of, manifest)))
    progress = Progress("copying large values", total_bytes, on_progress)

    async def read(ids: list[BlobId]) -> list[bytes | None]:
        answer = await node.read_blobs(taken.index, ids)
        if answer.checksum != checksum_of(ids, answer.values):
            raise DamagedSnapshot("a large value was damaged on its way: repeat the backup")
        return answer.values

    lost = 0
    locate = partial(node.blob_positions, taken.index)
    async with aclosing(download_blobs(locate, read, manifest, bytes_per_second)) as pieces:
        async for piece in pieces:
            await disk.run_concurrently(partial(writer.add_values, piece))
            lost += sum(packed is None for packed in piece.values())
            progress.add(sum(map(size_of, piece)))
    await disk.run_concurrently(writer.flush)
    return lost


def checksum_of(ids: list[BlobId], values: list[bytes | None]) -> int:
    """Return the checksum of `PackedValues`, which covers the request too."""
    return checksum(msgspec.msgpack.encode((ids, values)))


async def _copy_snapshot(
    node: NodeAdmin,
    taken: Snapshot | TakenSnapshot,
    disk: Disk,
    writer: BackupWriter,
    on_progress: OnProgress,
) -> None:
    progress = Progress("copying the snapshot", taken.size_bytes, on_progress)
    copied_bytes = 0
    read = partial(node.read_snapshot, taken.index, taken.term)
    async with aclosing(download(read, 0, taken.size_bytes)) as pieces:
        async for piece in pieces:
            await disk.run_concurrently(partial(writer.add, piece))
            copied_bytes += len(piece)
            progress.add(len(piece))
    if copied_bytes < taken.size_bytes:
        raise Unreachable(
            "the node has removed the snapshot before all of it was read: repeat the backup"
        )
