"""Helpers that reveal a missing sync."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

from typing_extensions import override

from liferaft.system import files
from liferaft.testing.sim.environment.faulty_disk import FaultyDisk, Naming


def lose_unsynced(disk: FaultyDisk) -> None:
    """Cut the power and lose every unsynced change. `FaultyDisk.crash` keeps some at random."""
    disk.restore(disk.image())


class DiskThatMovesInTwoSteps(FaultyDisk):
    """A disk on which the old name of a moved file can return until its directory is synced.

    On a `FaultyDisk`, the sync of the new directory makes the whole move durable. Here the two
    names are independent, so `crash` can also lose both.
    """

    @override
    def rename(self, source: str, target: str) -> None:
        old_directory = source.rpartition("/")[0]
        new_directory = target.rpartition("/")[0]
        if old_directory == new_directory or source not in self.paths():
            super().rename(source, target)
        else:
            self.volume.change(Naming(new_directory, {target: self.volume.inode(source)}))
            self.volume.change(Naming(old_directory, {source: None}))


@contextmanager
def system_syncs() -> Iterator[list[int]]:
    """Replace the syncs of real files and directories, and collect their inode numbers.

    Use this only for the code that `FaultyDisk` replaces, which no simulated power failure reaches.
    Cutting the power of a real file system needs root and a loop device; `tools.chaos` does that.
    """
    inodes: list[int] = []

    def record(descriptor: int) -> None:
        inodes.append(os.fstat(descriptor).st_ino)

    with (
        patch.object(os, "fdatasync", record, create=True),
        patch.object(files, "sync_all", record),
    ):
        yield inodes
