"""The contract of `Disk`, checked on both implementations, and the real disk."""

import asyncio
import errno
import fcntl
import os
import stat
import subprocess
import sys
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import closing
from pathlib import Path
from random import Random
from unittest import mock

import pytest

from liferaft.errors import DataDirectoryError
from liferaft.storage.disk import (
    LOCK_RELEASE_TIMEOUT,
    ZEROED_AHEAD_BYTES,
    ZEROING_WRITE_BYTES_MAX,
    Disk,
    SystemDisk,
    is_locked,
)
from liferaft.testing.sim.environment.faulty_disk import FaultyDisk
from tests.support.disks import system_syncs


@pytest.fixture(params=["system", "faulty"])
async def disk(request: pytest.FixtureRequest) -> AsyncIterator[Disk]:
    if request.param == "faulty":
        yield FaultyDisk(Random(1))
        return
    system = SystemDisk()
    yield system
    await system.close()


@pytest.fixture
def directory(disk: Disk, tmp_path: Path) -> str:
    path = str(tmp_path / "deep" / "data")
    disk.make_directory(path)
    disk.make_directory(path)
    return path


def test_a_file_reads_as_it_was_written(disk: Disk, directory: str) -> None:
    file = disk.open(f"{directory}/a", create=True)
    file.write(0, b"hello")
    file.write(3, b"p me")
    file.write(9, b"!")
    file.sync()
    whole, part, behind = file.read(0, 100), file.read(3, 4), file.read(100, 4)
    file.close()

    assert b"help me\0\0!" == whole
    assert (b"p me", b"") == (part, behind)


def test_allocate_extends_with_zeros_and_never_cuts(disk: Disk, directory: str) -> None:
    file = disk.open(f"{directory}/a", create=True)
    file.write(0, b"hello")
    file.allocate(8)
    file.allocate(2)
    extended = file.read(0, 100)
    file.truncate(2)
    cut = file.read(0, 100)
    file.truncate(4)
    extended_again, size = file.read(0, 100), file.size()
    file.close()

    assert b"hello\0\0\0" == extended
    assert (b"he", b"he\0\0", 4) == (cut, extended_again, size)


def test_a_closed_file_cannot_be_used(disk: Disk, directory: str) -> None:
    file = disk.open(f"{directory}/a", create=True)
    file.close()
    file.close()

    with pytest.raises(OSError, match="Bad file descriptor"):
        file.read(0, 1)


def test_a_missing_file_is_created_only_on_request(disk: Disk, directory: str) -> None:
    with pytest.raises(FileNotFoundError):
        disk.open(f"{directory}/a")
    with pytest.raises(FileNotFoundError):
        disk.open(f"{directory}/absent/a", create=True)


def test_file_id_distinguishes_a_file_from_one_that_replaced_it(disk: Disk, directory: str) -> None:
    first, second = f"{directory}/first", f"{directory}/second"
    for path in (first, second):
        disk.open(path, create=True).close()
    before, other = disk.file_id(first), disk.file_id(second)
    disk.open(first).write(0, b"changed")
    after = disk.file_id(first)
    disk.rename(second, first)

    assert before == after != other == disk.file_id(first)
    assert None is disk.file_id(second)
    assert None is not disk.file_id(directory)


def test_names_are_sorted_and_follow_changes(disk: Disk, directory: str) -> None:
    for name in ("c", "a", "b"):
        disk.open(f"{directory}/{name}", create=True).close()
    disk.rename(f"{directory}/c", f"{directory}/a")
    disk.remove(f"{directory}/b")
    disk.sync_directory(directory)

    assert ["a"] == disk.names(directory)
    assert disk.exists(f"{directory}/a")
    assert disk.exists(directory)
    assert not disk.exists(f"{directory}/b")


def test_the_real_disk_asks_the_system_to_sync_a_file(tmp_path: Path) -> None:
    path = tmp_path / "a"
    with closing(SystemDisk().open(str(path), create=True)) as file, system_syncs() as synced:
        file.sync()

    assert [path.stat().st_ino] == synced


def test_the_real_disk_syncs_the_parent_of_each_new_directory(tmp_path: Path) -> None:
    with system_syncs() as synced:
        SystemDisk().make_directory(str(tmp_path / "deep" / "data"))

    assert [tmp_path.stat().st_ino, (tmp_path / "deep").stat().st_ino] == synced


def test_a_lock_is_exclusive_and_can_be_released(disk: Disk, directory: str) -> None:
    unlock = disk.lock(f"{directory}/lock")
    with pytest.raises(DataDirectoryError, match=f"{directory} is in use"):
        disk.lock(f"{directory}/lock")
    unlock()

    disk.lock(f"{directory}/lock")()


def test_a_file_is_renamed_into_another_directory(disk: Disk, directory: str) -> None:
    disk.make_directory(f"{directory}/aside")
    disk.open(f"{directory}/a", create=True).write(0, b"x")
    disk.rename(f"{directory}/a", f"{directory}/aside/b")

    assert ["aside"] == disk.names(directory)
    assert b"x" == disk.open(f"{directory}/aside/b").read(0, 9)


def test_is_locked_does_not_change_the_file(tmp_path: Path) -> None:
    path = tmp_path / "lock"
    absent = is_locked(str(path))
    path.write_bytes(b"")
    with path.open() as shared:
        fcntl.flock(shared, fcntl.LOCK_SH)  # as another `is_locked` does
        assert not is_locked(str(path))
    unlock = SystemDisk().lock(str(path))
    before = path.read_bytes(), path.stat().st_mtime_ns
    held = is_locked(str(path))
    unlock()
    free = is_locked(str(path))

    assert (False, True, False) == (absent, held, free)
    assert before == (path.read_bytes(), path.stat().st_mtime_ns)
    SystemDisk().lock(str(path))()


LOCKS_FORKS_AND_EXITS = """
import os, sys
from liferaft.storage.disk import SystemDisk
SystemDisk().lock(sys.argv[1])
if os.fork() == 0:
    sys.stdin.read()
os._exit(0)
"""
"""Locks a file, forks and exits. The copy keeps the file open until its input ends."""


@pytest.fixture
def copy_of_an_ended_process(tmp_path: Path) -> Iterator[subprocess.Popen[bytes]]:
    program = [sys.executable, "-c", LOCKS_FORKS_AND_EXITS, str(tmp_path / "lock")]
    with subprocess.Popen(program, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert 0 == process.wait()
        yield process


UNLOCKS_AFTER_A_FORK = """
import os, sys
from liferaft.storage.disk import SystemDisk
unlock = SystemDisk().lock(sys.argv[1])
if os.fork() == 0:
    sys.stdin.read()
    os._exit(0)
unlock()
SystemDisk().lock(sys.argv[1])
"""


@pytest.mark.slow
@pytest.mark.processes
def test_a_released_lock_is_free_although_a_forked_copy_has_the_file_open(tmp_path: Path) -> None:
    program = [sys.executable, "-c", UNLOCKS_AFTER_A_FORK, str(tmp_path / "lock")]
    with subprocess.Popen(program, stdin=subprocess.PIPE) as process:
        assert 0 == process.wait()


@pytest.mark.slow
@pytest.mark.processes
def test_lock_waits_for_the_forked_copy_of_an_ended_process(
    copy_of_an_ended_process: subprocess.Popen[bytes],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    waits: list[float] = []

    def let_the_copy_end(seconds: float) -> None:
        waits.append(seconds)
        copy_of_an_ended_process.communicate()

    monkeypatch.setattr("liferaft.storage.disk.time.sleep", let_the_copy_end)
    unlock = SystemDisk().lock(str(tmp_path / "lock"))
    unlock()

    assert 1 == len(waits)


@pytest.mark.processes
@pytest.mark.usefixtures("copy_of_an_ended_process")
def test_lock_waits_for_a_forked_copy_only_for_a_limited_time(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    waits: list[float] = []
    monkeypatch.setattr("liferaft.storage.disk.time.sleep", waits.append)
    monkeypatch.setattr("liferaft.storage.disk.time.monotonic", lambda: float(len(waits)))
    with pytest.raises(DataDirectoryError, match="is in use by process"):
        SystemDisk().lock(str(tmp_path / "lock"))

    assert LOCK_RELEASE_TIMEOUT == len(waits)


@pytest.mark.parametrize(
    "holder",
    ["", "text", "0", str(1 << 80), str(os.getpid())],
    ids=["empty", "no number", "zero", "too large", "this process"],
)
def test_lock_does_not_wait_for_a_process_that_may_be_running(
    holder: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr("liferaft.storage.disk.time.sleep")
    unlock = SystemDisk().lock(str(tmp_path / "lock"))
    (tmp_path / "lock").write_text(holder, encoding="ascii")
    with pytest.raises(DataDirectoryError, match="is in use"):
        SystemDisk().lock(str(tmp_path / "lock"))
    unlock()


def test_a_read_only_disk_refuses_writes(tmp_path: Path) -> None:
    (tmp_path / "a").write_bytes(b"x")
    file = SystemDisk(is_read_only=True).open(str(tmp_path / "a"))

    assert b"x" == file.read(0, 9)
    with pytest.raises(OSError, match="Bad file descriptor"):
        file.write(0, b"y")
    with pytest.raises(OSError, match="Invalid argument"):
        file.truncate(0)
    file.close()


async def test_run_returns_the_result_or_raises_the_exception_of_the_work(disk: Disk) -> None:
    def fail() -> None:
        raise OSError(errno.EIO, "no")

    with pytest.raises(OSError, match="no"):
        await disk.run(fail)

    assert 7 == await disk.run(lambda: 7)


async def test_run_keeps_the_order_of_the_calls(disk: Disk) -> None:
    done: list[int] = []
    await asyncio.gather(*(disk.run(lambda i=i: done.append(i)) for i in range(20)))  # type: ignore[misc]  # mypy cannot infer a lambda with a default

    assert list(range(20)) == done


async def test_a_cancelled_run_still_does_its_work(disk: Disk) -> None:
    done: list[int] = []
    task = asyncio.create_task(disk.run(lambda: done.append(1)))
    await asyncio.sleep(0)
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)
    after = await disk.run(lambda: 2)

    assert [1] == done
    assert 2 == after


async def test_the_system_disk_uses_one_thread_until_it_is_closed() -> None:
    disk = SystemDisk()
    before = threading.active_count()
    threads = {await disk.run(threading.get_ident) for _ in range(5)}
    during = threading.active_count()
    await disk.close()
    await disk.close()

    assert 1 == len(threads)
    assert threading.get_ident() not in threads
    assert (before + 1, before) == (during, threading.active_count())
    with pytest.raises(RuntimeError, match="closed"):
        await disk.run(threading.get_ident)


def test_only_the_owner_can_access_directories_and_files(tmp_path: Path) -> None:
    disk = SystemDisk()
    disk.make_directory(str(tmp_path / "a" / "b"))
    disk.open(str(tmp_path / "a" / "b" / "c"), create=True).close()
    modes = [stat.S_IMODE((tmp_path / part).stat().st_mode) for part in ("a", "a/b", "a/b/c")]

    assert [0o700, 0o700, 0o600] == modes


def test_short_reads_and_writes_are_continued(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """pread and pwrite may process fewer bytes than requested."""
    pread, pwrite = os.pread, os.pwrite
    monkeypatch.setattr(os, "pread", lambda fd, n, offset: pread(fd, min(n, 3), offset))
    monkeypatch.setattr(os, "pwrite", lambda fd, data, offset: pwrite(fd, data[:3], offset))
    file = SystemDisk().open(str(tmp_path / "a"), create=True)
    file.write(2, b"0123456789")
    exact, beyond = file.read(2, 10), file.read(0, 100)
    file.close()

    assert b"0123456789" == exact
    assert b"\0\x000123456789" == beyond


@pytest.mark.parametrize("seed", range(20))
def test_the_zeros_after_a_write_change_neither_data_nor_size(tmp_path: Path, seed: int) -> None:
    random, expected = Random(seed), bytearray()
    with closing(SystemDisk().open(str(tmp_path / "file"), create=True)) as file:
        for _ in range(40):
            offset, choice = random.randrange(1, 4 * ZEROED_AHEAD_BYTES), random.random()
            expected = expected.ljust(offset, b"\0")
            if choice < 0.2:
                file.truncate(offset)
                del expected[offset:]
            elif choice < 0.5:
                file.allocate(offset)
            else:
                data = b"x" * random.randrange(1, 2 * ZEROING_WRITE_BYTES_MAX)
                file.write(offset, data)
                expected[offset : offset + len(data)] = data
            is_equal = expected == file.read(0, file.size())
            assert is_equal


def test_only_a_small_write_to_unwritten_blocks_is_followed_by_zeros(tmp_path: Path) -> None:
    with closing(SystemDisk().open(str(tmp_path / "file"), create=True)) as file:
        file.allocate(4 * ZEROED_AHEAD_BYTES)
        with mock.patch("os.pwrite", wraps=os.pwrite) as pwrite:
            file.write(0, b"x")
            file.write(1, b"x")
            file.write(2, b"x" * ZEROED_AHEAD_BYTES)

    sizes = [len(call.args[1]) for call in pwrite.call_args_list]
    assert [1 + ZEROED_AHEAD_BYTES, 1, ZEROED_AHEAD_BYTES] == sizes


def test_no_zeros_are_written_beyond_the_end_of_a_truncated_file(tmp_path: Path) -> None:
    with closing(SystemDisk().open(str(tmp_path / "file"), create=True)) as file:
        file.allocate(1000)
        file.truncate(10)
        file.write(0, b"x")

        assert 10 == file.size()
