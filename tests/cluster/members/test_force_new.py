"""The result of `liferaft recover` survives a power failure."""

from functools import partial
from unittest.mock import patch

import pytest

from liferaft.cluster.members.exclusion import exclusion_path
from liferaft.cluster.members.force_new import recover_alone
from liferaft.storage.snapshots.store import change_cluster
from liferaft.storage.wal.log import WriteAheadLog
from liferaft.testing.sim.environment.faulty_disk import FaultyDisk
from tests.cluster.harness import NodeCluster
from tests.cluster.test_disk_watch import disk_of
from tests.support.backups import VALUES, start_with_values
from tests.support.disks import lose_unsynced

pytestmark = pytest.mark.looptime(noop_cycles=0)


@pytest.fixture(autouse=True)
def small_segments(monkeypatch: pytest.MonkeyPatch) -> None:
    """A recovery creates a segment. With the default size, each test would take over a second."""
    monkeypatch.setattr(WriteAheadLog, "open", partial(WriteAheadLog.open, segment_bytes=4096))


async def surviving_disk() -> FaultyDisk:
    """Return the disk of a stopped node whose snapshot has `VALUES`."""
    cluster = await start_with_values(1)
    await cluster.stop()
    return disk_of(cluster, "n1")


async def state_at_start(disk: FaultyDisk) -> list[bytes]:
    """Start the recovered node, and return the state that it has read from its snapshot."""
    cluster = NodeCluster(1, disks=lambda _: disk, cluster_name="recovered")
    await cluster.start()
    await cluster.stop()
    assert 1 == cluster.machines["n1"].prepared, "the node has not used a snapshot"
    return cluster.machines["n1"].lines


async def test_a_recovery_survives_a_power_failure() -> None:
    disk = await surviving_disk()
    await recover_alone(disk, "/data", "recovered")
    lose_unsynced(disk)

    assert VALUES == await state_at_start(disk)


async def test_an_exclusion_does_not_return_after_a_recovery() -> None:
    disk = await surviving_disk()
    disk.put(exclusion_path("/data", "outdated"), b"")
    await recover_alone(disk, "/data", "recovered")
    lose_unsynced(disk)

    assert VALUES == await state_at_start(disk)


async def test_a_damaged_snapshot_does_not_return_after_a_recovery() -> None:
    """The node would refuse to start, because its log lacks the entries of that snapshot."""
    disk = await surviving_disk()
    disk.put("/data/snapshots/1000-9.snapshot.damaged", b"")
    await recover_alone(disk, "/data", "recovered")
    lose_unsynced(disk)

    assert VALUES == await state_at_start(disk)


async def test_a_repeated_recovery_survives_a_power_failure() -> None:
    """The first attempt is killed after it has renamed the snapshot, and before the sync."""
    disk = await surviving_disk()
    with patch.object(disk, "sync_directory"):
        change_cluster(disk, "/data", "recovered")
    disk.kill()
    await recover_alone(disk, "/data", "recovered")
    lose_unsynced(disk)

    assert VALUES == await state_at_start(disk)
