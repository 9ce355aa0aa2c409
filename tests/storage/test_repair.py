"""Repair: a damaged log is cut before the damage, and no file is deleted."""

import errno
from collections.abc import Callable
from contextlib import suppress
from random import Random

import pytest
from typing_extensions import override

from liferaft.errors import DamagedLog, DiskFailed, InvariantViolated
from liferaft.raft.types import Entry, HardState
from liferaft.storage import repair as repair_module
from liferaft.storage.directory import segment_path
from liferaft.storage.inspection import RecordSummary, inspect
from liferaft.storage.repair import next_backup_directory, repair
from liferaft.storage.wal.records import SEGMENT_HEADER_BYTES
from liferaft.testing.sim.environment.faulty_disk import FaultyDisk, Operation
from tests.storage.logs import DIRECTORY, make_entries, open_log, read_log
from tests.storage.test_inspection import FIRST, make_directory, make_log
from tests.support.disks import DiskThatMovesInTwoSteps, lose_unsynced

pytestmark = pytest.mark.looptime(noop_cycles=0)

BACKUP = f"{DIRECTORY}/damaged-1"


def repair_now(disk: FaultyDisk) -> str:
    return repair(disk, inspect(disk, DIRECTORY))


def records_of(disk: FaultyDisk) -> list[RecordSummary]:
    records: list[RecordSummary] = []
    inspect(disk, DIRECTORY, on_record=records.append)
    return records


def log_after(records: list[RecordSummary]) -> list[Entry]:
    """Return the entries of a log that has only these records of `make_log`."""
    log: list[Entry] = []
    for record in records:
        for run in record.runs:
            log[run.first - 1 :] = make_entries(run.first, run.last, term=run.term)
    return log


async def test_a_repair_keeps_exactly_the_records_before_the_damage() -> None:
    disk = FaultyDisk(Random(1))
    await make_log(disk)
    records, image = records_of(disk), disk.image()
    for count, record in enumerate(records[:-1]):
        for offset in (record.offset, record.offset + record.length - 1):
            disk.restore(image)
            disk.flip(segment_path(DIRECTORY, record.segment), offset)
            damaged = disk.image()
            backup = repair_now(disk)
            disk.crash()
            kept = {path: data for path, data in damaged.items() if path not in disk.image()}
            recovered, entries = await read_log(disk)

            assert log_after(records[:count]) == entries
            assert recovered.torn is None
            for path, data in kept.items():
                assert data == disk.content(path.replace(DIRECTORY, backup))


async def test_the_damaged_segment_is_copied_before_the_cut() -> None:
    disk = FaultyDisk(Random(1))
    await make_log(disk)
    record = records_of(disk)[2]
    path = segment_path(DIRECTORY, record.segment)
    disk.flip(path, record.offset + record.length - 1)
    before = disk.content(path)
    repair_now(disk)

    assert record.offset == len(disk.content(path))
    assert before == disk.content(path.replace(DIRECTORY, BACKUP))


@pytest.mark.parametrize("number", [1, 2, 3])
@pytest.mark.parametrize("is_missing", [False, True])
async def test_segments_after_a_damaged_or_missing_one_are_moved(
    number: int, *, is_missing: bool
) -> None:
    disk = FaultyDisk(Random(1))
    await make_log(disk)
    records, image = records_of(disk), disk.image()
    if is_missing:
        disk.forget(segment_path(DIRECTORY, number))
    else:
        disk.flip(segment_path(DIRECTORY, number), 20)
    repair_now(disk)
    disk.crash()
    _, entries = await read_log(disk)

    assert log_after([record for record in records if record.segment < number]) == entries
    assert {path for path in image if path.endswith(".log") or "newest-" in path} == {
        path.replace(BACKUP, DIRECTORY)
        for path in disk.image()
        if path.startswith(BACKUP) or path < segment_path(DIRECTORY, number)
    } | ({segment_path(DIRECTORY, number)} if is_missing else set())


async def test_a_repaired_log_can_be_used_and_repaired_again() -> None:
    disk = FaultyDisk(Random(1))
    await make_log(disk)
    disk.flip(segment_path(DIRECTORY, 2), 20)
    first = repair_now(disk)
    opened = await open_log(disk)
    last = opened.recovered.last
    await opened.store(make_entries(last + 1, last + 4, term=3), HardState(3))
    await opened.log.close()
    disk.flip(segment_path(DIRECTORY, 1), SEGMENT_HEADER_BYTES)

    assert (BACKUP, f"{DIRECTORY}/damaged-2") == (first, next_backup_directory(disk, DIRECTORY))
    assert f"{DIRECTORY}/damaged-2" == repair_now(disk)
    _, entries = await read_log(disk)
    assert [] == entries


async def test_an_unfinished_segment_after_the_damage_is_moved_too() -> None:
    """The creation of the last segment was interrupted, so it has no header."""
    disk = FaultyDisk(Random(1))
    await make_directory(disk)
    opened = await open_log(disk)
    await opened.store(make_entries(1, 2), FIRST)
    await opened.log.close()
    file = disk.open(segment_path(DIRECTORY, 2), create=True)
    file.write(0, b"never finished")
    file.sync()
    disk.sync_directory(DIRECTORY)
    disk.flip(segment_path(DIRECTORY, 1), SEGMENT_HEADER_BYTES)
    repair_now(disk)

    assert b"never finished" == disk.content(segment_path(BACKUP, 2))
    assert [] == (await read_log(disk))[1]


@pytest.mark.slow
async def test_an_interrupted_repair_leaves_a_damaged_or_a_repaired_log() -> None:
    """No file is lost: each one is unchanged in its place or in the backup."""
    outcomes = set()
    for seed in range(150):
        disk = DiskThatFailsLater(Random(seed))
        await make_log(disk)
        records = records_of(disk)
        record = records[Random(seed).randrange(len(records) - 1)]
        path = segment_path(DIRECTORY, record.segment)
        disk.flip(path, record.offset)
        original = disk.image()
        outcomes.add(repair_and_crash(disk, seed))
        for each, data in original.items():
            contents = {disk.content(p) for p in disk.paths() if p.endswith(each[len(DIRECTORY) :])}
            assert data in contents

        try:
            _, entries = await read_log(disk)
        except DamagedLog:
            repair_now(disk)
            _, entries = await read_log(disk)
        assert log_after(records[: records.index(record)]) == entries

    assert {"damaged", "intact"} == outcomes


class DiskThatFailsLater(FaultyDisk):
    """A disk on which one operation fails after a number of successful ones."""

    fails_after: tuple[Operation, int] | None = None

    @override
    def take_fault(self, operation: Operation) -> None:
        if self.fails_after is not None and self.fails_after[0] == operation:
            count = self.fails_after[1] - 1
            self.fails_after = (operation, count)
            if count == 0:
                raise OSError(errno.EIO, "the power failed")
        super().take_fault(operation)


def repair_and_crash(disk: DiskThatFailsLater, seed: int) -> str:
    """Let one operation of a repair fail, then the power; return the state of the log."""
    inspection = inspect(disk, DIRECTORY)
    operation: Operation = "sync" if seed % 2 else "write"
    disk.fails_after = (operation, 1 + seed // 2 % 5)
    with suppress(DiskFailed):
        repair(disk, inspection)
    disk.fails_after = None
    disk.crash()
    return "intact" if inspect(disk, DIRECTORY).damage is None else "damaged"


async def test_a_repair_on_a_full_disk_changes_nothing() -> None:
    disk = FaultyDisk(Random(1))
    await make_log(disk)
    record = records_of(disk)[2]
    disk.flip(segment_path(DIRECTORY, record.segment), record.offset)
    before = disk.image()
    disk.fail("write", errno.ENOSPC)

    with pytest.raises(DiskFailed, match="Nothing is lost"):
        repair_now(disk)
    assert before.items() <= disk.image().items()


async def test_a_segment_followed_only_by_zeros_is_not_copied() -> None:
    """The zeros are preallocated space."""
    disk = FaultyDisk(Random(1))
    await make_log(disk)
    path = segment_path(DIRECTORY, 1)
    disk.open(path).truncate(9999)
    disk.flip(segment_path(DIRECTORY, 2), 20)
    repair_now(disk)

    assert 9999 == len(disk.content(path))
    assert segment_path(BACKUP, 1) not in disk.paths()
    assert segment_path(BACKUP, 2) in disk.paths()


async def test_moved_segments_are_only_in_the_backup_after_a_power_failure() -> None:
    disk = DiskThatMovesInTwoSteps(Random(1))
    await make_log(disk)
    disk.flip(segment_path(DIRECTORY, 2), 20)
    repair_now(disk)
    lose_unsynced(disk)

    assert disk.exists(segment_path(BACKUP, 2))
    assert not disk.exists(segment_path(DIRECTORY, 2))


def do_nothing(disk: FaultyDisk, *_: object) -> None:
    pass


def cut_too_much(disk: FaultyDisk, *_: object) -> None:
    for path in disk.paths():
        if path.endswith(".log"):
            disk.remove(path)


@pytest.mark.parametrize("cut", [do_nothing, cut_too_much])
async def test_a_repair_checks_its_result(
    cut: Callable[[FaultyDisk], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    disk = FaultyDisk(Random(1))
    await make_log(disk)
    disk.flip(segment_path(DIRECTORY, 3), 20)
    monkeypatch.setattr(repair_module, "_cut", cut)

    with pytest.raises(InvariantViolated, match="should have the entries up to"):
        repair_now(disk)
