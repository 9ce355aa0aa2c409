"""`MissingBlobs`: the blobs that a node needs and lacks, and what its members have answered."""

from collections.abc import Iterable
from typing import Final

from liferaft.storage.blobs.values import BlobId


class MissingBlobs:
    """Invariant: `failing` is a part of `lost`, and `lost` a part of `ids`."""

    def __init__(self) -> None:
        self.ids: Final[dict[BlobId, None]] = {}
        """The blobs that the node's file is known to lack."""
        self.lost: Final[set[BlobId]] = set()
        """Those that no reachable member had at the last attempt."""
        self.failing: Final[set[BlobId]] = set()
        """Those for which a query has just made that attempt. Only they let queries fail."""

    def add(self, blob: BlobId) -> None:
        """Note that the file lacks a blob."""
        self.ids[blob] = None

    def note_lost(self, ids: Iterable[BlobId]) -> set[BlobId]:
        """Note that no member had some blobs. Return those that were not stored meanwhile."""
        lost = self.ids.keys() & ids
        self.lost.update(lost)
        return lost

    def note_found(self, blob: BlobId) -> None:
        """Note that a member has a blob."""
        self.lost.discard(blob)
        self.failing.discard(blob)

    def remove(self, blob: BlobId) -> None:
        """Forget a blob that the node has again, or no longer needs."""
        self.ids.pop(blob, None)
        self.note_found(blob)
