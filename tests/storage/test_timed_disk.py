"""The real disk that measures the syncs of the log."""

from contextlib import closing
from pathlib import Path

from liferaft.storage.directory import segment_path
from liferaft.storage.timed_disk import TimedDisk
from tests.support.disks import system_syncs


def test_a_measured_sync_reaches_the_system(tmp_path: Path) -> None:
    durations: list[float] = []
    disk = TimedDisk(durations.append)
    path = segment_path(str(tmp_path), 1)
    with closing(disk.open(path, create=True)) as file, system_syncs() as synced:
        file.sync()

    assert [Path(path).stat().st_ino] == synced
    assert 1 == len(durations)
