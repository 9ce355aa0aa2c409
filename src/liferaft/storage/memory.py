"""`MemoryDisk`: files in the memory of the process, for a node without a data directory."""

import asyncio
import errno
import os
import posixpath
import sys
from collections.abc import Callable

from typing_extensions import override

from liferaft.storage.disk import Disk, File, ResultT


class MemoryFile(File):
    """A file of a `MemoryDisk`."""

    def __init__(self) -> None:
        self._content = bytearray()

    @override
    def size(self) -> int:
        return len(self._content)

    @override
    def read(self, offset: int, length: int) -> bytes:
        return bytes(self._content[offset : offset + length])

    @override
    def write(self, offset: int, data: bytes) -> None:
        self.allocate(offset)
        self._content[offset : offset + len(data)] = data

    @override
    def truncate(self, size: int) -> None:
        del self._content[size:]
        self.allocate(size)

    @override
    def allocate(self, size: int) -> None:
        self._content += bytes(max(0, size - len(self._content)))

    @override
    def sync(self) -> None:
        """Do nothing: there is no stable storage."""

    @override
    def close(self) -> None:
        """Do nothing: the file has no descriptor."""


class MemoryDisk(Disk):
    """A disk for one node, whose content is lost when the process ends.

    All work runs on the event loop. This includes writing snapshots, because a forked process would
    change only its own copy of the files.
    """

    def __init__(self) -> None:
        # A directory is stored as an empty file, which gives it a name and an id.
        self._files: dict[str, MemoryFile] = {}

    @override
    def is_fast(self) -> bool:
        return True

    @override
    async def run(self, work: Callable[[], ResultT]) -> ResultT:
        result = work()
        await asyncio.sleep(0)  # a task that uses the disk in a loop must let other tasks run
        return result

    async def close(self) -> None:
        """Discard all files."""
        self._files.clear()

    @override
    def open(self, path: str, *, create: bool = False) -> MemoryFile:
        if path not in self._files:
            if not create:
                raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)
            self._files[path] = MemoryFile()
        return self._files[path]

    @override
    def exists(self, path: str) -> bool:
        return path in self._files

    @override
    def file_id(self, path: str) -> tuple[int, int] | None:
        return (0, id(self._files[path])) if path in self._files else None

    @override
    def names(self, directory: str) -> list[str]:
        paths = map(posixpath.split, self._files)
        return sorted(name for parent, name in paths if parent == directory)

    @override
    def make_directory(self, path: str) -> None:
        self.open(path, create=True)

    @override
    def rename(self, source: str, target: str) -> None:
        file = self.open(source)
        del self._files[source]
        self._files[target] = file

    @override
    def remove(self, path: str) -> None:
        self.open(path)  # raises FileNotFoundError
        del self._files[path]

    @override
    def sync_directory(self, path: str) -> None:
        """Do nothing: there is no stable storage."""

    @override
    def free_bytes(self, path: str) -> int:
        return sys.maxsize

    @override
    def lock(self, path: str) -> Callable[[], None]:
        """Create the lock file. No other process can reach this disk, so nothing is locked."""
        return self.open(path, create=True).close
