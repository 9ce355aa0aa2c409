"""The real disk, with a measurement of each sync of the log."""

import os
import time
from collections.abc import Callable

from typing_extensions import override

from liferaft.storage.directory import segment_numbers
from liferaft.storage.disk import NEW_SUFFIX, File, SystemDisk, SystemFile
from liferaft.system.files import open_file


class TimedDisk(SystemDisk):
    """Calls `on_sync` with the seconds that a sync of the log took, on the thread of that sync."""

    def __init__(self, on_sync: Callable[[float], None]) -> None:
        super().__init__()
        self._on_sync = on_sync

    @override
    def open(self, path: str, *, create: bool = False) -> File:
        # A segment stays open when it is renamed from its temporary name.
        if not segment_numbers([path.rpartition("/")[2].removesuffix(NEW_SUFFIX)]):
            return super().open(path, create=create)
        flags = os.O_RDWR | (os.O_CREAT if create else 0)
        return _TimedFile(open_file(path, flags), self._on_sync)


class _TimedFile(SystemFile):
    def __init__(self, descriptor: int, on_sync: Callable[[float], None]) -> None:
        super().__init__(descriptor)
        self._on_sync = on_sync

    @override
    def sync(self) -> None:
        began = time.perf_counter()
        super().sync()
        self._on_sync(time.perf_counter() - began)
