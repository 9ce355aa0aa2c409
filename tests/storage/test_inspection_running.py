"""Inspection of a data directory while its node creates and removes files."""

import errno
from collections.abc import Callable
from random import Random

import pytest

from liferaft.errors import DiskFailed
from liferaft.raft.types import HardState
from liferaft.storage.directory import segment_numbers
from liferaft.storage.disk import File
from liferaft.storage.inspection import ATTEMPTS_MAX, Inspection, inspect, inspect_running
from liferaft.storage.snapshots.store import open_snapshots
from liferaft.testing.sim.environment.faulty_disk import FaultyDisk
from tests.storage.logs import DIRECTORY, make_entries, open_log
from tests.storage.test_inspection import NODE, THREE, make_directory

pytestmark = pytest.mark.looptime


class ChangingDisk(FaultyDisk):
    """A disk that calls `on_open` whenever a file is opened."""

    def __init__(self) -> None:
        super().__init__(Random(1))
        self.on_open: Callable[[int], None] = lambda _: None
        self.opened = 0

    def open(self, path: str, *, create: bool = False) -> File:
        self.opened += 1
        self.on_open(self.opened)
        return super().open(path, create=create)

    def change_at(self, moment: int, other: FaultyDisk) -> None:
        """Take the content of another disk when the nth file is opened."""
        self.on_open = lambda at: self.become(other) if at == moment else None

    def become(self, other: FaultyDisk) -> None:
        """Take the content of another disk."""
        for path in {*self.paths()} - {*other.paths()}:
            self.remove(path)
        for path in other.paths():
            self.make_directory(path.rpartition("/")[0])
            file = super().open(path, create=True)
            file.truncate(0)
            file.write(0, other.content(path))


async def directory_after(
    entries: int, *, snapshots: tuple[int, ...] = (), is_compacted: bool = True
) -> FaultyDisk:
    """Return a disk with the directory of a node that has taken snapshots at these entries."""
    disk = FaultyDisk(Random(1))
    await make_directory(disk)
    store = await open_snapshots(disk, DIRECTORY, NODE.cluster_name)
    opened = await open_log(disk, segment_bytes=300)
    for index in range(1, entries + 1):
        await opened.store(make_entries(index, index), HardState(1, "n1"))
    for index in snapshots:
        await store.take(index, 1, THREE, iter([b"milk"]))
    if is_compacted:
        opened.log.compact(store.covered)
    await opened.log.close()
    return disk


def printed(inspection: Inspection) -> tuple[object, ...]:
    """Return the parts of an inspection that `liferaft wal` prints."""
    log = inspection.hard_state, inspection.first, inspection.last, inspection.runs
    return inspection.owner, inspection.snapshot, log, inspection.segments, inspection.error


def inspect_now(disk: FaultyDisk) -> Inspection:
    """Inspect without pauses."""
    return inspect_running(disk, DIRECTORY, pause=lambda _: None)


def files_opened_by_inspect(disk: FaultyDisk) -> int:
    copy = ChangingDisk()
    copy.become(disk)
    inspect(copy, DIRECTORY)
    return copy.opened


async def assert_every_change_is_found(before: FaultyDisk, after: FaultyDisk) -> None:
    seen = printed(inspect(after, DIRECTORY))
    moments = files_opened_by_inspect(before)
    for moment in range(1, moments + 1):
        disk = ChangingDisk()
        disk.become(before)
        disk.change_at(moment, after)

        assert printed(inspect_now(disk)) == seen
        assert disk.opened > files_opened_by_inspect(after)
    assert moments > 10


def segments(disk: FaultyDisk) -> list[int]:
    return segment_numbers(disk.names(DIRECTORY))


@pytest.mark.slow
async def test_a_segment_created_during_the_inspection_is_found() -> None:
    before, after = await directory_after(20), await directory_after(30)

    assert segments(before) == segments(after)[: len(segments(before))] != segments(after)
    await assert_every_change_is_found(before, after)


async def test_segments_dropped_during_the_inspection_are_no_damage() -> None:
    before, after = await directory_after(20), await directory_after(30, snapshots=(29, 30))

    assert segments(before)[0] == 1 < segments(after)[0]
    await assert_every_change_is_found(before, after)


@pytest.mark.slow
async def test_snapshots_replaced_during_the_inspection_are_no_damage() -> None:
    before = await directory_after(20, snapshots=(1, 2), is_compacted=False)
    after = await directory_after(20, snapshots=(3, 4), is_compacted=False)

    assert before.names(DIRECTORY) == after.names(DIRECTORY)
    await assert_every_change_is_found(before, after)


async def test_a_directory_that_does_not_change_is_read_once() -> None:
    quiet = await directory_after(20, snapshots=(19, 20))
    disk = ChangingDisk()
    disk.become(quiet)

    assert printed(inspect_now(disk)) == printed(inspect(quiet, DIRECTORY))
    assert disk.opened == files_opened_by_inspect(quiet)


async def test_the_directory_is_read_again_after_a_single_error() -> None:
    quiet = await directory_after(20)
    for reads in range(1, 20):
        disk = ChangingDisk()
        disk.become(quiet)
        disk.on_open = lambda at, nth=reads, d=disk: (  # type: ignore[misc] # mypy cannot infer a lambda with a default
            d.fail("read", errno.EIO) if at == nth else None
        )

        assert printed(inspect_now(disk)) == printed(inspect(quiet, DIRECTORY))


async def test_a_permanent_io_error_is_raised() -> None:
    disk = ChangingDisk()
    disk.become(await directory_after(20))
    disk.fail("read", errno.EIO, count=1_000_000)
    with pytest.raises(DiskFailed):
        inspect_now(disk)


async def test_permanent_damage_is_returned_after_all_attempts() -> None:
    disk, pauses = ChangingDisk(), list[float]()
    disk.become(await directory_after(20))
    disk.flip(f"{DIRECTORY}/000000000001.log", 100)
    expected = printed(inspect(disk, DIRECTORY))
    before = disk.opened
    found = inspect_running(disk, DIRECTORY, pause=pauses.append)

    assert found.error is not None
    assert str(expected) == str(printed(found))
    assert disk.opened == before + ATTEMPTS_MAX * before
    assert sorted(pauses) == pauses
    assert sum(pauses) < 2.0


async def test_the_number_of_attempts_is_limited_if_files_always_change() -> None:
    quiet = await directory_after(20)
    disk = ChangingDisk()
    disk.become(quiet)
    disk.on_open = lambda at: FaultyDisk.open(disk, f"{DIRECTORY}/new-{at}", create=True).close()

    assert printed(inspect_now(disk)) == printed(inspect(quiet, DIRECTORY))
    assert disk.opened == ATTEMPTS_MAX * files_opened_by_inspect(quiet)
