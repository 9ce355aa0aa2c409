"""Checks that a data directory has the blobs of its snapshots, before its node can repair them."""

import shutil
from contextlib import closing
from itertools import islice
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from liferaft.storage.blobs.store import BLOBS_DIRECTORY, open_blobs
from liferaft.storage.disk import SystemDisk
from liferaft.storage.snapshots.store import KEPT, valid_snapshots


class BlobCount(NamedTuple):
    """The blobs that the newest snapshots name, and those of them that are missing or wrong."""

    named: int
    lost: int


def count_blobs(data: Path) -> BlobCount:
    """Read the blobs of a node that is down; blocking."""
    disk = SystemDisk()
    snapshots = islice(valid_snapshots(disk, str(data)), KEPT)
    named = sorted({blob for _, content in snapshots for blob in content.manifest})
    # SQLite recovers a file when it opens it. The node must do that itself, so this reads a copy.
    with TemporaryDirectory() as copy:
        if (data / BLOBS_DIRECTORY).exists():
            shutil.copytree(data / BLOBS_DIRECTORY, Path(copy) / BLOBS_DIRECTORY)
        with closing(open_blobs(disk, copy)) as blobs:
            return BlobCount(len(named), len(named) - len(blobs.get(named)))
