"""`BlobMemory`: the blobs in a node's memory.

Commands and queries reach blobs only through this class, which never accesses the disk.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from itertools import chain
from typing import Final

import msgspec

from liferaft.cluster.blobs.missing import MissingBlobs
from liferaft.storage.blobs.values import NO_BLOBS, BlobId, Manifest, Verified, id_of
from liferaft.storage.fork import caches

_MIB: Final = 1024 * 1024


class BlobLimits(msgspec.Struct, frozen=True):
    """The limits of a node's blobs. Only tests and the simulator change them.

    - `cache_bytes`: the size of the cache for values that were read for queries.
    - `unwritten_bytes`: above this, new values are written without waiting for a snapshot. Below
      it, a value that is replaced before the next snapshot is never written.
    - `unwritten_bytes_max`: above this, the node applies no further entries.
    - `scrub_bytes_per_second`, `scrub_pause`: the speed at which the node reads all of its blobs
      to find damage, and the seconds until it begins again.
    """

    cache_bytes: int = 32 * _MIB
    unwritten_bytes: int = 64 * _MIB
    unwritten_bytes_max: int = 128 * _MIB
    scrub_bytes_per_second: float = 2 * _MIB
    scrub_pause: float = 600.0


class Period:
    """The blobs that the state may name between one snapshot and the next.

    `manifest` lists the blobs of the snapshot that begins the period, and `made` the blobs that
    commands have created since. The manifest is empty until that snapshot is stored. Until then,
    the earlier periods are kept, so that their blobs are not deleted.
    """

    def __init__(self, manifest: Manifest = NO_BLOBS) -> None:
        self.manifest = manifest
        self.made: Final[dict[BlobId, None]] = {}


class BlobMemory:
    """The blobs of one state machine.

    Invariant: if the state, or a snapshot that is being written, names a blob, one of the `periods`
    lists it. Each such blob is in `unwritten`, or was written to the disk.
    """

    def __init__(self) -> None:
        self.limits = BlobLimits()
        self.periods: Final = [Period()]
        self.unwritten: Final[OrderedDict[BlobId, bytes]] = OrderedDict()
        self.unwritten_bytes = 0
        self.missing: Final = MissingBlobs()
        self.is_used: Final = asyncio.Event()
        """Set when the node gets its first blob. The scrub, the repair and the extra snapshots wait
        for this event, so that they cost nothing on a node without blobs."""
        # The three hooks are set later. The recovery needs this object before the driver exists,
        # and the parts that set them need the driver.
        self.request: Callable[[BlobId], None] = lambda _: None
        """Asks the `BlobKeeper` to read a blob in the background. The keeper then calls
        `loaded`."""
        self.on_loaded: Callable[[], None] = lambda: None
        """Wakes the node's waiting queries."""
        self.on_resized: Callable[[], None] = lambda: None
        """Tells the `BlobWriter` that `unwritten_bytes` has changed. Above the limits, the writer
        begins to write blobs, or also pauses the applying of log entries."""
        self._cache: OrderedDict[BlobId, bytes] = OrderedDict()
        self._cached_bytes = 0
        self._is_in_snapshot = False
        caches.add(self)

    def free_in_child(self) -> None:
        """Free all values in a forked child, which needs only ids for a snapshot or a digest."""
        self.unwritten.clear()
        self._cache.clear()

    def add(self, data: bytes) -> BlobId:
        """Keep a value that a command has made, and return its id."""
        blob = id_of(data)
        self.is_used.set()
        # Treat the blob as new even if it is on disk, because the writer may be deleting that copy.
        self.periods[-1].made[blob] = None
        self.missing.remove(blob)
        if blob not in self.unwritten:
            self.unwritten[blob] = data
            self.unwritten_bytes += len(data)
            self.on_resized()
        return blob

    def find(self, blob: BlobId) -> bytes | None:
        """Return a value if it is in memory."""
        if blob in self._cache:
            self._cache.move_to_end(blob)
            return self._cache[blob]
        return self.unwritten.get(blob)

    def loaded(self, values: Mapping[BlobId, Verified]) -> None:
        """Cache values that were requested, and wake the queries that wait for blobs."""
        # Evict old values before adding the new ones. In the other order, a new value could be
        # evicted before its query has read it.
        while self._cached_bytes > self.limits.cache_bytes:
            self._cached_bytes -= len(self._cache.popitem(last=False)[1])
        for blob, value in values.items():
            if blob not in self._cache:
                self._cache[blob] = value.data
                self._cached_bytes += len(value.data)
        self.on_loaded()

    def drop(self, ids: Iterable[BlobId]) -> None:
        """Free unwritten values that are on disk now, or that nothing names."""
        for blob in ids:
            self.unwritten_bytes -= len(self.unwritten.pop(blob, b""))
        self.on_resized()

    def is_needed(self, blob: BlobId) -> bool:
        """Return whether the state may name a blob."""
        return any(blob in each.made or blob in each.manifest for each in self.periods)

    def needed(self) -> Iterator[BlobId]:
        """Return the blobs that the state may name at the time of this call; some may repeat."""
        return chain(*[chain(each.manifest, list(each.made)) for each in self.periods])

    @contextmanager
    def snapshot(self) -> Iterator[Period]:
        """Begin a new period, because a snapshot of the current state is being taken.

        Inside the `with` block, the caller must store the snapshot and set the period's `manifest`.
        If the block succeeds, the earlier periods are forgotten.
        """
        period = Period()
        self.periods.append(period)
        self._is_in_snapshot = True
        try:
            yield period
        except BaseException:
            # The snapshot has failed, so merge its period into the previous one. Otherwise periods
            # would pile up, because snapshots on a full disk can fail for days.
            self.periods[self.periods.index(period) - 1].made.update(period.made)
            self.periods.remove(period)
            raise
        finally:
            self._is_in_snapshot = False
        self._forget_before(period)

    def installed(self, manifest: Manifest) -> None:
        """Note that a snapshot from the disk has replaced the state."""
        self.periods.append(Period(manifest))
        if manifest:
            self.is_used.set()
        if not self._is_in_snapshot:
            self._forget_before(self.periods[-1])

    def _forget_before(self, period: Period) -> None:
        del self.periods[: self.periods.index(period)]
        self.drop(set(self.unwritten).difference(*(each.made for each in self.periods)))
