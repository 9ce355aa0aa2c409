"""Work in a forked copy of the process."""

import asyncio
import errno
import fcntl
import gc
import os
import platform
import signal
import sys
import weakref
from collections.abc import Iterable, Iterator
from pathlib import Path

import pytest

from liferaft.cluster.blobs.memory import BlobMemory
from liferaft.errors import DiskFailed
from liferaft.storage.blobs.values import Verified
from liferaft.storage.disk import SystemDisk
from liferaft.storage.fork import FROZEN_BY_PYTHON_MAX, Progress, _SharedObjects, run_forked
from liferaft.system.operating_system import CAN_FORK
from liferaft.system.resources import close_descriptors_from
from tools.processes import resident_bytes


@pytest.fixture(autouse=True)
def nothing_frozen() -> None:
    """Undo the `gc.freeze` of conftest.py, because it changes what `run_forked` does."""
    gc.unfreeze()


async def test_the_copy_sees_the_state_at_the_time_of_the_fork() -> None:
    state = [b"then"]

    def work() -> bytes:
        return state[0]

    running = run_forked(work)
    state[0] = b"now"

    assert await running == b"then"


async def test_an_os_error_in_the_copy_is_raised_with_its_error_number() -> None:
    def work() -> bytes:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    with pytest.raises(OSError, match="space") as caught:
        await run_forked(work)

    assert caught.value.errno == errno.ENOSPC


async def test_another_exception_in_the_copy_is_raised_as_disk_failed() -> None:
    def work() -> bytes:
        raise ValueError("an integer too large")

    with pytest.raises(DiskFailed, match="ValueError: an integer too large"):
        await run_forked(work)


async def test_a_copy_that_ends_without_a_result_is_reported() -> None:
    with pytest.raises(DiskFailed, match="without a result"):
        await run_forked(lambda: os._exit(3))


async def test_the_copy_closes_the_files_of_the_process(tmp_path: Path) -> None:
    """Otherwise a lock or a connection would outlive the process."""
    descriptor = os.open(tmp_path / "held", os.O_RDWR | os.O_CREAT)

    def work() -> bytes:
        os.fstat(descriptor)
        return b""

    try:
        with pytest.raises(OSError, match="descriptor"):
            await run_forked(work)
    finally:
        os.close(descriptor)


@pytest.mark.parametrize("platform", sorted({"darwin", sys.platform}))
async def test_the_copy_closes_its_files_without_counting_to_the_limit_on_open_files(
    monkeypatch: pytest.MonkeyPatch, platform: str
) -> None:
    monkeypatch.setattr(sys, "platform", platform)
    monkeypatch.setattr(os, "sysconf", lambda _: 2**63 - 1)

    with (
        os.fdopen(fcntl.fcntl(2, fcntl.F_DUPFD, 200), "wb") as high,
        pytest.raises(OSError, match="descriptor"),
    ):
        await run_forked(lambda: b"%d" % os.fstat(high.fileno()).st_mode)


async def test_the_copy_closes_the_standard_streams() -> None:
    """A program that reads the output of the process to its end must not wait for the copy."""

    def work() -> bytes:
        nothing = Path(os.devnull).stat().st_rdev
        return bytes(os.fstat(number).st_rdev == nothing for number in range(3))

    assert bytes([True] * 3) == await run_forked(work)


@pytest.fixture
def copies(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Return a list that receives the process id of each copy."""
    numbers: list[int] = []
    fork = os.fork

    def noting_fork() -> int:
        numbers.append(fork())
        return numbers[-1]

    monkeypatch.setattr(os, "fork", noting_fork)
    return numbers


async def test_cancelling_kills_the_copy(copies: list[int]) -> None:
    reader, writer = os.pipe()

    def work() -> bytes:
        os.read(reader, 1)
        return b""

    task = asyncio.ensure_future(run_forked(work))
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)
    await asyncio.sleep(0)
    os.close(reader)
    os.close(writer)
    await asyncio.get_running_loop().shutdown_default_executor()

    [copy] = copies
    with pytest.raises(ChildProcessError):
        os.waitpid(copy, os.WNOHANG)  # noqa: ASYNC222 - it does not wait


async def test_cancelling_kills_the_copy_after_the_executor_was_shut_down(
    copies: list[int],
) -> None:
    def stay() -> bytes:
        signal.pause()
        return b""

    running = asyncio.ensure_future(run_forked(stay))
    await asyncio.get_running_loop().shutdown_default_executor()
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)
    await asyncio.sleep(0)

    [copy] = copies
    with pytest.raises(ChildProcessError):
        os.waitpid(copy, os.WNOHANG)  # noqa: ASYNC222 - it does not wait


async def test_the_event_loop_does_not_wait_for_the_exit_of_a_copy(
    copies: list[int],
) -> None:
    """The system needs long to free the memory of a large copy, which has a low priority."""

    def close_the_pipe_and_stay() -> bytes:
        close_descriptors_from(3)
        signal.alarm(10)
        signal.pause()
        return b""

    with pytest.raises(DiskFailed, match="without a result"):
        await run_forked(close_the_pipe_and_stay)

    [copy] = copies
    os.kill(copy, signal.SIGKILL)
    await asyncio.get_running_loop().shutdown_default_executor()


class Copies:
    """Copies of the process that run until they are cancelled."""

    def __init__(self) -> None:
        self._waiting: list[asyncio.Future[bytes]] = []

    def begin(self) -> None:
        def wait() -> bytes:
            signal.pause()
            return b""

        self._waiting.append(asyncio.ensure_future(run_forked(wait)))

    async def end_first(self) -> None:
        waiting = self._waiting.pop(0)
        waiting.cancel()
        await asyncio.gather(waiting, return_exceptions=True)
        await asyncio.sleep(0)


@pytest.mark.slow
async def test_objects_are_frozen_while_there_are_copies() -> None:
    """The collector writes to every object, so the system would have to copy all of them."""
    copies = Copies()
    frozen = [gc.get_freeze_count()]
    copies.begin()
    copies.begin()
    frozen.append(gc.get_freeze_count())
    await copies.end_first()
    frozen.append(gc.get_freeze_count())
    await copies.end_first()
    frozen.append(gc.get_freeze_count())

    assert [False, True, True, False] == [count > FROZEN_BY_PYTHON_MAX for count in frozen]


@pytest.mark.slow
async def test_a_second_copy_also_freezes_newer_objects() -> None:
    copies = Copies()
    copies.begin()
    before = gc.get_freeze_count()
    made = [[number] for number in range(1000)]
    copies.begin()
    after = gc.get_freeze_count()
    await copies.end_first()
    await copies.end_first()

    assert after >= before + len(made)


@pytest.mark.slow
async def test_objects_frozen_by_the_program_stay_frozen() -> None:
    gc.freeze()
    try:
        count = gc.get_freeze_count()
        made = [[number] for number in range(1000)]
        await run_forked(bytes)

        # Some frozen objects may have been deleted, but none were added or unfrozen.
        assert count - len(made) < gc.get_freeze_count() <= count
    finally:
        gc.unfreeze()


class Cycle:
    def __init__(self) -> None:
        self.itself = self


class TestCollections:
    """The tests set the number of memory blocks, and Python itself collects nothing."""

    blocks = 1000

    @pytest.fixture(autouse=True)
    def new_process(self, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
        monkeypatch.setattr("liferaft.storage.fork._shared_objects", _SharedObjects())
        monkeypatch.setattr(sys, "getallocatedblocks", lambda: self.blocks)
        gc.disable()
        yield
        gc.enable()

    async def fork_with(self, blocks: int) -> None:
        self.blocks = blocks
        await run_forked(bytes)

    async def old_cycle(self) -> weakref.ref[Cycle]:
        cycle = Cycle()
        await run_forked(bytes)
        return weakref.ref(cycle)

    async def test_a_young_cycle_is_freed_before_a_fork(self) -> None:
        cycle = weakref.ref(Cycle())
        await self.fork_with(1000)

        assert cycle() is None

    @pytest.mark.slow
    async def test_old_cycles_are_freed_each_time_that_the_objects_have_doubled(self) -> None:
        for too_few, enough in [(1900, 2100), (4100, 4300)]:
            cycle = await self.old_cycle()
            await self.fork_with(too_few)
            assert cycle() is not None
            await self.fork_with(enough)
            assert cycle() is None

    @pytest.mark.slow
    async def test_a_state_that_has_shrunk_leaves_less_room_for_garbage(self) -> None:
        cycle = await self.old_cycle()
        await self.fork_with(100)
        await self.fork_with(300)

        assert cycle() is None

    @pytest.mark.slow
    async def test_the_full_collection_waits_until_no_copy_runs(self) -> None:
        cycle = await self.old_cycle()
        copies = Copies()
        copies.begin()
        await self.fork_with(3000)
        await copies.end_first()
        await self.fork_with(3000)

        assert cycle() is None

    async def test_nothing_is_frozen_if_the_allocator_counts_no_blocks(self) -> None:
        self.blocks = 0
        frozen = await run_forked(lambda: b"%d" % gc.get_freeze_count())

        assert int(frozen) < FROZEN_BY_PYTHON_MAX


async def test_a_failed_fork_leaves_no_objects_frozen(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def failing() -> int:
        raise BlockingIOError(errno.EAGAIN, os.strerror(errno.EAGAIN))

    monkeypatch.setattr(os, "fork", failing)
    with pytest.raises(BlockingIOError):
        run_forked(bytes)

    assert gc.get_freeze_count() < FROZEN_BY_PYTHON_MAX


async def test_write_in_background_sees_the_chunks_at_the_time_of_the_call(tmp_path: Path) -> None:
    state = [b"then"]

    def write(chunks: Iterable[bytes]) -> bytes:
        (tmp_path / "written").write_bytes(b"".join(chunks))
        return b"done"

    disk = SystemDisk()
    writing = disk.write_in_background((each for each in state), write)
    state[0] = b"now"
    result = await writing
    await disk.close()

    assert (b"done", b"then") == (result, (tmp_path / "written").read_bytes())


@pytest.mark.skipif(not CAN_FORK, reason="the system has no fork")
async def test_trap_34_a_snapshot_is_written_by_another_process() -> None:
    """So neither the event loop nor the interpreter's lock is held, and heartbeats continue."""
    disk = SystemDisk()
    writer = await disk.write_in_background((), lambda _: b"%d" % os.getpid())
    await disk.close()

    assert os.getpid() != int(writer)


def hanging() -> Iterator[bytes]:
    signal.pause()
    yield b""


@pytest.mark.slow
async def test_a_hanging_copy_is_killed_and_the_next_one_gets_twice_the_time(
    copies: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("liferaft.storage.disk.STALL_TIMEOUT", 0.02)
    monkeypatch.setattr("liferaft.storage.disk.STALL_TIMEOUT_MAX", 0.05)
    monkeypatch.setattr(signal, "setitimer", lambda *_: None)  # only the parent ends the copies
    disk = SystemDisk()

    for seconds in ("0.02", "0.04", "0.05"):
        with pytest.raises(DiskFailed, match=f"no progress for {seconds} s and was killed"):
            await disk.write_in_background(hanging(), b"".join)
    await asyncio.get_running_loop().shutdown_default_executor()

    for copy in copies:
        with pytest.raises(ProcessLookupError):
            os.kill(copy, 0)


@pytest.mark.slow
async def test_a_dry_run_has_a_fixed_timeout_of_its_own(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("liferaft.storage.disk.STALL_TIMEOUT", 0.03)
    monkeypatch.setattr("liferaft.storage.disk.DRY_RUN_TIMEOUT", 0.02)
    monkeypatch.setattr(signal, "setitimer", lambda *_: None)  # only the parent ends the copies
    disk = SystemDisk()

    for _ in range(2):
        with pytest.raises(DiskFailed, match=r"no progress for 0\.02 s"):
            await disk.dry_run(hanging())
    with pytest.raises(DiskFailed, match=r"no progress for 0\.03 s"):
        await disk.write_in_background(hanging(), b"".join)


async def test_a_dry_run_has_the_priority_of_its_node() -> None:
    def niceness() -> Iterator[bytes]:
        yield b"%d" % os.nice(0)

    assert os.nice(0) == int(await SystemDisk().dry_run(niceness()))


async def test_each_chunk_of_the_copy_counts_as_progress() -> None:
    progress = Progress()

    def work() -> bytes:
        return bytes(
            [
                *(progress.has_advanced() for _ in progress.reporting([b""] * 3)),
                progress.has_advanced(),
            ]
        )

    assert bytes([True, True, True, False]) == await run_forked(work, progress)


async def test_a_copy_that_makes_progress_may_exceed_the_timeout(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    advances = [False] * 10 + [True, *[False] * 9] * 3
    monkeypatch.setattr(Progress, "has_advanced", lambda _: advances.pop())
    monkeypatch.setattr(signal, "setitimer", lambda *_: None)

    with pytest.raises(DiskFailed, match="no progress"):
        await run_forked(lambda: next(hanging()), Progress(0.01))

    assert [] == advances


async def test_a_hanging_copy_ends_without_the_help_of_its_parent(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(Progress, "has_advanced", lambda _: True)

    with pytest.raises(DiskFailed, match="without a result"):
        await run_forked(lambda: next(hanging()), Progress(0.01))


@pytest.mark.slow
async def test_the_child_keeps_no_copy_of_the_blobs_in_memory() -> None:
    async def child_bytes() -> int:
        return int(await run_forked(lambda: b"%d" % resident_bytes(os.getpid())))

    before = await child_bytes()
    memory = BlobMemory()
    in_between = []  # Without these, the heap could simply shrink at its end.
    for number in range(600):
        blob = memory.add(number.to_bytes(50_000))
        memory.loaded({b"%d" % number: Verified(number.to_bytes(50_000), b"")})
        in_between.append(number.to_bytes(50_000 if number % 50 == 49 else 2))

    assert await run_forked(lambda: memory.find(blob) or memory.find(b"0") or b"none") == b"none"
    assert memory.find(blob) is not None
    if platform.libc_ver()[0] == "glibc":
        assert await child_bytes() - before < 20_000_000
