"""Restoring a backup into a directory that a node has used."""

import errno
from random import Random

import pytest

from liferaft.errors import DataDirectoryError, DiskFailed
from liferaft.raft.types import Configuration
from liferaft.sim.environment.faulty_disk import FaultyDisk
from liferaft.storage.directory import Identity, lock_directory, open_directory
from liferaft.storage.snapshots.backup import Restored, restore_backup
from tests.cluster.harness import NodeCluster

pytestmark = pytest.mark.looptime(noop_cycles=0)

OWNER = Identity("liferaft", "n1")


async def used_files() -> dict[str, bytes]:
    """Return the files of a stopped node, which has a log and snapshots."""
    cluster = NodeCluster(1)
    await cluster.start()
    await cluster.write(30, data=b"x" * 200)
    await cluster.nodes["n1"].driver.take_snapshot()
    await cluster.stop()
    disk = cluster.disks["n1"]
    assert isinstance(disk, FaultyDisk)
    return disk.image()


def disk_with(files: dict[str, bytes], seed: int = 0) -> FaultyDisk:
    disk = FaultyDisk(Random(seed))
    disk.make_directory("/data/snapshots")
    disk.restore(files | {"/backup": files[newest_snapshot(files)]})
    return disk


def newest_snapshot(files: dict[str, bytes]) -> str:
    return max(path for path in files if path.endswith(".snapshot"))


def restore(disk: FaultyDisk, backup: str = "/backup", *, may_replace: bool = True) -> Restored:
    return restore_backup(
        disk, backup, "/data", OWNER, Configuration(("n1",)), may_replace=may_replace
    )


async def test_data_is_replaced_only_on_request_and_only_if_its_node_is_stopped() -> None:
    disk = disk_with(await used_files())
    before = disk.image()

    with pytest.raises(DataDirectoryError, match="Pass --replace"):
        restore(disk, may_replace=False)
    lock_directory(disk, "/data")
    with pytest.raises(DataDirectoryError, match="in use"):
        restore(disk)
    assert before == disk.image()


async def test_each_restore_keeps_the_files_that_it_replaces() -> None:
    """The first backup is one of these files."""
    files = await used_files() | {"/data/excluded-outdated": b""}
    disk = disk_with(files)

    first, second = restore(disk, newest_snapshot(files)), restore(disk)

    assert ("/data/replaced-1", "/data/replaced-2") == (first.replaced, second.replaced)
    for path, content in files.items():
        assert content == disk.content(path.replace("/data", "/data/replaced-1"))
    assert ["identity", "replaced-1", "replaced-2", "snapshots"] == disk.names("/data")


async def test_a_full_disk_leaves_the_old_data_in_place() -> None:
    disk = disk_with(await used_files())
    before = disk.image()
    disk.fail("write", errno.ENOSPC)

    with pytest.raises(DiskFailed):
        restore(disk)
    assert before == disk.image()


async def test_a_restored_snapshot_without_its_identity_starts_no_node() -> None:
    disk = disk_with(await used_files())
    restore(disk)
    disk.forget("/data/identity")

    with pytest.raises(DataDirectoryError, match="restore was probably interrupted"):
        await open_directory(disk, "/data", OWNER, disk_id="new")
    restore(disk)
    (await open_directory(disk, "/data", OWNER, disk_id="new")).close()


async def test_an_interrupted_restore_loses_no_file_and_starts_no_partial_node() -> None:
    files, outcomes = await used_files(), set()
    for seed in range(60):
        disk = disk_with(files, seed)
        disk.volume.begin_work()
        restore(disk)
        disk.crash()
        try:
            opened = await open_directory(disk, "/data", OWNER, disk_id="new")
        except DataDirectoryError:
            outcomes.add("refused")
        else:
            opened.close()
            if opened.founding is not None:
                outcomes.add("as before")
                assert files.items() <= disk.image().items()
            else:
                outcomes.add("new")
                assert opened.origin, "the node would found an empty cluster"
                assert not [name for name in disk.names("/data") if name.endswith(".log")]
        restore(disk)
        kept = {content for path, content in disk.image().items() if "/replaced-" in path}
        assert set(files.values()) <= kept

    assert {"as before", "refused", "new"} == outcomes
