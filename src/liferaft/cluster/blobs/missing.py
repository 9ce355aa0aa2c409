"""`MissingBlobs`: the blobs that a node needs but lacks, and whether other members have them."""

from collections.abc import Iterable
from typing import Final

from liferaft.storage.blobs.values import BlobId


class MissingBlobs:
    """Tracks each missing blob until it is stored again or no longer needed.

    Invariant: `failing` is a subset of `lost`, and `lost` is a subset of `ids`.
    """

    def __init__(self) -> None:
        self.ids: Final[dict[BlobId, None]] = {}
        """The blobs that the node's file is known to lack."""
        self.lost: Final[set[BlobId]] = set()
        """The missing blobs that no reachable member could supply in the last search."""
        self.failing: Final[set[BlobId]] = set()
        """Blobs that a query recently needed and no member could supply. For `SEARCH_AGAIN_AFTER`
        seconds, queries that need them fail instead of searching again."""

    def add(self, blob: BlobId) -> None:
        """Note that the file lacks a blob."""
        self.ids[blob] = None

    def note_lost(self, ids: Iterable[BlobId]) -> set[BlobId]:
        """Mark blobs that no member could supply as lost, and return the marked ones.

        Blobs that are no longer missing, for example because they were stored during the search,
        are skipped.
        """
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
