"""Segments as files, and a log on the real disk."""

import errno
import os
from collections.abc import AsyncIterator
from pathlib import Path
from random import Random
from unittest import mock

import pytest

from liferaft.raft.types import HardState
from liferaft.storage.directory import Identity, open_directory, segment_numbers, segment_path
from liferaft.storage.disk import SystemDisk, SystemFile
from liferaft.storage.wal.records import SegmentHeader
from liferaft.storage.wal.recovery import TornTail
from liferaft.storage.wal.segment import create_segment, drop_segment
from liferaft.testing.sim.environment.faulty_disk import FaultyDisk
from tests.storage.logs import make_entries, open_log, read_log
from tests.support.disks import lose_unsynced

FIRST = HardState(1, "n1")


def test_segment_numbers_are_read_from_file_names() -> None:
    numbers = [1, 2, 10, 999, 123456789012345]
    names = [segment_path("/d", number).removeprefix("/d/") for number in numbers]

    assert numbers == segment_numbers([*reversed(names), "identity", "lock", "x.log", ".log"])
    assert "/d/000000000007.log" == segment_path("/d", 7)


def test_a_dropped_segment_does_not_return_after_a_power_failure() -> None:
    """Recovery relies on the order in which the log drops its segments."""
    disk = FaultyDisk(Random(1))
    disk.put(segment_path("/data", 1), b"")
    drop_segment(disk, "/data", 1)
    lose_unsynced(disk)

    assert [] == disk.names("/data")


@pytest.fixture
async def disk() -> AsyncIterator[SystemDisk]:
    system = SystemDisk()
    yield system
    await system.close()


async def test_a_log_on_the_system_disk(disk: SystemDisk, tmp_path: Path) -> None:
    path = str(tmp_path / "data")
    descriptors = len(os.listdir("/dev/fd"))  # noqa: PTH208 - names are enough
    directory = await open_directory(disk, path, Identity("blue", "n1"), disk_id="d1")
    opened = await open_log(disk, path, segment_bytes=1000)
    for index in range(1, 100, 3):
        await opened.store(make_entries(index, index + 2), FIRST)
    await opened.store(make_entries(90, 95, term=2), HardState(2))
    segments = opened.log._stored.position.segment
    await opened.log.close()
    recovered, entries = await read_log(disk, path)
    directory.close()
    descriptors_after = len(os.listdir("/dev/fd"))  # noqa: PTH208

    assert segments > 5
    assert [*make_entries(1, 89), *make_entries(90, 95, term=2)] == entries
    assert HardState(2) == recovered.hard_state
    assert descriptors == descriptors_after


async def test_a_segment_is_preallocated_and_cut_when_it_is_finished(
    disk: SystemDisk, tmp_path: Path
) -> None:
    directory = str(tmp_path)
    path = segment_path(directory, 1)
    opened = await open_log(disk, directory, segment_bytes=100_000)
    await opened.store(make_entries(1, 1), FIRST)
    size, reserved = sizes(path)
    end = opened.log._stored.position.offset
    await opened.log.close()
    # Remove the seal that close has written, and leave four bytes of an interrupted write.
    torn = disk.open(path)
    torn.truncate(end)
    torn.write(end, b"torn")
    torn.close()
    recovered, _ = await read_log(disk, directory)

    assert 100_000 == size
    if hasattr(os, "posix_fallocate"):  # macOS reserves nothing
        assert size <= reserved
    assert TornTail(path, end, 4, 1) == recovered.torn
    assert end == sizes(path)[0]


async def test_a_segment_that_does_not_fit_on_the_disk_leaves_no_open_file(
    disk: SystemDisk, tmp_path: Path
) -> None:
    """The log retries until there is space, so a leak would use up the process's descriptors."""
    header = SegmentHeader(number=1, first=1, prior_term=0, previous_end=0, previous_crc=0)
    descriptors = len(os.listdir("/dev/fd"))  # noqa: PTH208 - names are enough
    with (
        mock.patch.object(SystemFile, "allocate", side_effect=OSError(errno.ENOSPC, "No space")),
        pytest.raises(OSError, match="No space"),
    ):
        create_segment(disk, str(tmp_path), header, 1000)

    # The garbage collector may close a file of an earlier test meanwhile.
    assert len(os.listdir("/dev/fd")) <= descriptors  # noqa: PTH208


def sizes(path: str) -> tuple[int, int]:
    """Return the length of a file and the space allocated for it, in bytes."""
    status = os.stat(path)  # noqa: PTH116 - the log uses plain strings, too
    return status.st_size, status.st_blocks * 512
