r"""The format of snapshot files, and functions that write, verify and read them.

    magic "LIFESNAP", version u32, length u32 of the head
    head      JSON: the cluster, the last entry covered, the membership at that entry, and the terms
    manifest  the number u32 of the blobs that the state names, and their ids in ascending order
    state     a zstd stream (RFC 8878) of the bytes that the state machine produced
    checksum  u32: CRC-32 of everything before it

All integers are little-endian. A backup contains such a file, and nodes send each other the same
bytes, so the checksum protects a snapshot wherever it is stored. The format of the state itself is
defined in `liferaft.replicated`.
"""

import struct
from collections.abc import Iterable, Iterator

import msgspec

from liferaft.errors import DamagedSnapshot
from liferaft.raft.types import Configuration, Snapshot, TermRun
from liferaft.storage.blobs.values import ID_BYTES, NO_BLOBS, Manifest
from liferaft.storage.checksum import checksum
from liferaft.storage.compression import zstd
from liferaft.storage.directory import other_format
from liferaft.storage.disk import Disk, File, sync

MAGIC = b"LIFESNAP"
VERSION = 4

_PRELUDE = struct.Struct("<8sII")
_CHECKSUM = struct.Struct("<I")
_COUNT = struct.Struct("<I")
_HEAD_BYTES_MAX = 1024 * 1024
_ZSTD_LEVEL = 1
"""For small rows, level 3 takes three to five times as long, and saves at most 7 % of the bytes."""
_WINDOW_LOG_MAX = 23
"""A stream declares the memory that its reader needs. Ours need less than these 8 MiB."""
_SLICE_BYTES = 1024 * 1024
SYNC_BYTES = 16 * 1024 * 1024
"""A snapshot file is synced each time this many more bytes have been written to it.

A sync of the log can have to wait until the data of other files is written. Syncing the snapshot at
this interval keeps that wait short.
"""


class SnapshotHead(msgspec.Struct, frozen=True, omit_defaults=True):
    """The head of a snapshot file: the name of its cluster, and the fields of `Snapshot`."""

    cluster_name: str
    index: int
    term: int
    configuration: Configuration
    terms: tuple[TermRun, ...] = ()


class SnapshotContent(msgspec.Struct, frozen=True):
    """The head of a verified file, with its size, its checksum and the blobs that it names."""

    head: SnapshotHead
    size_bytes: int
    checksum: int
    manifest: Manifest = NO_BLOBS

    @property
    def snapshot(self) -> Snapshot:
        """The snapshot as the Raft core describes it."""
        head = self.head
        return Snapshot(
            head.index, head.term, head.configuration, self.size_bytes, self.checksum, head.terms
        )

    def is_file_of(self, offered: Snapshot) -> bool:
        """Return whether this is an offered snapshot. A node of 0.1.0 offers it without terms."""
        return self.snapshot == msgspec.structs.replace(offered, terms=self.head.terms)


class _Writer:
    """Writes a file from start to end and computes its checksum."""

    def __init__(self, file: File, path: str) -> None:
        self._file = file
        self._path = path
        self.size_bytes = 0
        self.checksum = 0
        self._synced_bytes = 0

    def write(self, data: bytes) -> None:
        self._file.write(self.size_bytes, data)
        self.checksum = checksum(data, seed=self.checksum)
        self.size_bytes += len(data)
        if self.size_bytes - self._synced_bytes >= SYNC_BYTES:
            self.sync()

    def sync(self) -> None:
        sync(self._file, self._path)
        self._synced_bytes = self.size_bytes


def write_snapshot(
    disk: Disk, path: str, head: SnapshotHead, state: Iterable[bytes], manifest: Manifest = NO_BLOBS
) -> SnapshotContent:
    """Write a snapshot file and sync it, but not its directory; blocking. Raises `OSError`."""
    file = disk.open(path, create=True)
    try:
        file.truncate(0)
        writer = _Writer(file, path)
        encoded = msgspec.json.encode(head)
        prelude = _PRELUDE.pack(MAGIC, VERSION, len(encoded))
        writer.write(prelude + encoded + _COUNT.pack(len(manifest)) + manifest.joined)
        compressor = zstd.ZstdCompressor(level=_ZSTD_LEVEL)
        for chunk in _slices(state):
            if data := compressor.compress(chunk):
                writer.write(data)
        writer.write(compressor.flush())
        found = writer.checksum
        writer.write(_CHECKSUM.pack(found))
        writer.sync()
        return SnapshotContent(head, writer.size_bytes, found, manifest)
    finally:
        file.close()


def _slices(chunks: Iterable[bytes]) -> Iterator[memoryview]:
    for chunk in chunks:
        view = memoryview(chunk)
        for start in range(0, len(view), _SLICE_BYTES):
            yield view[start : start + _SLICE_BYTES]


def _read_head(file: File, path: str, start: int) -> tuple[SnapshotHead, int]:
    """Return the head and the offset of the manifest, without checking the checksum; blocking.

    Raises `DamagedSnapshot`, `DataDirectoryError` for an unknown format version, and `OSError`.
    """
    prelude = file.read(start, _PRELUDE.size)
    if len(prelude) < _PRELUDE.size:
        raise damaged(path, "it is too short")
    magic, version, length = _PRELUDE.unpack(prelude)
    if magic != MAGIC:
        raise DamagedSnapshot(f"{path} is not a snapshot of liferaft")
    if version != VERSION:
        raise other_format(path, version, VERSION)
    if length > _HEAD_BYTES_MAX:
        raise damaged(path, "its head is too long")
    try:
        head = msgspec.json.decode(file.read(start + _PRELUDE.size, length), type=SnapshotHead)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise damaged(path, f"its head cannot be read ({error})") from error
    return head, start + _PRELUDE.size + length


def _read_manifest(file: File, path: str, offset: int) -> tuple[Manifest, int]:
    """Return the manifest and the offset of the state."""
    size_bytes = ID_BYTES * int.from_bytes(file.read(offset, _COUNT.size), "little")
    start = offset + _COUNT.size
    if start + size_bytes > file.size():
        raise damaged(path, "its manifest is incomplete")
    return Manifest(file.read(start, size_bytes)), start + size_bytes


def verify_snapshot(disk: Disk, path: str, extent: range | None = None) -> SnapshotContent:
    """Check the checksum of a snapshot file and return its content; blocking.

    `extent` has the offsets of a snapshot that is only a part of the file.

    Raises `DamagedSnapshot`, `DataDirectoryError` for an unknown format version, and `OSError`.
    """
    file = disk.open(path)
    try:
        extent = range(file.size()) if extent is None else extent
        if extent.stop > file.size():
            raise damaged(path, "it is too short")
        head, after_head = _read_head(file, path, extent.start)
        end = extent.stop - _CHECKSUM.size
        found = 0
        for offset in range(extent.start, end, _SLICE_BYTES):
            found = checksum(file.read(offset, min(_SLICE_BYTES, end - offset)), seed=found)
        if file.read(end, _CHECKSUM.size) != _CHECKSUM.pack(found):
            raise damaged(path, "its checksum is wrong")
        manifest, _ = _read_manifest(file, path, after_head)
        return SnapshotContent(head, len(extent), found, manifest)
    finally:
        file.close()


def read_state(disk: Disk, path: str, extent: range | None = None) -> Iterator[bytes]:
    """Yield the state from a file that was verified before, in pieces of at most 1 MiB; blocking.

    Raises `DamagedSnapshot` and `OSError`.
    """
    file = disk.open(path)
    try:
        extent = range(file.size()) if extent is None else extent
        _, after_head = _read_head(file, path, extent.start)
        _, start = _read_manifest(file, path, after_head)
        end = extent.stop - _CHECKSUM.size
        decompressor = zstd.ZstdDecompressor(
            options={zstd.DecompressionParameter.window_log_max: _WINDOW_LOG_MAX}
        )
        for offset in range(start, end, _SLICE_BYTES):
            packed = file.read(offset, min(_SLICE_BYTES, end - offset))
            # A slice can expand to 32 GiB.
            while piece := decompressor.decompress(packed, _SLICE_BYTES):
                yield piece
                if decompressor.eof:
                    break
                packed = b""
        if not decompressor.eof:
            raise damaged(path, "its state is incomplete")
    except (zstd.ZstdError, EOFError) as error:
        raise damaged(path, f"its state cannot be decompressed ({error})") from error
    finally:
        file.close()


def damaged(path: str, what: str) -> DamagedSnapshot:
    """Return the error for a damaged snapshot or backup."""
    return DamagedSnapshot(f"{path} is damaged: {what}. Use another copy of it")
