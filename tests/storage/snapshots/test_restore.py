"""Restoring a backup into a directory that a node has used."""

import errno
from functools import partial
from random import Random
from unittest.mock import patch

import pytest

from liferaft.errors import DamagedSnapshot, DataDirectoryError, DiskFailed
from liferaft.raft.types import Configuration
from liferaft.storage.blobs.values import batches
from liferaft.storage.directory import Identity, lock_directory, open_directory
from liferaft.storage.snapshots import backup_file
from liferaft.storage.snapshots.backup_file import count_missing_values
from liferaft.storage.snapshots.restore import Restored, restore_backup
from liferaft.storage.snapshots.store import newest_valid
from liferaft.testing.sim.environment.faulty_disk import FaultyDisk
from tests.support.backups import VALUES, backup_of, start_with_values
from tests.support.disks import DiskThatMovesInTwoSteps, lose_unsynced

pytestmark = pytest.mark.looptime(noop_cycles=0)

OWNER = Identity("liferaft", "n1")


async def used_files() -> dict[str, bytes]:
    """Return the files of a stopped node, which has a log, snapshots and blobs, and its backup."""
    cluster = await start_with_values(1)
    await cluster.write(30, data=b"x" * 200)
    backup = await backup_of(cluster.nodes["n1"])
    await cluster.stop()
    disk = cluster.disks["n1"]
    assert isinstance(disk, FaultyDisk)
    return disk.image() | {"/backup": backup}


def disk_with(files: dict[str, bytes], seed: int = 0) -> FaultyDisk:
    disk = FaultyDisk(Random(seed))
    disk.make_directory("/data/snapshots")
    disk.make_directory("/data/blobs")
    disk.restore(files)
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
    names = {path.split("/")[2] for path in disk.image() if path.startswith("/data/")}
    assert {"blobs", "identity", "replaced-1", "replaced-2", "snapshots"} == names
    assert len(VALUES) == len(disk.names("/data/replaced-2/blobs")) == first.backup.values


async def test_a_restore_survives_a_power_failure() -> None:
    disk = disk_with(await used_files())
    restored = restore(disk)
    lose_unsynced(disk)
    snapshot = newest_valid(disk, "/data")

    assert snapshot is not None
    assert restored.backup.head.index == snapshot.head.index
    assert 0 == count_missing_values(disk, "/data", None)
    assert (await open_directory(disk, "/data", OWNER, disk_id="new")).origin


async def test_the_old_identity_does_not_return_without_the_other_old_files() -> None:
    """The node would vote with a part of its data."""
    files = await used_files()
    for seed in range(40):
        disk = DiskThatMovesInTwoSteps(Random(seed))
        for path, content in files.items():
            disk.put(path, content)
        disk.volume.begin_work()
        restore(disk)
        disk.crash()

        if files["/data/identity"] == disk.image().get("/data/identity"):
            assert files.items() <= disk.image().items()


async def test_a_full_disk_leaves_the_old_data_in_place() -> None:
    disk = disk_with(await used_files())
    before = disk.image()
    disk.fail("write", errno.ENOSPC)

    with pytest.raises(DiskFailed):
        restore(disk)
    assert before == disk.image()


async def test_a_damaged_value_leaves_the_old_data_in_place_and_no_staged_file() -> None:
    files = await used_files()
    disk = disk_with(files | {"/backup": files["/backup"][:-1] + b"?"})
    before = disk.image()

    # With one value in each batch, the others are staged when the damage is found.
    with (
        patch.object(backup_file, "batches", partial(batches, bytes_max=1)),
        pytest.raises(DamagedSnapshot, match="does not fit its hash"),
    ):
        restore(disk)
    assert before == disk.image()


async def test_the_staged_values_of_an_interrupted_restore_are_not_used() -> None:
    disk = disk_with(await used_files() | {"/data/blobs.new/00": b"of another backup"})
    disk.make_directory("/data/blobs.new")

    restore(disk)

    assert len(VALUES) == len(disk.names("/data/blobs"))


async def test_large_values_alone_are_not_replaced_unasked() -> None:
    files = await used_files()
    disk = disk_with({p: each for p, each in files.items() if p == "/backup" or "/blobs/" in p})

    with pytest.raises(DataDirectoryError, match="Pass --replace"):
        restore(disk, may_replace=False)


async def test_a_snapshot_that_was_copied_without_its_values_is_refused() -> None:
    files = await used_files()
    disk = disk_with(files | {"/backup": files[newest_snapshot(files)]})

    with pytest.raises(DamagedSnapshot, match="without its 3 large values: none is in /blobs"):
        restore(disk)


async def test_values_that_a_running_node_has_deleted_do_not_count_as_lost() -> None:
    files = await used_files()
    disk = disk_with(files)

    with backup_file.open_backup(disk, newest_snapshot(files)) as backup:
        disk.restore({})
        with pytest.raises(DataDirectoryError, match="the node has deleted"):
            backup.verify()


async def test_a_restored_snapshot_without_its_identity_starts_no_node() -> None:
    disk = disk_with(await used_files())
    restore(disk)
    disk.forget("/data/identity")

    with pytest.raises(DataDirectoryError, match="restore was probably interrupted"):
        await open_directory(disk, "/data", OWNER, disk_id="new")
    restore(disk)
    (await open_directory(disk, "/data", OWNER, disk_id="new")).close()


@pytest.mark.slow
async def test_an_interrupted_restore_loses_no_file_and_starts_no_partial_node() -> None:
    files, outcomes = await used_files(), set()
    for seed in range(150):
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
                assert opened.origin, "the node would bootstrap an empty cluster"
                assert 0 == count_missing_values(disk, "/data", None)
                assert not [name for name in disk.names("/data") if name.endswith(".log")]
        restore(disk)
        kept = {content for path, content in disk.image().items() if "/replaced-" in path}
        assert set(files.values()) - {files["/backup"]} <= kept
        assert 0 == count_missing_values(disk, "/data", None)

    assert {"as before", "refused", "new"} == outcomes
