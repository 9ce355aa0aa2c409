"""A simulated `SystemDisk`: a disk in memory, with power failures and other faults.

`FaultyDisk` implements `Disk` for tests and for the simulator. Everything random comes from one
seed. The disk gives only the guarantees that POSIX requires:

- Unsynced data can be lost in a power failure, in any part and in any order.
- The creation, renaming or removal of a file can be lost until its directory is synced.
- After a failed sync reads still return the new data, but no later sync writes that data to the
  disk.

`run` does its work at once, then lets virtual time pass on the event loop before it returns. Until
then the work counts as being in progress, and a power failure can interrupt it between any two of
its steps. Further calls of `run` wait in a queue meanwhile.

`Volume` holds the files: their content as reads return it now (from the system's cache) and as it
would be after a power failure (on stable storage). `FaultyDisk` adds time, open files, locks and
errors.

New directories are durable at once. Losing a directory would lose all files in it, which tests
nothing about the log.
"""

import asyncio
import errno
import os
import random
from collections import deque
from collections.abc import Callable
from functools import partial
from itertools import pairwise
from typing import Any, Final, Literal

from typing_extensions import override

from liferaft.errors import DataDirectoryError
from liferaft.storage.disk import Disk, File, ResultT, read_fully, reject, resolve

Operation = Literal["read", "write", "sync"]

DEFAULT_LATENCY = 0.001
"""Default duration of one `FaultyDisk.run` call in seconds, about one sync on a fast disk."""

FAST_LATENCY = 0.001
"""With a latency below this many seconds, the disk is fast, and the log writes on the event loop.
The simulator draws latencies on both sides of this value, so it tests both ways of writing."""


class Inode:
    """A file's content, both as reads return it now and as it would be after a power failure."""

    def __init__(self) -> None:
        self.content: Final = bytearray()
        self.durable: Final = bytearray()

    def replace(self, offset: int, data: bytes) -> None:
        """Overwrite bytes in the cache and on stable storage, without making the file longer."""
        for content in (self.content, self.durable):
            stop = min(offset + len(data), len(content))
            content[offset:stop] = data[: max(0, stop - offset)]


class Write:
    """A write of `data` at `offset` that is not synced yet.

    Each change has an `owner`, the file or directory whose sync makes it durable.
    """

    def __init__(self, inode: Inode, offset: int, data: bytes) -> None:
        self.inode = self.owner = inode
        self.offset = offset
        self.data = data


class Resize:
    """A change of a file's length that is not synced yet."""

    def __init__(self, inode: Inode, size: int) -> None:
        self.inode = self.owner = inode
        self.size = size


class Naming:
    """An unsynced creation, rename or removal of a file. A path mapped to None is removed."""

    def __init__(self, directory: str, names: dict[str, Inode | None]) -> None:
        self.owner = directory
        self.names = names


Change = Write | Resize | Naming


class _Sync:
    """A successful sync: it makes the earlier changes of one file or directory durable."""

    def __init__(self, target: Inode | str) -> None:
        self.target = target


class Volume:
    """Stores the simulated files, and tracks which changes would survive a power failure.

    A journal holds the changes in order until a sync makes them durable. Changes made after
    `begin_work` belong to work in progress; its syncs take effect with `end_work`.

    `lost_changes` and `torn_writes` count the changes that power failures and failed syncs have
    lost or torn.
    """

    def __init__(self, random: random.Random) -> None:
        self.lost_changes = 0
        self.torn_writes = 0
        self.names: Final[dict[str, Inode]] = {}
        self._durable_names: dict[str, Inode] = {}
        self._random = random
        self._journal: list[Change | _Sync] = []
        # The length of `_journal` at the last `begin_work`, or None if no work is in progress.
        self._work_start: int | None = None

    @property
    def is_busy(self) -> bool:
        """Whether disk work is in progress: `begin_work` was called and the work has not ended."""
        return self._work_start is not None

    @property
    def is_writing(self) -> bool:
        """Whether the work in progress has changed something, so a power failure could tear it."""
        return self._work_start is not None and self._work_start < len(self._journal)

    def inode(self, path: str) -> Inode:
        """Return the file at `path`. Raises `FileNotFoundError`."""
        inode = self.names.get(path)
        if inode is None:
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)
        return inode

    def used_bytes(self) -> int:
        """Return the sum of all file sizes."""
        return sum(len(inode.content) for inode in self.names.values())

    # Writing and syncing.

    def begin_work(self) -> None:
        """Start work that a power failure can interrupt between any two of its steps."""
        self._work_start = len(self._journal)

    def end_work(self) -> None:
        """Finish the disk work that `begin_work` started, so that its syncs take effect."""
        self._work_start = None
        self._settle()

    def change(self, change: Change) -> None:
        """Apply a change to the cache. Only a sync guarantees that it survives a power cut."""
        self._journal.append(change)
        if isinstance(change, Naming):
            _rename(self.names, change)
        else:
            _write(change.inode.content, change)

    def sync(self, target: Inode | str) -> None:
        """Make a file or directory durable: at once, or in `end_work` if work is in progress."""
        self._journal.append(_Sync(target))
        if self._work_start is None:
            self._settle()

    def fail_sync(self, target: Inode | str) -> None:
        """Simulate a failed sync: reads still return the changes, but no later sync writes them.

        Linux reports such an error once, and marks the pages as clean.
        """
        for change in self._unsynced():
            if change.owner == target:
                self._journal.remove(change)
                self._lose(change)

    # Power failures.

    def stop_work(self) -> None:
        """Interrupt the work in progress after a random step."""
        if self._work_start is not None:
            issued = self._random.randint(self._work_start, len(self._journal))
            del self._journal[issued:]
            self._work_start = None

    def lose_power(self) -> None:
        """Keep, lose or tear each change that was not synced, and empty the cache."""
        self._settle()
        for change in self._unsynced():
            self._lose(change)
        self._journal.clear()
        self.names.clear()
        self.names.update(self._durable_names)
        for inode in self.names.values():
            inode.content[:] = inode.durable

    # Direct access for tests and faults. These changes are durable without a sync.

    def image(self) -> dict[str, bytes]:
        """Return the files that are on stable storage, as a mapping from path to content."""
        return {path: bytes(inode.durable) for path, inode in self._durable_names.items()}

    def certain_content(self, path: str) -> bytes | None:
        """Return the durable content of a file; None if its name is not durable, or is removed."""
        inode = self._durable_names.get(path)
        return None if inode is None or path not in self.names else bytes(inode.durable)

    def restore(self, image: dict[str, bytes]) -> None:
        """Replace all files by a copy that the method `image` returned earlier."""
        self.names.clear()
        self._durable_names.clear()
        for path, content in image.items():
            self.put(path, content)

    def put(self, path: str, content: bytes) -> None:
        """Add or replace a file."""
        inode = Inode()
        inode.content[:] = inode.durable[:] = content
        self._name(path, inode)

    def forget(self, path: str) -> Callable[[], None]:
        """Remove a file from its directory, and return a function that restores it."""
        inode = self.inode(path)
        del self.names[path]
        self._durable_names.pop(path, None)
        return partial(self._name, path, inode)

    def move(self, source: str, target: str) -> None:
        """Rename a file."""
        inode = self.inode(source)
        for names in (self.names, self._durable_names):
            names.pop(source, None)
            names[target] = inode

    def _name(self, path: str, inode: Inode) -> None:
        self.names[path] = self._durable_names[path] = inode

    # The journal.

    def _settle(self) -> None:
        """Make the journal's synced changes durable, and keep only the unsynced ones in it."""
        pending: list[Change] = []
        for each in self._journal:
            if not isinstance(each, _Sync):
                pending.append(each)
                continue
            changes, pending = pending, []
            for change in changes:
                if change.owner == each.target:
                    self._make_durable(change)
                else:
                    pending.append(change)
        self._journal = [*pending]

    def _unsynced(self) -> list[Change]:
        return [each for each in self._journal if not isinstance(each, _Sync)]

    def _make_durable(self, change: Change) -> None:
        if isinstance(change, Naming):
            _rename(self._durable_names, change)
        else:
            _write(change.inode.durable, change)

    def _lose(self, change: Change) -> None:
        """Decide at random whether an unsynced change survives completely, partly or not at all."""
        fate = self._random.choice(("kept", "lost", "torn"))
        self.lost_changes += fate == "lost"
        self.torn_writes += fate == "torn" and isinstance(change, Write)
        if fate == "kept" or (fate == "torn" and not isinstance(change, Write)):
            self._make_durable(change)
        elif fate == "torn" and isinstance(change, Write):
            for part in self._tear(change):
                self._make_durable(part)

    def _tear(self, write: Write) -> list[Write]:
        """Return the surviving parts of a write: its beginning, or a random subset of pieces.

        Usually a growing file is cut off at some byte. But pages can reach the disk in any order.
        """
        length = len(write.data)
        if self._random.random() < 0.5:
            return [Write(write.inode, write.offset, write.data[: self._random.randint(0, length)])]
        cuts = sorted(self._random.randint(0, length) for _ in range(self._random.randint(1, 3)))
        return [
            Write(write.inode, write.offset + start, write.data[start:stop])
            for start, stop in pairwise([0, *cuts, length])
            if self._random.random() < 0.5
        ]


def _rename(names: dict[str, Inode], change: Naming) -> None:
    for path, inode in change.names.items():
        if inode is None:
            names.pop(path, None)
        else:
            names[path] = inode


def _write(content: bytearray, change: Write | Resize) -> None:
    if isinstance(change, Resize):
        del content[change.size :]
        content.extend(bytes(change.size - len(content)))
        return
    if not change.data:
        return
    if change.offset > len(content):
        # A write beyond the end of the file fills the gap with zeros.
        content.extend(bytes(change.offset - len(content)))
    content[change.offset : change.offset + len(change.data)] = change.data


class FaultyFile(File):
    """An open file of a `FaultyDisk`. After a crash, every method raises EBADF."""

    def __init__(self, disk: "FaultyDisk", inode: Inode) -> None:
        self._disk = disk
        self._inode = inode
        self._life = disk.life
        self._is_open = True

    def _use(self, operation: Operation | None = None) -> None:
        if not self._is_open or self._life != self._disk.life:
            raise OSError(errno.EBADF, os.strerror(errno.EBADF))
        if operation is not None:
            self._disk.take_fault(operation)

    @override
    def size(self) -> int:
        self._use()
        return len(self._inode.content)

    @override
    def read(self, offset: int, length: int) -> bytes:
        self._use("read")
        if not self._disk.has_short_reads:
            return bytes(self._inode.content[offset : offset + length])
        return read_fully(self._read_some, offset, length)

    def _read_some(self, length: int, offset: int) -> bytes:
        length = self._disk.draw_read_length(length)
        return bytes(self._inode.content[offset : offset + length])

    @override
    def write(self, offset: int, data: bytes) -> None:
        self._use("write")
        # A real disk that becomes full also writes what fits before it reports the error. Bytes
        # within the present length of the file need no new space.
        fitting_bytes = max(0, self._disk.available_bytes()) + len(self._inode.content) - offset
        taken = data[: max(0, fitting_bytes)]
        self._disk.volume.change(Write(self._inode, offset, taken))
        if len(taken) < len(data):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    @override
    def truncate(self, size: int) -> None:
        self._use("write")
        self._disk.volume.change(Resize(self._inode, size))

    @override
    def allocate(self, size: int) -> None:
        self._use("write")
        missing = size - len(self._inode.content)
        if missing > self._disk.available_bytes():
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        if missing > 0:
            self._disk.volume.change(Resize(self._inode, size))

    @override
    def sync(self) -> None:
        self._use()
        self._disk.sync(self._inode)

    @override
    def close(self) -> None:
        self._is_open = False


class FaultyDisk(Disk):
    """A disk in memory with faults; see the module's docstring.

    It outlives the node that uses it: to simulate a restart, call `crash` or `kill`, and open a new
    log on the same disk.

    `latency` returns the duration of one `run` call in seconds. `capacity_bytes` limits the sum of
    all file sizes; None means no limit. With `has_short_reads`, single reads can return fewer bytes
    than requested. These three attributes can be changed at any time. `writes`, `syncs`,
    `short_reads` and `failures` count operations; `life` counts crashes and kills.
    """

    def __init__(
        self,
        random: random.Random,
        *,
        latency: Callable[[], float] = lambda: DEFAULT_LATENCY,
        capacity_bytes: int | None = None,
    ) -> None:
        self.latency = latency
        self.capacity_bytes = capacity_bytes
        self.has_short_reads = False
        self.writes = 0
        self.syncs = 0
        self.short_reads = 0
        self.failures = 0
        self.life = 0
        self.volume: Final = Volume(random)
        self.before_naming: Callable[[str, str | None], None] = lambda _source, _target: None
        """Called before each rename, and with None as the target before each removal."""
        self._random = random
        self._directories = {""}
        self._locked: list[str] = []
        self._faults: dict[Operation, tuple[int, int]] = {}
        self._waiting: deque[Callable[[], None]] = deque()
        self._unfinished: deque[asyncio.Future[Any]] = deque()
        self._is_stuck = False
        self._stuck: list[Callable[[], None]] = []
        self._awaiting_writes: list[asyncio.Future[None]] = []

    # The methods of `Disk`.

    @override
    def is_fast(self) -> bool:
        # A write on the event loop takes no virtual time, so no fault can interrupt it.
        has_fault = self._is_stuck or bool(self._awaiting_writes)
        return not has_fault and not self.volume.is_busy and self.latency() < FAST_LATENCY

    @override
    async def run(self, work: Callable[[], ResultT]) -> ResultT:
        loop = asyncio.get_running_loop()
        future: asyncio.Future[ResultT] = loop.create_future()
        life = self.life

        def begin() -> None:
            self.volume.begin_work()
            try:
                result = work()
            except Exception as error:  # noqa: BLE001 - `run` raises it in the waiting task
                end = partial(reject, future, error)
            else:
                end = partial(resolve, future, result)
            if self._awaiting_writes and self.volume.is_writing:
                self._report_write()
            loop.call_later(self.latency(), self._end, life, end)

        self._unfinished.append(future)
        if not self.volume.is_busy:
            begin()
        else:
            self._waiting.append(begin)
        return await future

    def _end(self, life: int, end: Callable[[], None]) -> None:
        """Finish the work in progress and start the next in the queue."""
        if life != self.life:
            return
        if self._is_stuck:
            self._stuck.append(lambda: self._end(life, end))
            return
        self.volume.end_work()
        self._unfinished.popleft()
        end()
        if self._waiting:
            self._waiting.popleft()()

    @override
    def open(self, path: str, *, create: bool = False) -> File:
        inode = self.volume.names.get(path)
        if inode is None:
            if not create or not self.exists(_parent(path)):
                raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)
            inode = Inode()
            self.volume.change(Naming(_parent(path), {path: inode}))
        return FaultyFile(self, inode)

    @override
    def exists(self, path: str) -> bool:
        return path in self.volume.names or path in self._directories

    @override
    def file_id(self, path: str) -> tuple[int, int] | None:
        inode = self.volume.names.get(path)
        if inode is None:
            return (0, 0) if path in self._directories else None
        return 0, id(inode)

    @override
    def names(self, directory: str) -> list[str]:
        paths = [path.rpartition("/") for path in (*self.volume.names, *self._directories)]
        return sorted({name for parent, _, name in paths if parent == directory})

    @override
    def make_directory(self, path: str) -> None:
        while path not in self._directories:
            self._directories.add(path)
            path = _parent(path)

    @override
    def rename(self, source: str, target: str) -> None:
        self.before_naming(source, target)
        moved = [""]
        if source in self._directories:
            # The empty source stays, because a crash can bring its files back.
            self.make_directory(target)
            moved = [f"/{name}" for name in self.names(source)]
        removed: dict[str, Inode | None] = {source + each: None for each in moved}
        added = {target + each: self.volume.inode(source + each) for each in moved}
        self.volume.change(Naming(_parent(target), {**removed, **added}))

    @override
    def remove(self, path: str) -> None:
        self.volume.inode(path)
        self.before_naming(path, None)
        self.volume.change(Naming(_parent(path), {path: None}))

    @override
    def sync_directory(self, path: str) -> None:
        self.sync(path)

    @override
    def free_bytes(self, path: str) -> int:
        return max(0, self.available_bytes())

    @override
    def lock(self, path: str) -> Callable[[], None]:
        if path in self._locked:
            raise DataDirectoryError(f"{_parent(path)} is in use by another process")
        self._locked.append(path)
        life = self.life

        def unlock() -> None:
            if life == self.life:
                self._locked.remove(path)

        return unlock

    # Crashes.

    def kill(self) -> None:
        """End the process that uses the disk. Its files are closed, its locks are released.

        Unsynced data stays in the operating system's cache. Work in progress is finished, and work
        in the queue is dropped.
        """
        self._end_life()
        self.volume.end_work()

    def crash(self) -> None:
        """Simulate a power failure: each change that was not synced is lost, kept or torn."""
        self.volume.stop_work()
        self._end_life()
        self.volume.lose_power()

    def _end_life(self) -> None:
        self.life += 1
        self._locked.clear()
        self._waiting.clear()
        self._stuck.clear()
        while self._unfinished:
            reject(self._unfinished.popleft(), OSError(errno.EIO, "the machine has crashed"))

    async def wait_for_write(self) -> None:
        """Wait until a write is in progress, so that a `crash` can interrupt it."""
        if not self.volume.is_writing:
            future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            self._awaiting_writes.append(future)
            await future

    def _report_write(self) -> None:
        awaiting, self._awaiting_writes = self._awaiting_writes, []
        for future in awaiting:
            resolve(future, None)

    # Faults.

    def fail(self, operation: Operation, error: int, *, count: int = 1) -> None:
        """Make the next `count` operations of a kind fail with an error number (`errno.EIO`)."""
        self._faults[operation] = (error, count)

    def stick(self) -> None:
        """Block the completion of all work until `unstick`, like a device that does not respond."""
        self._is_stuck = True

    def unstick(self) -> None:
        """Undo `stick`, so that the blocked disk operations complete."""
        self._is_stuck = False
        stuck, self._stuck = self._stuck, []
        for end in stuck:
            end()

    def heal(self) -> None:
        """End the effects of `fail` and `stick`."""
        self._faults.clear()
        self.unstick()

    def flip(self, path: str, offset: int, mask: int = 1) -> None:
        """Flip bits of one byte, in the cache and on the disk, like bit rot."""
        inode = self.volume.inode(path)
        for content in (inode.content, inode.durable):
            if offset < len(content):
                content[offset] ^= mask

    def overwrite(self, path: str, offset: int, data: bytes) -> Callable[[], None]:
        """Replace bytes in the cache and on the disk, like a block written to the wrong place.

        Returns a function that restores the previous bytes.
        """
        inode = self.volume.inode(path)
        before = bytes(inode.durable[offset : offset + len(data)])
        inode.replace(offset, data)
        return partial(inode.replace, offset, before)

    def forget(self, path: str) -> Callable[[], None]:
        """Lose a file, as a damaged directory would; return a function that restores the file."""
        return self.volume.forget(path)

    def take_fault(self, operation: Operation) -> None:
        """Count an operation of a `FaultyFile`, and raise the error set by `fail`, if any."""
        if operation == "write":
            self.writes += 1
        elif operation == "sync":
            self.syncs += 1
        error, count = self._faults.get(operation, (0, 0))
        if count > 0:
            self._faults[operation] = (error, count - 1)
            self.failures += 1
            raise OSError(error, os.strerror(error))

    def draw_read_length(self, length: int) -> int:
        """Return how many of `length` bytes a single read returns."""
        if not self.has_short_reads or length < 2 or self._random.random() < 0.5:
            return length
        self.short_reads += 1
        return self._random.randint(1, length - 1)

    def sync(self, target: Inode | str) -> None:
        """Sync a file or directory, unless `fail` has set an error."""
        try:
            self.take_fault("sync")
        except OSError:
            self.volume.fail_sync(target)
            raise
        self.volume.sync(target)

    # Methods with which tests and faults inspect and change the files directly.

    def paths(self) -> list[str]:
        """Return the sorted paths of all files."""
        return sorted(self.volume.names)

    def content(self, path: str) -> bytes:
        """Return a file's current content, including unsynced changes."""
        return bytes(self.volume.inode(path).content)

    def put(self, path: str, content: bytes) -> None:
        """Add or replace a file durably."""
        self.make_directory(_parent(path))
        self.volume.put(path, content)

    def move(self, source: str, target: str) -> None:
        """Rename a file durably."""
        self.volume.move(source, target)

    def image(self) -> dict[str, bytes]:
        """Return the durable content of all files."""
        return self.volume.image()

    def restore(self, image: dict[str, bytes]) -> None:
        """Simulate a power failure, then replace all files by those in `image`."""
        self.crash()
        self.volume.restore(image)

    def used_bytes(self) -> int:
        """Return the sum of all file sizes."""
        return self.volume.used_bytes()

    def available_bytes(self) -> int:
        """Return the free space in bytes."""
        return 2**62 if self.capacity_bytes is None else self.capacity_bytes - self.used_bytes()


def _parent(path: str) -> str:
    return path.rpartition("/")[0]
