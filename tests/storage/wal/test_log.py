"""The write-ahead log: appends, reports and reads, also on a disk that is full or fails."""

import asyncio
import errno
import re
from collections.abc import Callable
from random import Random

import pytest

from liferaft.errors import DamagedLog, DiskFailed, DiskFull, InvariantViolated
from liferaft.raft.types import Entry, EntryId, HardState, TermRun
from liferaft.storage.directory import segment_path
from liferaft.storage.disk import File
from liferaft.storage.wal.log import RETRY_INTERVAL, SEAL_AFTER, WriteAheadLog
from liferaft.storage.wal.recovery import Recovered
from liferaft.storage.wal.stored_log import BATCH_BYTES_MAX, SMALL_BYTES_MAX
from liferaft.testing.sim.environment.faulty_disk import FAST_LATENCY, FaultyDisk, Operation
from tests.storage.logs import DIRECTORY, OpenLog, make_entries, open_log, read_log

pytestmark = pytest.mark.looptime(noop_cycles=0)

FIRST = HardState(1, "n1")


def blocked_reason(opened: OpenLog) -> str | None:
    """Return the text of the `DiskFull` error that blocks the log's writes, if there is one."""
    return None if opened.log._blocked is None else str(opened.log._blocked)


@pytest.fixture
def disk() -> FaultyDisk:
    return FaultyDisk(Random(1))


async def test_a_new_directory_has_an_empty_log(disk: FaultyDisk) -> None:
    opened = await open_log(disk)
    await opened.log.close()

    assert Recovered(HardState(), 1, 0, (), (), None) == opened.recovered


async def test_stored_entries_survive_a_power_failure(disk: FaultyDisk) -> None:
    opened = await open_log(disk)
    await opened.store([*make_entries(1, 3), *make_entries(4, 5, term=2)], HardState(2, "n3"))
    await opened.log.close()
    disk.crash()
    recovered, entries = await read_log(disk)

    assert HardState(2, "n3") == recovered.hard_state
    assert (1, 5) == (recovered.first, recovered.last)
    assert (TermRun(1, 1), TermRun(2, 4)) == recovered.runs
    assert [*make_entries(1, 3), *make_entries(4, 5, term=2)] == list(recovered.tail) == entries


async def test_appends_queued_during_a_write_share_the_next_sync(
    disk: FaultyDisk,
) -> None:
    """Group commit without a timer."""
    opened = await open_log(disk)
    await opened.store([], FIRST)
    syncs = disk.syncs
    opened.append(make_entries(1, 1))
    await asyncio.sleep(0)
    for index in range(2, 100):
        opened.append(make_entries(index, index))
    await opened.wait_stored()
    batches = disk.syncs - syncs
    await opened.log.close()

    assert 2 == batches
    assert [1, 2, 100] == opened.stored


async def test_appends_are_reported_only_after_their_sync(disk: FaultyDisk) -> None:
    opened = await open_log(disk)
    await opened.store([], FIRST)
    disk.stick()
    opened.append(make_entries(1, 1))
    await asyncio.sleep(60)
    while_stuck = list(opened.stored)
    disk.unstick()
    await opened.wait_stored()
    await opened.log.close()

    assert [1] == while_stuck
    assert [1, 2] == opened.stored


async def test_a_full_batch_is_written_without_later_appends(disk: FaultyDisk) -> None:
    opened = await open_log(disk)
    await opened.store([], FIRST)
    for index in range(1, 5):
        opened.append(make_entries(index, index, data_bytes=BATCH_BYTES_MAX // 2))
    await opened.wait_stored()
    await opened.log.close()

    assert [1, 3, 5] == opened.stored


async def test_an_append_replaces_the_log_from_its_first_index(disk: FaultyDisk) -> None:
    """Figure 2, AppendEntries, step 3. The replaced entries may be queued, written, or both."""
    opened = await open_log(disk)
    await opened.store(make_entries(1, 10), FIRST)
    opened.append(make_entries(8, 12, term=2), HardState(2))
    opened.append(make_entries(11, 11, term=3), HardState(3))
    opened.append(make_entries(5, 6, term=4), HardState(4))
    await opened.wait_stored()
    before = await opened.read_all()
    await opened.log.close()
    recovered, after = await read_log(disk)

    assert [*make_entries(1, 4), *make_entries(5, 6, term=4)] == before == after
    assert (TermRun(1, 1), TermRun(4, 5)) == recovered.runs


async def test_a_log_can_have_many_segments(disk: FaultyDisk) -> None:
    opened = await open_log(disk, segment_bytes=500)
    for index in range(1, 60, 3):
        await opened.store(make_entries(index, index + 2), FIRST)
    before = await opened.read_all()
    segments = opened.log._stored.position.segment
    await opened.log.close()
    recovered, after = await read_log(disk)

    assert segments > 5
    assert make_entries(1, 60) == before == after
    assert FIRST == recovered.hard_state


async def test_each_segment_contains_the_hard_state(disk: FaultyDisk) -> None:
    """So that the segments before it can be dropped when a snapshot covers them."""
    opened = await open_log(disk, segment_bytes=300)
    await opened.store([], FIRST)
    for index in range(1, 21):
        await opened.store(make_entries(index, index))
    last = opened.log._stored.position.segment
    await opened.log.close()
    for number in range(1, last):
        disk.remove(segment_path(DIRECTORY, number))
    _, recovered = await WriteAheadLog.open(disk, DIRECTORY, base=EntryId(1, 20))

    assert last > 3
    assert FIRST == recovered.hard_state
    assert (20, TermRun(1, recovered.first)) == (recovered.last, *recovered.runs)


async def test_an_entry_can_be_larger_than_a_segment(disk: FaultyDisk) -> None:
    opened = await open_log(disk, segment_bytes=300)
    await opened.store(make_entries(1, 1), FIRST)
    await opened.store(make_entries(2, 2, data_bytes=5000))
    await opened.store(make_entries(3, 3))
    await opened.log.close()
    _, entries = await read_log(disk)

    assert [1, 2, 3] == [entry.index for entry in entries]
    assert make_entries(2, 2, data_bytes=5000) == entries[1:2]


async def test_read_limits_the_size_but_returns_at_least_one_entry(disk: FaultyDisk) -> None:
    """Trap 18: an entry larger than the limit must still be read."""
    opened = await open_log(disk, segment_bytes=300)
    for index in range(1, 21):
        await opened.store(make_entries(index, index), FIRST)
    one = await opened.log.read(7, 20, 1)
    some = await opened.log.read(7, 20, 100)
    up_to_last = await opened.log.read(7, 9, 10_000)
    beyond = await opened.log.read(21, 22, 10_000)
    await opened.log.close()

    assert make_entries(7, 7) == list(one)
    assert make_entries(7, 6 + len(some)) == list(some)
    assert 1 < len(some) <= 5
    assert make_entries(7, 9) == list(up_to_last)
    assert () == beyond


async def test_read_waits_for_entries_that_are_not_written_yet(disk: FaultyDisk) -> None:
    opened = await open_log(disk)
    opened.append(make_entries(1, 2), FIRST)
    entries = await opened.log.read(2, 2, 100)
    await opened.log.close()

    assert make_entries(2, 2) == list(entries)


async def test_read_checks_the_checksum(disk: FaultyDisk) -> None:
    opened = await open_log(disk)
    await opened.store(make_entries(1, 2), FIRST)
    path = segment_path(DIRECTORY, 1)
    disk.flip(path, disk.content(path).index(b"1/2"))
    with pytest.raises(DamagedLog, match="index 0"):
        await opened.log.read(1, 2, 100)
    await opened.log.close()


async def test_read_raises_disk_failed_on_an_io_error(disk: FaultyDisk) -> None:
    opened = await open_log(disk)
    await opened.store(make_entries(1, 2), FIRST)
    disk.fail("read", errno.EIO)
    with pytest.raises(DiskFailed, match="entry 1"):
        await opened.log.read(1, 2, 100)
    await opened.log.close()


async def test_a_failed_sync_ends_the_log_and_is_not_repeated(disk: FaultyDisk) -> None:
    """Trap 35: after a failed fsync the data may be lost although a later one succeeds."""
    opened = await open_log(disk)
    await opened.store(make_entries(1, 1), FIRST)
    disk.fail("sync", errno.EIO)
    opened.append(make_entries(2, 2))
    await opened.wait_failed()
    writes, syncs = disk.writes, disk.syncs
    opened.append(make_entries(3, 3))
    await asyncio.sleep(60)
    queued = len(opened.log._queue)
    with pytest.raises(DiskFailed, match="never written"):
        await opened.log.read(2, 2, 100)
    await opened.log.close()

    assert [1] == opened.stored
    assert [DiskFailed] == [type(error) for error in opened.failures]
    assert (writes, syncs, 0) == (disk.writes, disk.syncs, queued)


async def test_a_sync_that_fails_with_a_full_disk_ends_the_log(disk: FaultyDisk) -> None:
    """After any failed sync it is unknown which pages were written."""
    opened = await open_log(disk)
    await opened.store([], FIRST)
    disk.fail("sync", errno.ENOSPC)
    opened.append(make_entries(1, 1))
    await opened.wait_failed()
    await opened.log.close()

    assert [DiskFailed] == [type(error) for error in opened.failures]


async def test_an_unexpected_exception_of_the_writer_is_reported(
    disk: FaultyDisk, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The node must learn that its log has ended."""

    def misbehave(path: str) -> None:
        raise ZeroDivisionError

    opened = await open_log(disk)
    monkeypatch.setattr(disk, "sync_directory", misbehave)
    await opened.wait_failed()
    with pytest.raises(ZeroDivisionError):
        await opened.log.close()

    assert [DiskFailed] == [type(error) for error in opened.failures]


async def test_a_failed_write_ends_the_log(disk: FaultyDisk) -> None:
    opened = await open_log(disk)
    await opened.store([], FIRST)
    disk.fail("write", errno.EIO)
    opened.append(make_entries(1, 1))
    await opened.wait_failed()
    await opened.log.close()

    assert [1] == opened.stored


async def test_writes_wait_while_the_disk_is_full(disk: FaultyDisk) -> None:
    opened = await open_log(disk, segment_bytes=500)
    await opened.store(make_entries(1, 3), FIRST)
    disk.capacity_bytes = 600
    for index in range(4, 40):
        opened.append(make_entries(index, index))
    await asyncio.sleep(60)
    blocked_by = blocked_reason(opened)
    stored_while_full = list(opened.stored)
    disk.capacity_bytes = None
    await opened.wait_stored()
    entries = await opened.read_all()
    await opened.log.close()

    assert blocked_by is not None
    assert [1] == stored_while_full
    assert [] == opened.failures
    assert blocked_reason(opened) is None
    assert make_entries(1, 39) == entries


async def test_on_blocked_is_called_once_when_the_disk_is_full_and_once_when_writes_continue(
    disk: FaultyDisk,
) -> None:
    calls: list[DiskFull | None] = []
    log, recovered = await WriteAheadLog.open(
        disk, DIRECTORY, segment_bytes=300, on_blocked=calls.append
    )
    opened = OpenLog(log, recovered)
    await opened.store([], FIRST)
    disk.capacity_bytes = 0
    opened.append(make_entries(1, 1, data_bytes=300))
    await asyncio.sleep(60)
    calls_while_full = list(calls)
    disk.capacity_bytes = None
    await opened.wait_stored()
    await log.close()

    assert [DiskFull] == [type(reason) for reason in calls_while_full]
    assert [None] == calls[1:]


async def test_appends_do_not_cause_more_attempts_on_a_full_disk(disk: FaultyDisk) -> None:
    opened = await open_log(disk, segment_bytes=300)
    await opened.store([], FIRST)
    disk.capacity_bytes = 0
    opened.append(make_entries(1, 1, data_bytes=300))
    await asyncio.sleep(1)
    writes = disk.writes
    for index in range(2, 102):
        opened.append(make_entries(index, index))
        await asyncio.sleep(RETRY_INTERVAL / 25)
    attempts = disk.writes - writes
    disk.capacity_bytes = None
    await opened.wait_stored()
    await opened.log.close()

    # Each attempt is a truncation and an allocation, and there were four intervals.
    assert 4 <= attempts <= 10


async def test_a_new_log_ends_if_there_is_no_space_for_its_first_segment(
    disk: FaultyDisk,
) -> None:
    disk.capacity_bytes = 250_000
    opened = await open_log(disk, segment_bytes=64_000_000)
    opened.append(make_entries(1, 1), FIRST)
    await opened.wait_failed()
    await opened.log.close()
    [failure] = opened.failures

    assert isinstance(failure, DiskFull)
    assert "its first file needs 64.0 MB, and 0.2 MB are free" in str(failure)
    assert "start the node with a --segment-bytes smaller than 64000000" in str(failure)
    assert [] == opened.stored


async def test_blocked_by_tells_how_much_space_the_next_write_needs(
    disk: FaultyDisk,
) -> None:
    opened = await open_log(disk, segment_bytes=300)
    await opened.store([], FIRST)
    disk.capacity_bytes = 1000
    opened.append(make_entries(1, 1, data_bytes=5000))
    await asyncio.sleep(60)
    blocked = blocked_reason(opened) or ""
    disk.capacity_bytes = None
    await opened.wait_stored()
    await opened.log.close()

    assert re.search(r"the next write needs 50\d\d bytes, and \d+ bytes are free", blocked)


async def test_a_log_restarts_on_a_volume_with_space_for_one_segment(
    disk: FaultyDisk,
) -> None:
    disk.capacity_bytes = 1500
    for _ in range(3):
        opened = await open_log(disk, segment_bytes=1000)
        await asyncio.sleep(1)
        blocked_by = blocked_reason(opened)
        await opened.log.close()

        assert blocked_by is None


async def test_an_existing_log_can_start_on_a_full_disk(disk: FaultyDisk) -> None:
    first = await open_log(disk)
    await first.store([], FIRST)
    await first.log.close()
    disk.capacity_bytes = 0
    opened = await open_log(disk)
    opened.append(make_entries(1, 1))
    await asyncio.sleep(60)
    blocked_by = blocked_reason(opened)
    disk.capacity_bytes = None
    await opened.wait_stored()
    await opened.log.close()

    assert blocked_by is not None


async def test_close_drops_queued_appends_if_the_disk_is_full(disk: FaultyDisk) -> None:
    opened = await open_log(disk, segment_bytes=300)
    await opened.store(make_entries(1, 1), FIRST)
    disk.capacity_bytes = 0
    opened.append(make_entries(2, 2, data_bytes=400))
    await asyncio.sleep(60)
    await opened.log.close()
    disk.capacity_bytes = None
    _, entries = await read_log(disk)

    assert [1] == opened.stored
    assert make_entries(1, 1) == entries


async def test_an_idle_log_seals_its_last_record_once(disk: FaultyDisk) -> None:
    """Trap 37: the seal distinguishes a damaged last entry from an interrupted write."""
    opened = await open_log(disk)
    await opened.store(make_entries(1, 1), FIRST)
    writes = disk.writes
    await asyncio.sleep(SEAL_AFTER * 10)
    seals = disk.writes - writes
    await opened.log.close()

    assert 1 == seals
    assert writes + 1 == disk.writes


async def test_close_writes_queued_appends(disk: FaultyDisk) -> None:
    opened = await open_log(disk)
    opened.append(make_entries(1, 5), FIRST)
    await opened.log.close()
    await opened.log.close()
    opened.append(make_entries(6, 6))
    disk.crash()
    _, entries = await read_log(disk)

    assert [1] == opened.stored
    assert make_entries(1, 5) == entries


def _gap(opened: OpenLog) -> None:
    opened.append(make_entries(3, 3))


def _gap_inside(opened: OpenLog) -> None:
    opened.append([*make_entries(2, 2), *make_entries(4, 4)])


def _lower_term(opened: OpenLog) -> None:
    opened.append([Entry(1, 2, 0, b"")], HardState(2))
    opened.append([Entry(2, 3, 0, b"")])
    opened.append([Entry(1, 4, 0, b"")])


def _lower_term_inside(opened: OpenLog) -> None:
    opened.append([Entry(2, 2, 0, b""), Entry(1, 3, 0, b"")], HardState(2))


def _entry_of_a_later_term(opened: OpenLog) -> None:
    opened.append(make_entries(2, 2, term=2))


def _lower_hard_state(opened: OpenLog) -> None:
    opened.append([], HardState(0))


def _vote_changed(opened: OpenLog) -> None:
    opened.append([], HardState(1, "n2"))


def _vote_removed(opened: OpenLog) -> None:
    opened.append([], HardState(1, None))


def _mark_repeated(opened: OpenLog) -> None:
    opened.log.append(1, None, [])


@pytest.mark.parametrize(
    "mistake",
    [
        _gap,
        _gap_inside,
        _lower_term,
        _lower_term_inside,
        _entry_of_a_later_term,
        _lower_hard_state,
        _vote_changed,
        _vote_removed,
        _mark_repeated,
    ],
)
async def test_invalid_appends_are_refused(
    disk: FaultyDisk, mistake: Callable[[OpenLog], None]
) -> None:
    """Traps 1 and 39, and the invariants of the log itself."""
    opened = await open_log(disk)
    await opened.store(make_entries(1, 1), FIRST)
    with pytest.raises(InvariantViolated):
        mistake(opened)
    await opened.log.close()


async def test_reads_and_writes_wait_while_there_is_no_file_descriptor(
    disk: FaultyDisk, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Connections can use all descriptors for a while."""
    opened = await open_log(disk, segment_bytes=300)
    await opened.store(make_entries(1, 1, data_bytes=300), FIRST)

    def refuse(path: str, *, create: bool = False) -> File:
        raise OSError(errno.EMFILE, "Too many open files", path)

    with monkeypatch.context() as patch:
        patch.setattr(disk, "open", refuse)
        opened.append(make_entries(2, 2, data_bytes=300))
        reading = asyncio.create_task(opened.log.read(1, 1, 100))
        await asyncio.sleep(60)
        blocked_by, is_read = blocked_reason(opened), reading.done()
    await opened.wait_stored()
    read = await reading
    await opened.log.close()

    assert "too many open files" in str(blocked_by)
    assert not is_read
    assert [] == opened.failures
    assert make_entries(1, 1, data_bytes=300) == list(read)


# Writes on the event loop.


async def open_on_fast_disk(disk: FaultyDisk) -> OpenLog:
    """Return a log with an idle writer and a deferred append of entry 1, whose mark is 2."""
    disk.latency = lambda: FAST_LATENCY / 2
    opened = await open_log(disk)
    await opened.store([], FIRST)
    opened.log.append(2, None, make_entries(1, 1), is_deferred=True)
    return opened


async def test_on_a_fast_disk_the_entries_are_durable_when_flush_returns(disk: FaultyDisk) -> None:
    opened = await open_on_fast_disk(disk)
    mark = opened.log.flush()
    disk.crash()
    await opened.log.close()

    assert (2, list(make_entries(1, 1))) == (mark, (await read_log(disk))[1])


async def test_on_a_slow_disk_flush_leaves_the_write_to_the_thread(disk: FaultyDisk) -> None:
    opened = await open_on_fast_disk(disk)
    disk.latency = lambda: 1.0
    mark = opened.log.flush()
    await asyncio.sleep(2.0)

    assert (0, [1, 2]) == (mark, opened.stored)
    await opened.log.close()


async def test_a_large_batch_is_not_written_on_the_event_loop(disk: FaultyDisk) -> None:
    opened = await open_on_fast_disk(disk)
    opened.log.append(3, None, make_entries(2, 2, data_bytes=SMALL_BYTES_MAX), is_deferred=True)

    assert 0 == opened.log.flush()
    await opened.log.close()


@pytest.mark.parametrize("operation", ["write", "sync"])
async def test_a_failed_write_on_the_event_loop_is_never_repeated(
    disk: FaultyDisk, operation: Operation
) -> None:
    opened = await open_on_fast_disk(disk)
    disk.fail(operation, errno.EIO, count=1)
    marks = [opened.log.flush(), opened.log.flush()]
    await opened.log.close()

    assert ([0, 0], [1]) == (marks, opened.stored)
    assert [DiskFailed] == [type(failure) for failure in opened.failures]


async def test_the_writer_repeats_a_write_on_the_event_loop_that_found_no_space(
    disk: FaultyDisk,
) -> None:
    opened = await open_on_fast_disk(disk)
    disk.fail("write", errno.ENOSPC, count=1)
    mark = opened.log.flush()
    await opened.log.close()

    assert (0, [1, 2]) == (mark, opened.stored)


async def test_a_write_on_the_event_loop_is_sealed_and_wakes_its_readers(disk: FaultyDisk) -> None:
    opened = await open_on_fast_disk(disk)
    reading = asyncio.ensure_future(opened.log.read(1, 1, 100))
    await asyncio.sleep(0)
    opened.log.flush()
    syncs = disk.syncs

    assert tuple(make_entries(1, 1)) == await asyncio.wait_for(reading, SEAL_AFTER / 2)
    await asyncio.sleep(10 * SEAL_AFTER)
    assert syncs + 1 == disk.syncs
    await opened.log.close()


async def test_flush_does_not_block_if_the_caller_forbids_it(disk: FaultyDisk) -> None:
    opened = await open_on_fast_disk(disk)

    assert 0 == opened.log.flush(may_block=False)
    await opened.log.close()


async def test_a_batch_that_needs_a_new_segment_is_left_to_the_thread(disk: FaultyDisk) -> None:
    opened = await open_on_fast_disk(disk)
    opened.log.append(3, None, make_entries(2, 2, data_bytes=4096), is_deferred=True)

    assert 0 == opened.log.flush()
    await opened.log.close()


async def test_the_first_write_after_a_seal_is_sealed_too(disk: FaultyDisk) -> None:
    opened = await open_on_fast_disk(disk)
    opened.log.flush()
    await asyncio.sleep(10 * SEAL_AFTER)
    syncs = disk.syncs
    opened.log.append(3, None, make_entries(2, 2), is_deferred=True)
    opened.log.flush()
    await asyncio.sleep(10 * SEAL_AFTER)

    assert syncs + 2 == disk.syncs
    await opened.log.close()


async def test_flush_does_not_overtake_a_write_that_waits_for_space(disk: FaultyDisk) -> None:
    opened = await open_on_fast_disk(disk)
    disk.fail("write", errno.ENOSPC, count=2)
    opened.log.flush()
    await asyncio.sleep(RETRY_INTERVAL / 2)
    opened.log.append(3, None, make_entries(2, 2), is_deferred=True)
    mark = opened.log.flush()
    await opened.log.close()

    assert (0, make_entries(1, 2)) == (mark, (await read_log(disk))[1])
