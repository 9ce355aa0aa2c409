"""Writing a snapshot file."""

from collections.abc import Iterator
from random import Random

import pytest

from liferaft.raft.types import Configuration
from liferaft.storage.snapshots import file
from liferaft.storage.snapshots.file import SnapshotHead, write_snapshot
from liferaft.testing.sim.environment.faulty_disk import FaultyDisk
from tests.support.disks import lose_unsynced


def test_a_large_snapshot_reaches_the_disk_while_it_is_written(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Otherwise a sync of the log may have to wait for the whole snapshot."""
    monkeypatch.setattr(file, "SYNC_BYTES", 100_000)
    disk = FaultyDisk(Random(1))
    disk.put("/snapshot", b"")
    head = SnapshotHead("blue", 7, 1, Configuration(("n1",)))

    def state() -> Iterator[bytes]:
        yield Random(1).randbytes(2_000_000)
        lose_unsynced(disk)

    with pytest.raises(OSError, match="Bad file descriptor"):
        write_snapshot(disk, "/snapshot", head, state())

    assert len(disk.content("/snapshot")) > 1_000_000
