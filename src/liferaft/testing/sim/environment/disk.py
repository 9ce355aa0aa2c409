"""`Mount`: a wrapper for a simulated disk that rejects all operations once its node has crashed.

The tasks of a crashed node still run to their end in the simulation. A real process cannot write
after it has crashed, so `Mount` rejects the disk operations of these tasks. The disk itself, with
its faults, is `sim.environment.faulty_disk.FaultyDisk`.
"""

import errno
from collections.abc import Callable

from typing_extensions import override

from liferaft.storage.disk import Disk, File, ResultT
from liferaft.testing.sim.environment.faulty_disk import FaultyDisk


class Mount(Disk):
    """A view of a `FaultyDisk` that works only until the node's process crashes.

    File operations such as `open` and `rename` need not check for a crash. Nodes call them only
    inside `run` or after `is_fast` returned True, and both of these methods check.
    """

    def __init__(self, disk: FaultyDisk) -> None:
        self._disk = disk
        self._life = disk.life

    @override
    def is_fast(self) -> bool:
        return self._life == self._disk.life and self._disk.is_fast()

    @override
    def timed(self, write: Callable[[], ResultT]) -> ResultT:
        return self._disk.timed(write)

    @override
    async def run(self, work: Callable[[], ResultT]) -> ResultT:
        return await self._disk.run(self._guarded(work))

    def _guarded(self, work: Callable[[], ResultT]) -> Callable[[], ResultT]:
        def guarded() -> ResultT:
            if self._life != self._disk.life:
                raise OSError(errno.EIO, "the machine has crashed")
            return work()

        return guarded

    @override
    def open(self, path: str, *, create: bool = False) -> File:
        return self._disk.open(path, create=create)

    @override
    def exists(self, path: str) -> bool:
        return self._disk.exists(path)

    @override
    def file_id(self, path: str) -> tuple[int, int] | None:
        return self._disk.file_id(path)

    @override
    def names(self, directory: str) -> list[str]:
        return self._disk.names(directory)

    @override
    def make_directory(self, path: str) -> None:
        self._disk.make_directory(path)

    @override
    def rename(self, source: str, target: str) -> None:
        self._disk.rename(source, target)

    @override
    def remove(self, path: str) -> None:
        self._disk.remove(path)

    @override
    def sync_directory(self, path: str) -> None:
        self._disk.sync_directory(path)

    @override
    def free_bytes(self, path: str) -> int:
        return self._disk.free_bytes(path)

    @override
    def lock(self, path: str) -> Callable[[], None]:
        return self._disk.lock(path)
