"""The id of a blob, the form in which its value is stored and sent, and sets of ids."""

import hashlib
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Mapping
from itertools import islice
from typing import Final, NamedTuple, Self, TypeAlias, TypeVar

import msgspec

from liferaft.storage.compression import zstd

ItemT = TypeVar("ItemT")

BlobId: TypeAlias = bytes
"""The first 28 bytes of a value's SHA-256, and its size as a big-endian u32."""

ID_BYTES: Final = 32
_SIZE_BYTES: Final = 4

BLOB_BYTES_MAX: Final = 16 * 1024 * 1024
"""A reader takes a larger value for damage. The store of actors accepts only 1 MiB."""

BATCH_BYTES: Final = 8 * 1024 * 1024
"""The values of one write. Each write needs a sync, which can take some tenths of a second."""

BATCH_ITEMS: Final = 4096
"""The ids that are handled in one step, which then holds the GIL for a few milliseconds."""

_ZSTD_LEVEL: Final = 1
"""Each node compresses each blob, and no command waits for a smaller file."""


def id_of(data: bytes) -> BlobId:
    """Return the id of a value."""
    digest = hashlib.sha256(data).digest()
    return digest[: ID_BYTES - _SIZE_BYTES] + len(data).to_bytes(_SIZE_BYTES)


def size_of(blob: BlobId) -> int:
    """Return the size of a blob's value in bytes, before compression."""
    return int.from_bytes(blob[-_SIZE_BYTES:])


class Verified(NamedTuple):
    """A value that fits its id. `packed` is the compressed form of `data`."""

    data: bytes
    packed: bytes


def pack(values: Mapping[BlobId, bytes]) -> dict[BlobId, bytes]:
    """Compress each value. Disks, transfers and backups all have this form."""
    compressor = zstd.ZstdCompressor(level=_ZSTD_LEVEL)
    return {
        blob: compressor.compress(data, compressor.FLUSH_FRAME) for blob, data in values.items()
    }


def verify(found: Mapping[BlobId, bytes | None]) -> dict[BlobId, Verified]:
    """Return those of the compressed values that are present and fit their ids."""
    right = {}
    for blob, packed in found.items():
        data = None if packed is None else _decompress(packed, size_of(blob))
        if packed is not None and data is not None and id_of(data) == blob:
            right[blob] = Verified(data, packed)
    return right


def _decompress(packed: bytes, size_bytes: int) -> bytes | None:
    try:
        # A damaged or forged value could expand to any size, and a forged id can declare 4 GiB.
        return zstd.ZstdDecompressor().decompress(packed, min(size_bytes + 1, BLOB_BYTES_MAX))
    except zstd.ZstdError:
        return None


def packed_forms(values: Mapping[BlobId, Verified]) -> dict[BlobId, bytes]:
    """Return the compressed form of each value."""
    return {blob: value.packed for blob, value in values.items()}


def batches(ids: Iterable[BlobId], bytes_max: int = BATCH_BYTES) -> Iterator[list[BlobId]]:
    """Yield the ids in lists whose values have at most `bytes_max`, or that have only one."""
    batch: list[BlobId] = []
    size_bytes = 0
    for blob in ids:
        size_bytes += size_of(blob)
        if batch and (size_bytes > bytes_max or len(batch) == BATCH_ITEMS):
            yield batch
            batch = []
            size_bytes = size_of(blob)
        batch.append(blob)
    if batch:
        yield batch


def chunks(items: Iterable[ItemT], count: int = BATCH_ITEMS) -> Iterator[list[ItemT]]:
    """Yield the items in lists of at most `count`."""
    rest = iter(items)
    while page := list(islice(rest, count)):
        yield page


class Manifest(msgspec.Struct, frozen=True):
    """The blobs that a state names.

    `joined` has their ids in ascending order. A set would need four times as much memory.
    """

    joined: bytes = b""

    @classmethod
    def of(cls, ids: Iterable[BlobId]) -> Self:
        """Return the manifest with these ids."""
        return cls(b"".join(sorted(set(ids))))

    def __len__(self) -> int:
        return len(self.joined) // ID_BYTES

    def __iter__(self) -> Iterator[BlobId]:
        return map(self._id_at, range(len(self)))

    def __contains__(self, blob: BlobId) -> bool:
        return self._id_at(bisect_left(range(len(self)), blob, key=self._id_at)) == blob

    def between(self, first: BlobId, last: BlobId) -> Iterator[BlobId]:
        """Yield the ids from `first` through `last`."""
        start = bisect_left(range(len(self)), first, key=self._id_at)
        end = bisect_right(range(len(self)), last, key=self._id_at)
        return map(self._id_at, range(start, end))

    def _id_at(self, number: int) -> BlobId:
        return self.joined[number * ID_BYTES : (number + 1) * ID_BYTES]


NO_BLOBS: Final = Manifest()
