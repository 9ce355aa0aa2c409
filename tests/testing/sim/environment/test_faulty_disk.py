"""The simulated disk must really lose data, or the tests that use it prove nothing."""

import asyncio
import errno
from collections import Counter
from random import Random

import pytest

from liferaft.storage.disk import File
from liferaft.testing.sim.environment.faulty_disk import (
    FaultyDisk,
    Inode,
    Naming,
    Operation,
    Resize,
    Volume,
    Write,
)

pytestmark = pytest.mark.looptime


def outcomes_of_a_crash(*, is_synced: bool) -> set[bytes | None]:
    """Write b"old", then b"new!" over it, crash, and return the contents found with many seeds."""
    found: set[bytes | None] = set()
    for seed in range(200):
        disk = FaultyDisk(Random(seed))
        file = disk.open("/a", create=True)
        file.write(0, b"old")
        file.sync()
        disk.sync_directory("")
        file.write(0, b"new!")
        if is_synced:
            file.sync()
        disk.crash()
        found.add(disk.content("/a"))
    return found


def test_a_crash_keeps_loses_or_tears_unsynced_writes() -> None:
    found = outcomes_of_a_crash(is_synced=False)

    assert {b"old", b"new!", b"ned", b"nld", b"old!"} <= found


def test_a_crash_keeps_synced_writes() -> None:
    assert {b"new!"} == outcomes_of_a_crash(is_synced=True)


def test_a_crash_can_lose_a_name_whose_directory_was_not_synced() -> None:
    """Trap 36: a file name is durable only after its directory is synced."""
    found: set[tuple[str, ...]] = set()
    for seed in range(50):
        disk = FaultyDisk(Random(seed))
        file = disk.open("/a", create=True)
        file.sync()
        disk.sync_directory("")
        disk.rename("/a", "/b")
        disk.crash()
        found.add(tuple(disk.paths()))

    assert {("/a",), ("/b",)} == found


async def test_a_crash_can_interrupt_work_between_any_two_steps() -> None:
    found: set[bytes] = set()
    for seed in range(200):
        disk = FaultyDisk(Random(seed))
        file = disk.open("/a", create=True)
        disk.sync_directory("")

        def work(file: File = file) -> None:
            for letter in range(3):
                file.write(letter, b"abc"[letter : letter + 1])
                file.sync()

        task = asyncio.create_task(disk.run(work))
        await asyncio.sleep(0)
        disk.crash()
        found.add(disk.content("/a"))
        with pytest.raises(OSError, match="crashed"):
            await task

    assert {b"", b"a", b"ab", b"abc"} == found


async def test_work_takes_time_and_is_queued() -> None:
    disk = FaultyDisk(Random(1), latency=lambda: 2.0)
    loop = asyncio.get_running_loop()
    started = loop.time()
    begun = await asyncio.gather(*(disk.run(loop.time) for _ in range(3)))

    assert [0, 2, 4] == [round(at - started) for at in begun]
    assert 6 == round(loop.time() - started)


async def test_a_stuck_disk_finishes_no_work() -> None:
    disk = FaultyDisk(Random(1))
    disk.stick()
    task = asyncio.create_task(disk.run(lambda: 1))
    await asyncio.sleep(60)
    was_done = task.done()
    disk.heal()

    assert not was_done
    assert 1 == await task


def test_files_opened_before_a_crash_cannot_be_used() -> None:
    for end in (FaultyDisk.crash, FaultyDisk.kill):
        disk = FaultyDisk(Random(1))
        file = disk.open("/a", create=True)
        end(disk)
        with pytest.raises(OSError, match="Bad file descriptor"):
            file.write(0, b"x")
        with pytest.raises(OSError, match="Bad file descriptor"):
            file.sync()


def test_kill_keeps_the_cache_and_releases_locks() -> None:
    disk = FaultyDisk(Random(1))
    unlock = disk.lock("/lock")
    disk.open("/a", create=True).write(0, b"x")
    disk.kill()
    held_again = disk.lock("/lock")
    unlock()

    assert b"x" == disk.content("/a")
    with pytest.raises(OSError, match="in use"):
        disk.lock("/lock")
    held_again()


def test_after_a_failed_sync_no_later_sync_writes_the_data() -> None:
    """Rebello et al., "Can Applications Recover from fsync Failures?", USENIX ATC 2020."""
    found: set[bytes] = set()
    for seed in range(50):
        disk = FaultyDisk(Random(seed))
        file = disk.open("/a", create=True)
        disk.sync_directory("")
        file.write(0, b"x")
        disk.fail("sync", errno.EIO)
        with pytest.raises(OSError, match="Input/output"):
            file.sync()
        file.sync()
        assert b"x" == file.read(0, 1)
        disk.crash()
        found.add(disk.content("/a"))

    assert {b"", b"x"} == found


@pytest.mark.parametrize("operation", ["read", "write", "sync"])
def test_fail_lets_the_given_number_of_operations_fail(operation: Operation) -> None:
    disk = FaultyDisk(Random(1))
    file = disk.open("/a", create=True)
    use = {
        "read": lambda: file.read(0, 1),
        "write": lambda: file.write(0, b"x"),
        "sync": file.sync,
    }[operation]
    disk.fail(operation, errno.EIO, count=2)
    for _ in range(2):
        with pytest.raises(OSError, match="Input/output"):
            use()
    use()
    disk.fail(operation, errno.EIO, count=2)
    disk.heal()
    use()


def test_a_full_disk_writes_only_what_fits() -> None:
    disk = FaultyDisk(Random(1), capacity_bytes=10)
    file = disk.open("/a", create=True)
    file.allocate(8)
    with pytest.raises(OSError, match="No space"):
        file.allocate(11)
    with pytest.raises(OSError, match="No space"):
        file.write(5, b"1234567")

    assert b"\0\0\0\0\x0012345" == disk.content("/a")


def test_a_flipped_byte_stays_flipped_after_a_crash() -> None:
    disk = FaultyDisk(Random(1))
    file = disk.open("/a", create=True)
    file.write(0, b"a")
    file.sync()
    disk.sync_directory("")
    disk.flip("/a", 0, mask=2)
    before = disk.content("/a")
    disk.crash()

    assert b"c" == before == disk.content("/a")


def test_missing_files_raise_file_not_found() -> None:
    disk = FaultyDisk(Random(1))
    with pytest.raises(FileNotFoundError):
        disk.remove("/a")
    with pytest.raises(FileNotFoundError):
        disk.content("/a")


async def test_a_rename_into_another_directory_is_atomic() -> None:
    outcomes = set()
    for seed in range(60):
        disk = FaultyDisk(Random(seed))
        disk.make_directory("/b")
        disk.open("/a", create=True)
        disk.sync_directory("")
        disk.rename("/a", "/b/a")
        if seed % 3 == 0:
            disk.sync_directory("/b")
        disk.crash()
        outcomes.add((seed % 3 == 0, *disk.paths()))

    assert {(True, "/b/a"), (False, "/b/a"), (False, "/a")} == outcomes


async def test_wait_for_write_returns_while_the_write_is_in_progress() -> None:
    disk = FaultyDisk(Random(1))
    file = await disk.run(lambda: disk.open("/a", create=True))
    waiting = asyncio.create_task(disk.wait_for_write())
    await asyncio.sleep(0)
    await disk.run(lambda: file.read(0, 0))
    was_woken_by_a_read = waiting.done()
    writing = asyncio.create_task(disk.run(lambda: file.write(0, b"data")))
    await waiting

    assert not was_woken_by_a_read
    assert not writing.done()
    await disk.wait_for_write()  # returns at once: the write is still in progress
    assert not writing.done()
    await writing


# The volume.


def with_file(volume: Volume, path: str = "a/file") -> Inode:
    """Create a file with a durable name."""
    inode = Inode()
    volume.change(Naming("a", {path: inode}))
    volume.sync("a")
    return inode


def test_lose_power_keeps_synced_writes_and_only_some_of_the_others() -> None:
    kept: set[bytes] = set()
    for seed in range(50):
        volume = Volume(Random(seed))
        inode = with_file(volume)
        volume.change(Write(inode, 0, b"synced"))
        volume.sync(inode)
        volume.change(Write(inode, 6, b"late"))
        volume.lose_power()
        kept.add(bytes(volume.inode("a/file").content))

    assert all(content.startswith(b"synced") for content in kept)
    assert {b"synced", b"syncedlate"} < kept
    assert any(b"\0" in content or len(content) in (7, 8, 9) for content in kept), (
        "no write was torn"
    )


def test_a_torn_write_ends_at_some_byte_or_has_holes() -> None:
    kept: Counter[bytes] = Counter()
    for seed in range(1_000):
        volume = Volume(Random(seed))
        inode = with_file(volume)
        volume.change(Write(inode, 0, b"abcdefgh"))
        volume.lose_power()
        kept[bytes(volume.inode("a/file").content)] += 1
    beginnings = [b"abcdefgh"[:length] for length in range(1, 8)]
    with_holes = [content for content in kept if b"\0" in content]

    assert all(kept[beginning] > 10 for beginning in beginnings)
    assert sum(kept[content] for content in with_holes) > 50


def test_is_writing_is_true_after_the_first_change_of_the_work() -> None:
    volume = Volume(Random(1))
    inode = with_file(volume)
    volume.begin_work()
    before = volume.is_writing
    volume.change(Write(inode, 0, b"data"))

    assert not before
    assert volume.is_writing
    volume.sync(inode)
    assert volume.is_writing, "a sync takes effect at the end of the work"
    volume.end_work()
    assert not volume.is_writing


def test_a_sync_makes_only_its_own_file_durable() -> None:
    volume = Volume(Random(2))
    one, other = with_file(volume, "a/one"), with_file(volume, "a/other")
    volume.change(Write(one, 0, b"1"))
    volume.change(Write(other, 0, b"2"))
    volume.sync(one)

    assert {"a/one": b"1", "a/other": b""} == volume.image()


def test_a_name_is_durable_after_the_sync_of_its_directory() -> None:
    volume = Volume(Random(1))
    inode = Inode()
    volume.change(Naming("a", {"a/file": inode}))
    volume.change(Write(inode, 0, b"data"))
    volume.sync(inode)
    before = volume.image()
    volume.sync("a")

    assert {} == before
    assert {"a/file": b"data"} == volume.image()


def test_no_later_sync_writes_the_changes_of_a_failed_one() -> None:
    lost = 0
    for seed in range(30):
        volume = Volume(Random(seed))
        inode = with_file(volume)
        volume.change(Write(inode, 0, b"data"))
        volume.fail_sync(inode)
        volume.sync(inode)

        assert b"data" == inode.content
        lost += volume.image()["a/file"] == b""
    assert 0 < lost < 30


def test_work_is_durable_at_its_end_and_can_be_interrupted_after_any_step() -> None:
    outcomes: set[bytes] = set()
    for seed in range(60):
        volume = Volume(Random(seed))
        inode = with_file(volume)
        volume.begin_work()
        volume.change(Resize(inode, 4))
        volume.change(Write(inode, 0, b"data"))
        volume.sync(inode)
        under_way = volume.image()["a/file"]
        if seed % 2:
            volume.end_work()
        else:
            volume.stop_work()
        volume.lose_power()
        outcomes.add(volume.image()["a/file"])

        assert b"" == under_way
        assert not seed % 2 or volume.image()["a/file"] == b"data"
        assert not volume.is_busy
    assert {b"", b"\0\0\0\0", b"data"} <= outcomes


def test_the_error_for_a_missing_file_has_its_path() -> None:
    with pytest.raises(FileNotFoundError, match="a/none"):
        Volume(Random(0)).inode("a/none")
