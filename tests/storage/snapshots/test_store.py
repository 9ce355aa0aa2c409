"""The snapshots of a node: taking, keeping, sending and fetching them."""

import asyncio
import errno
from collections.abc import Iterator
from random import Random
from unittest.mock import Mock, patch

import pytest

from liferaft.errors import DamagedLog, DamagedSnapshot, DataDirectoryError, DiskFailed
from liferaft.raft.log import LogSummary, RaftLog
from liferaft.raft.types import Configuration, EntryId, Snapshot, TermRun
from liferaft.storage.snapshots.file import SYNC_BYTES
from liferaft.storage.snapshots.store import (
    KEPT_AFTER_READ,
    SnapshotStore,
    newest_valid,
    open_snapshots,
    snapshot_directory,
)
from liferaft.storage.wal.index import EMPTY
from liferaft.testing.sim.environment.faulty_disk import FaultyDisk
from tests.storage.logs import DIRECTORY
from tests.support.disks import lose_unsynced

pytestmark = pytest.mark.looptime

THREE = Configuration(("n1", "n2", "n3"))
STATE = [b"milk" * 1000, b"", b"bread" * 1000]


@pytest.fixture
def disk() -> FaultyDisk:
    return FaultyDisk(Random(1))


async def open_store(disk: FaultyDisk, directory: str = DIRECTORY) -> SnapshotStore:
    return await open_snapshots(disk, directory, "blue")


async def take(store: SnapshotStore, index: int, state: list[bytes] = STATE) -> Snapshot:
    return await store.take(index, 1, THREE, iter(state))


def files(disk: FaultyDisk, directory: str = DIRECTORY) -> list[str]:
    return disk.names(snapshot_directory(directory))


async def copy(source: SnapshotStore, target: SnapshotStore, snapshot: Snapshot, stop: int) -> None:
    """Fetch a snapshot in small pieces, from the present end of the target's file to `stop`."""
    offset = await target.fetched_bytes(snapshot)
    while offset < stop:
        piece = await source.read(snapshot.index, snapshot.term, offset, min(10, stop - offset))
        assert piece
        await target.add_fetched(snapshot, offset, piece)
        offset += len(piece)


async def test_a_directory_without_snapshots_has_none(disk: FaultyDisk) -> None:
    store = await open_store(disk)

    assert (None, EMPTY, 0) == (store.newest, store.base, store.covered)
    assert newest_valid(disk, DIRECTORY) is None


async def test_a_snapshot_survives_a_power_failure(disk: FaultyDisk) -> None:
    store = await open_store(disk)
    taken = await take(store, 7)
    disk.crash()
    again = await open_store(disk)

    assert taken == again.newest == Snapshot(7, 1, THREE, taken.size_bytes, taken.checksum)
    assert EntryId(1, 7) == again.base
    assert b"".join(STATE) == b"".join(again.state(taken))
    assert taken.size_bytes < 1000, "the state is compressed"


async def test_a_removed_snapshot_that_comes_back_is_not_offered(disk: FaultyDisk) -> None:
    """Its removal was not synced, but the deletion of its blobs may have been."""
    store = await open_store(disk)
    oldest, *_ = [await take(store, index) for index in (7, 8, 9)]
    disk.restore(disk.image())
    assert disk.exists(store.path(oldest))

    assert await (await open_store(disk)).read(7, 1, 0, 10) is None
    assert 2 == len(files(disk))


@pytest.mark.parametrize("seed", range(20))
async def test_trap_36_the_name_of_a_snapshot_survives_a_power_failure(seed: int) -> None:
    """As soon as the core knows the snapshot, it drops the entries that it covers."""
    disk = FaultyDisk(Random(seed))
    taken = await take(await open_store(disk), 7)
    disk.crash()

    assert taken == (await open_store(disk)).newest


async def test_the_snapshot_of_a_killed_process_is_durable_before_its_use(disk: FaultyDisk) -> None:
    """The process is killed after it has renamed the snapshot, and before the sync."""
    with patch.object(disk, "sync_directory"):
        taken = await take(await open_store(disk), 7)
    disk.kill()
    assert taken == (await open_store(disk)).newest
    lose_unsynced(disk)

    assert taken == (await open_store(disk)).newest


async def test_take_stores_the_state_at_the_time_of_the_call(
    disk: FaultyDisk,
) -> None:
    """Even if the disk has other work first, and the state changes in the meantime."""
    store = await open_store(disk)
    state = [b"then"]
    others = [asyncio.create_task(disk.run(lambda: None)) for _ in range(5)]
    await asyncio.sleep(0)
    taking = asyncio.create_task(store.take(7, 1, THREE, (each for each in state)))
    await asyncio.sleep(0)
    state[0] = b"now"
    taken = await taking
    await asyncio.gather(*others)

    assert b"then" == b"".join(store.state(taken))


@pytest.mark.parametrize("seed", range(30))
async def test_a_crash_during_take_keeps_the_previous_snapshot(seed: int) -> None:
    random = Random(seed)
    disk = FaultyDisk(Random(seed))
    store = await open_store(disk)
    first = await take(store, 7)
    taking = asyncio.create_task(take(store, 9, [bytes([seed]) * 5000]))
    await asyncio.sleep(random.uniform(0, 0.004))
    is_done = taking.done()
    disk.crash()
    await asyncio.gather(taking, return_exceptions=True)
    again = await open_store(disk)
    newest = again.newest

    assert newest is not None
    assert newest.index == 9 or (newest == first and not is_done)
    b"".join(again.state(newest))
    assert all(name.endswith(".snapshot") for name in files(disk))


async def test_two_snapshots_are_kept_and_the_log_after_the_older_one(disk: FaultyDisk) -> None:
    store = await open_store(disk)
    covered = []
    for index in (3, 5, 8):
        await take(store, index)
        covered.append(store.covered)

    assert [0, 3, 5] == covered
    assert len(files(disk)) == 2
    assert (await open_store(disk)).covered == 5


async def test_the_newest_of_two_snapshots_is_used_after_a_restart(disk: FaultyDisk) -> None:
    store = await open_store(disk)
    await take(store, 3)
    newer = await take(store, 5)
    disk.crash()

    assert newer == (await open_store(disk)).newest


async def test_a_damaged_snapshot_is_renamed_and_the_older_one_is_used(disk: FaultyDisk) -> None:
    store = await open_store(disk)
    older = await take(store, 3)
    newer = await take(store, 5)
    disk.open(store.path(newer)).write(newer.size_bytes // 2, b"\xff\xfe\xfd")
    seen = newest_valid(disk, DIRECTORY)
    again = await open_store(disk)

    assert seen is not None
    assert older == seen.snapshot == again.newest
    assert [name for name in files(disk) if name.endswith(".damaged")]


def log_up_to(last: int, *, term: int = 1, of_last: int | None = None) -> RaftLog:
    """Return a log of one term, whose last entry has the term `of_last` if that is given."""
    runs = [TermRun(term, 1)] if last else []
    if of_last is not None:
        runs.append(TermRun(of_last, last))
    return RaftLog(LogSummary(last=last, runs=tuple(runs)))


async def test_a_node_starts_if_the_log_has_the_entries_of_a_damaged_snapshot(
    disk: FaultyDisk,
) -> None:
    store = await open_store(disk)
    store.check_nothing_lost(log_up_to(0).has)
    await take(store, 3)
    newer = await take(store, 5)
    disk.open(store.path(newer)).write(newer.size_bytes // 2, b"\xff\xfe\xfd")
    again = await open_store(disk)

    again.check_nothing_lost(log_up_to(5).has)
    again.check_nothing_lost(log_up_to(6, of_last=2).has)


@pytest.mark.parametrize(
    "log", [log_up_to(4), log_up_to(5, of_last=2), log_up_to(0), log_up_to(9, term=2)]
)
async def test_a_node_does_not_start_if_the_log_lacks_entries_of_a_damaged_snapshot(
    disk: FaultyDisk, log: RaftLog
) -> None:
    """The node acknowledges a fetched snapshot before it resets its log."""
    store = await open_store(disk)
    await take(store, 3)
    newer = await take(store, 5)
    disk.open(store.path(newer)).write(newer.size_bytes // 2, b"\xff\xfe\xfd")
    for _ in range(2):  # the second time, the file has been renamed already
        again = await open_store(disk)
        with pytest.raises(DamagedLog, match="covered the entries up to 5 of term 1"):
            again.check_nothing_lost(log.has)
    await take(again, 8)

    (await open_store(disk)).check_nothing_lost(log.has)


@pytest.mark.parametrize("offset", [0, 9, 13, 30, 80, 120, -5, -1])
async def test_a_changed_byte_of_a_snapshot_is_detected(disk: FaultyDisk, offset: int) -> None:
    store = await open_store(disk)
    taken = await take(store, 3)
    path = store.path(taken)
    data = bytearray(disk.content(path))
    data[offset] ^= 0x40
    disk.open(path).write(0, bytes(data))

    try:
        again = await open_store(disk)
    except DataDirectoryError:
        assert offset == 9, "the version"
    else:
        assert again.newest is None


async def test_a_snapshot_of_another_cluster_is_refused(disk: FaultyDisk) -> None:
    await take(await open_store(disk), 3)

    with pytest.raises(DataDirectoryError, match=r"belongs to cluster blue, not to green.*restore"):
        await open_snapshots(disk, DIRECTORY, "green")


async def test_take_on_a_full_disk_leaves_no_file(disk: FaultyDisk) -> None:
    store = await open_store(disk)
    disk.capacity_bytes = 100
    with pytest.raises(OSError, match="space") as caught:
        await take(store, 3)
    disk.capacity_bytes = None
    await take(store, 4)

    assert caught.value.errno == errno.ENOSPC
    assert len(files(disk)) == 1


async def test_a_disk_without_room_for_the_directory_is_reported_as_full(
    disk: FaultyDisk, monkeypatch: pytest.MonkeyPatch
) -> None:
    def free_bytes(path: str) -> int:
        if not disk.exists(path):
            raise FileNotFoundError(errno.ENOENT, "No such file or directory")
        return 0

    disk.make_directory(DIRECTORY)
    store = await open_store(disk)
    monkeypatch.setattr(disk, "free_bytes", free_bytes)
    monkeypatch.setattr(disk, "make_directory", Mock(side_effect=OSError(errno.ENOSPC, "full")))
    with pytest.raises(OSError, match="space") as caught:
        await take(store, 3)

    assert errno.ENOSPC == caught.value.errno


async def test_an_exception_of_the_state_leaves_no_snapshot(disk: FaultyDisk) -> None:
    def state() -> Iterator[bytes]:
        yield b"half"
        raise ValueError("an integer too large for MessagePack")

    store = await open_store(disk)
    with pytest.raises(ValueError, match="too large"):
        await store.take(3, 1, THREE, state())

    assert store.newest is None


# Fetching.


async def test_a_fetch_in_pieces_continues_after_a_restart(disk: FaultyDisk) -> None:
    source = await open_store(disk)
    target = await open_store(disk, "/other")
    taken = await take(source, 7)
    await copy(source, target, taken, taken.size_bytes // 2)
    disk.kill()
    target = await open_store(disk, "/other")
    already = await target.fetched_bytes(taken)
    await copy(source, target, taken, taken.size_bytes)
    await target.verify_fetched(taken)
    fetched = b"".join(target.fetched_state(taken))
    await target.keep_fetched(taken)
    disk.crash()
    again = await open_store(disk, "/other")

    assert already == taken.size_bytes // 2
    assert taken == again.newest
    assert b"".join(STATE) == fetched == b"".join(again.state(taken))


async def test_a_fetched_file_that_is_not_the_offered_snapshot_is_removed(
    disk: FaultyDisk,
) -> None:
    source = await open_store(disk)
    target = await open_store(disk, "/other")
    taken = await take(source, 7)
    await target.add_fetched(taken, 0, b"\0" * taken.size_bytes)
    with pytest.raises(DamagedSnapshot):
        await target.verify_fetched(taken)
    left = await target.fetched_bytes(taken)
    other = Snapshot(8, 1, THREE, taken.size_bytes, taken.checksum)
    await target.add_fetched(other, 0, disk.content(source.path(taken)))
    with pytest.raises(DamagedSnapshot, match="not the expected snapshot"):
        await target.verify_fetched(other)

    assert left == 0
    assert target.newest is None


@pytest.mark.parametrize("seed", range(10))
async def test_a_fetched_file_is_removed_when_its_sync_fails(seed: int) -> None:
    """A later sync would succeed although earlier data is missing on the disk."""
    disk = FaultyDisk(Random(seed))
    store, source = await open_store(disk), await open_store(disk, "source")
    taken = await take(source, 7)
    await copy(source, store, taken, taken.size_bytes)
    await store.verify_fetched(taken)
    disk.fail("sync", errno.EIO)
    with pytest.raises(DiskFailed):
        await store.keep_fetched(taken)
    assert 0 == await store.fetched_bytes(taken)

    await copy(source, store, taken, taken.size_bytes)
    await store.verify_fetched(taken)
    await store.keep_fetched(taken)
    disk.crash()

    assert taken == (await open_store(disk)).newest


async def test_a_failed_sync_of_one_piece_removes_the_whole_fetched_file(disk: FaultyDisk) -> None:
    store = await open_store(disk)
    snapshot = Snapshot(7, 1, THREE, size_bytes=2 * SYNC_BYTES, checksum=1)
    await store.add_fetched(snapshot, 0, b"first")
    disk.fail("sync", errno.EIO)
    with pytest.raises(DiskFailed):
        await store.add_fetched(snapshot, 5, bytes(SYNC_BYTES))

    assert 0 == await store.fetched_bytes(snapshot)


async def test_a_large_snapshot_reaches_the_disk_while_it_is_fetched(disk: FaultyDisk) -> None:
    """Otherwise a sync of the log may have to wait for the whole snapshot."""
    store = await open_store(disk)
    snapshot = Snapshot(7, 1, THREE, size_bytes=200, checksum=1)
    with patch("liferaft.storage.snapshots.store.SYNC_BYTES", 100):
        for offset in (0, 50, 100):
            await store.add_fetched(snapshot, offset, bytes(50))
    disk.sync_directory(snapshot_directory(DIRECTORY))  # A fetch does not sync the file's name.
    lose_unsynced(disk)

    assert 100 == await (await open_store(disk)).fetched_bytes(snapshot)


async def test_a_repeated_piece_is_written_once(disk: FaultyDisk) -> None:
    source = await open_store(disk)
    target = await open_store(disk, "/other")
    taken = await take(source, 7)
    await copy(source, target, taken, 100)
    await target.add_fetched(taken, 50, disk.content(source.path(taken))[50:100])
    await copy(source, target, taken, taken.size_bytes)
    await target.verify_fetched(taken)
    await target.keep_fetched(taken)

    assert target.newest == taken


async def test_a_newer_snapshot_removes_partly_fetched_older_ones(
    disk: FaultyDisk,
) -> None:
    source = await open_store(disk)
    target = await open_store(disk, "/other")
    taken = await take(source, 7)
    await copy(source, target, taken, 50)
    await take(target, 9)

    assert len(files(disk, "/other")) == 1


async def test_keep_fetched_never_removes_the_snapshot_that_it_keeps(
    disk: FaultyDisk,
) -> None:
    """Newer snapshots can exist whose fetch was cancelled at the moment they were kept."""
    store, source = await open_store(disk), await open_store(disk, "source")
    for index in (30, 40):
        await take(store, index)
    offered = await take(source, 20)
    await copy(source, store, offered, offered.size_bytes)
    await store.verify_fetched(offered)
    await store.keep_fetched(offered)

    assert b"".join(STATE) == b"".join(store.state(offered))
    assert 3 == len(files(disk))
    await take(store, 50)
    assert (40, 50, 2) == (store.covered, store.base.index, len(files(disk)))


async def test_a_snapshot_kept_for_a_reader_needs_no_log(disk: FaultyDisk) -> None:
    """Otherwise the node would keep the log of half a minute for each reader."""
    store = await open_store(disk)
    await take(store, 1)
    await store.read(1, 1, 0, 10)
    for index in (3, 5, 7):
        await take(store, index)

    assert 3 == len(files(disk))
    assert 5 == store.covered


async def test_a_snapshot_that_is_read_is_kept_for_a_while(disk: FaultyDisk) -> None:
    """Trap 33: otherwise a node that fetches slowly never gets a complete snapshot."""
    store = await open_store(disk)
    first = await take(store, 1)
    await take(store, 2)
    await store.read(1, 1, 0, 10)
    await take(store, 3)
    piece = await store.read(1, 1, 10, 10)
    await asyncio.sleep(KEPT_AFTER_READ + 1)
    await take(store, 4)

    assert first.index == 1
    assert piece is not None
    assert await store.read(1, 1, 20, 10) is None
    assert len(files(disk)) == 2


async def test_a_snapshot_keeps_its_terms_although_a_node_of_the_first_release_offers_none(
    disk: FaultyDisk,
) -> None:
    source = await open_store(disk)
    target = await open_store(disk, "/other")
    taken = await source.take(7, 1, THREE, [b"state"], terms=(TermRun(1, 1, mark=5),))
    offered = Snapshot(7, 1, THREE, taken.size_bytes, taken.checksum)
    await target.add_fetched(offered, 0, disk.content(source.path(taken)))
    await target.verify_fetched(offered)
    await target.keep_fetched(offered)

    assert taken == (await open_store(disk, "/other")).newest
