"""The races between the deletion of a blob and its next use, and writes after a failed sync."""

import asyncio
import errno
from random import Random
from unittest.mock import Mock

import pytest

from liferaft.cluster.blobs.memory import BlobMemory
from liferaft.cluster.blobs.writer import BlobWriter
from liferaft.errors import DiskFailed
from liferaft.raft.types import Configuration
from liferaft.storage.blobs.values import Manifest, id_of, pack
from liferaft.storage.snapshots.store import SnapshotStore
from liferaft.testing.sim.environment.faulty_disk import FaultyDisk

pytestmark = pytest.mark.looptime

VALUE = b"value"
BLOB = id_of(VALUE)
MANIFEST = Manifest.of([BLOB])


class Node:
    """Has two blobs on its disk that nothing names."""

    def __init__(self) -> None:
        self.disk = FaultyDisk(Random(1), latency=lambda: 1)
        self.memory = BlobMemory()
        self.store = SnapshotStore(self.disk, "/data", "blue")
        self.store.blobs.put(pack({BLOB: VALUE, id_of(b"unused"): b"unused"}))
        self.writer = BlobWriter(self.memory, self.store, self.disk, Mock)

    async def sweep(self) -> list[bytes]:
        self.writer.must_sweep.set()
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(self.writer.keep_sweeping(), 20)
        return self.store.blobs.ids_after(b"")


async def test_the_blobs_of_an_incoming_snapshot_are_not_deleted() -> None:
    source = Node()
    snapshot = await source.store.take(7, 1, Configuration(()), [], find_blobs=lambda: MANIFEST)
    node = Node()
    await node.store.add_fetched(snapshot, 0, source.disk.content(source.store.path(snapshot)))
    await node.store.verify_fetched(snapshot)

    assert [BLOB] == await node.sweep()


async def test_the_blobs_of_the_state_outlive_the_file_of_its_snapshot() -> None:
    node = Node()
    node.memory.installed(MANIFEST)

    assert [BLOB] == await node.sweep()


@pytest.mark.parametrize("seconds", [0.5, 1.5, 2.5, 3.5])
async def test_a_blob_that_is_made_again_at_any_step_of_a_sweep_stays(seconds: float) -> None:
    node = Node()
    sweep = asyncio.create_task(node.sweep())
    await asyncio.sleep(seconds)
    node.memory.add(VALUE)
    await node.writer.write(MANIFEST)

    assert [BLOB] == await sweep


async def test_a_sweep_chooses_again_after_it_has_waited_for_a_write() -> None:
    node = Node()
    sweep = asyncio.create_task(node.sweep())
    await asyncio.sleep(0.5)
    asyncio.get_running_loop().call_later(1, node.memory.installed, MANIFEST)
    await node.writer.put(pack({BLOB: VALUE}), is_repair=False)

    assert [BLOB] == await sweep


async def test_no_blob_is_written_after_a_failed_sync() -> None:
    node = Node()
    node.disk.fail("sync", errno.EIO)
    for _ in range(2):
        with pytest.raises(DiskFailed):
            await node.writer.put(pack({BLOB: VALUE}), is_repair=False)
