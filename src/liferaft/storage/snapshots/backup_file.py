"""The format of backups: `BackupWriter` writes one, and `Backup` reads it.

    magic "LIFEBACK", version u32, length u64 of the snapshot
    snapshot  the bytes of a snapshot file (see `file`)
    records   one for each blob of its manifest, in any order: id, length u32, compressed value

All integers are little-endian. The snapshot has its checksum, each value is checked against its id,
and the manifest says which records must follow. So the file needs no checksum or footer of its own.
"""

import struct
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Final, Protocol, TypeAlias

import msgspec

from liferaft.errors import DamagedSnapshot, DataDirectoryError, StorageError
from liferaft.storage.blobs.store import BLOBS_DIRECTORY, BlobStore, open_blobs
from liferaft.storage.blobs.values import (
    BLOB_BYTES_MAX,
    ID_BYTES,
    BlobId,
    Manifest,
    Verified,
    batches,
    size_of,
    verify,
)
from liferaft.storage.directory import other_format
from liferaft.storage.disk import Disk, File, file_size, read_file, sync
from liferaft.storage.snapshots.file import (
    SYNC_BYTES,
    SnapshotContent,
    SnapshotHead,
    damaged,
    read_state,
    verify_snapshot,
)
from liferaft.storage.snapshots.store import valid_snapshots
from liferaft.system.sizes import size_text

MAGIC: Final = b"LIFEBACK"
VERSION: Final = 2

INCOMPLETE_SUFFIX: Final = ".incomplete"
"""Ends the name of a backup with lost values, so that it never replaces a complete one."""

PROGRESS_INTERVAL: Final = 2.0
"""Seconds between two reports about the progress of a backup."""

_HEADER: Final = struct.Struct("<8sIQ")
_RECORD: Final = struct.Struct(f"<{ID_BYTES}sI")
_LOST: Final = 0xFFFF_FFFF
"""The length in the record of a value that no reachable member had. No bytes follow."""

OnProgress: TypeAlias = Callable[[str], object] | None
CheckSpace: TypeAlias = Callable[[int, int], None]


class Progress:
    """Counts bytes, and reports them in a sentence after each `PROGRESS_INTERVAL`."""

    def __init__(self, label: str, total_bytes: int, show: OnProgress) -> None:
        self._label = label
        self._total_bytes = total_bytes
        self._show = show
        self._done_bytes = 0
        self._shown_at = time.monotonic()

    def add(self, size_bytes: int) -> None:
        """Count bytes that are done."""
        self._done_bytes += size_bytes
        if self._show is not None and time.monotonic() >= self._shown_at + PROGRESS_INTERVAL:
            self._shown_at = time.monotonic()
            done = size_text(self._done_bytes)
            self._show(f"{self._label}: {done} of {size_text(self._total_bytes)}")


class BackupSummary(msgspec.Struct, frozen=True):
    """Describes a backup. `size_bytes` is the size of the file, and `checksum` its snapshot's.

    The state names `values` blobs, which have `value_bytes` before compression. The backup lacks
    `lost_values` of them.
    """

    head: SnapshotHead
    size_bytes: int
    checksum: int
    values: int
    value_bytes: int
    lost_values: int


class BackupWriter:
    """Fills an existing empty file. The methods block, and raise `OSError`.

    No file stays open between two calls, because a cancelled task would close it under a thread.
    `check_space` is called before each write, with the size of the file and the number of new
    bytes. It can end the backup with an exception.
    """

    def __init__(self, disk: Disk, path: str, snapshot_bytes: int, check_space: CheckSpace) -> None:
        self._disk = disk
        self._path = path
        self._snapshot_bytes = snapshot_bytes
        self._check_space = check_space
        self._pieces = [_HEADER.pack(MAGIC, VERSION, snapshot_bytes)]
        self._written_bytes = 0

    def add(self, data: bytes) -> None:
        """Append bytes, such as a piece of the snapshot."""
        self._pieces.append(data)
        if sum(map(len, self._pieces)) >= SYNC_BYTES:
            self.flush()

    def end_snapshot(self) -> Manifest:
        """Verify the snapshot, and return the blobs that must follow. Raises `DamagedSnapshot`."""
        self.flush()
        return verify_snapshot(self._disk, self._path, _extent(self._snapshot_bytes)).manifest

    def add_values(self, values: Mapping[BlobId, bytes | None]) -> None:
        """Append compressed values; None marks a lost one."""
        parts = []
        for blob, packed in values.items():
            if packed is None:
                parts.append(_RECORD.pack(blob, _LOST))
            else:
                parts += [_RECORD.pack(blob, len(packed)), packed]
        self.add(b"".join(parts))

    def flush(self) -> None:
        """Make all bytes durable that were added so far."""
        self._check_space(self._written_bytes, sum(map(len, self._pieces)))
        with closing(self._disk.open(self._path)) as file:
            if file.size() != self._written_bytes:
                raise StorageError(f"another process writes {self._path}: use another name")
            for piece in self._pieces:
                file.write(self._written_bytes, piece)
                self._written_bytes += len(piece)
            sync(file, self._path)
        self._pieces.clear()


class _Values(Protocol):
    """The values of a manifest."""

    def in_order(self) -> Iterable[BlobId]:
        """Return all ids of the manifest, in the order in which reading is fastest."""

    def get(self, ids: list[BlobId]) -> dict[BlobId, Verified]:
        """Return those values that are not lost, for ids that `in_order` has given."""


class _Records:
    """The values in a backup. One that is wrong is damage, and does not count as lost."""

    def __init__(self, file: File, path: str, start: int, manifest: Manifest) -> None:
        self._file = file
        self._path = path
        self._start = start
        self._manifest = manifest
        self._places: dict[BlobId, tuple[int, int]] = {}

    def in_order(self) -> Iterator[BlobId]:
        offset = self._start
        end = self._file.size()
        rest = set(self._manifest)
        while rest:
            if offset + _RECORD.size > end:
                raise damaged(self._path, "it ends before its last large value")
            blob, length = _RECORD.unpack(self._file.read(offset, _RECORD.size))
            offset += _RECORD.size
            if blob not in rest:
                raise damaged(self._path, "it has a large value that its state does not name")
            rest.remove(blob)
            if length != _LOST:
                # Compression adds far less than this to a value that it cannot shorten.
                if length > 2 * min(size_of(blob), BLOB_BYTES_MAX) + 1024:
                    raise damaged(self._path, "the record of a large value is too long")
                self._places[blob] = offset, length
                offset += length
            yield blob
        if offset != end:
            raise damaged(self._path, f"it has {end} bytes instead of {offset}")

    def get(self, ids: list[BlobId]) -> dict[BlobId, Verified]:
        places = self._places
        packed = {blob: self._file.read(*places[blob]) for blob in ids if blob in places}
        found = verify(packed)
        if len(found) < len(packed):
            raise damaged(self._path, "a large value does not fit its hash")
        return found


class _NodeValues:
    """The values of a snapshot in a data directory, whose node may be running."""

    def __init__(self, disk: Disk, path: str, store: BlobStore, manifest: Manifest) -> None:
        self._disk = disk
        self._path = path
        self._store = store
        self._manifest = manifest

    def in_order(self) -> list[BlobId]:
        positions = self._store.positions(list(self._manifest))
        return sorted(self._manifest, key=lambda blob: positions.get(blob, 0))

    def get(self, ids: list[BlobId]) -> dict[BlobId, Verified]:
        found = self._store.get(ids)
        if len(found) < len(ids) and not self._disk.exists(self._path):
            raise DataDirectoryError(
                f"the node has deleted {self._path} and its large values meanwhile. Stop the node,"
                " or take a backup with `liferaft snapshot save`"
            )
        return found


class Backup:
    """A verified snapshot with its values; see `open_backup`. The methods block.

    `lost` has the blobs that the backup lacks. It, `value` and `summary` need a whole
    `read_values` before.
    """

    def __init__(
        self, disk: Disk, path: str, extent: range, content: SnapshotContent, values: _Values
    ) -> None:
        self._disk = disk
        self._path = path
        self._extent = extent
        self._values = values
        self._size_bytes = file_size(disk, path)
        self.content: Final = content
        self.value_bytes: Final = sum(map(size_of, content.manifest))
        self.lost: Final[set[BlobId]] = set()

    def summary(self) -> BackupSummary:
        """Describe the backup."""
        return BackupSummary(
            head=self.content.head,
            size_bytes=self._size_bytes,
            checksum=self.content.checksum,
            values=len(self.content.manifest),
            value_bytes=self.value_bytes,
            lost_values=len(self.lost),
        )

    def state(self) -> Iterator[bytes]:
        """Yield the state in pieces."""
        return read_state(self._disk, self._path, self._extent)

    def read_values(self, label: str, on_progress: OnProgress) -> Iterator[dict[BlobId, Verified]]:
        """Yield all values that are not lost, in batches. Raises `DamagedSnapshot`."""
        progress = Progress(label, self.value_bytes, on_progress)
        for batch in batches(self._values.in_order()):
            found = self._values.get(batch)
            self.lost.update(batch - found.keys())
            yield found
            progress.add(sum(map(size_of, batch)))

    def check_records(self) -> None:
        """Raise `DamagedSnapshot` if the file ends too early, or names wrong values."""
        for _ in self._values.in_order():
            pass

    def verify(self, on_progress: OnProgress = None) -> None:
        """Read all values. Raises `DamagedSnapshot`."""
        for _ in self.read_values("verifying large values", on_progress):
            pass

    def value(self, blob: BlobId) -> bytes | None:
        """Return one value, or None if it is lost."""
        found = self._values.get([blob])
        return found[blob].data if found else None


@contextmanager
def open_backup(disk: Disk, path: str) -> Iterator[Backup]:
    """Open a backup, or a snapshot in a data directory together with the blobs there; blocking.

    Raises `DamagedSnapshot`, `DataDirectoryError` for an unknown format version, and `OSError`.
    """
    header = read_file(disk, path, _HEADER.size)
    if header.startswith(MAGIC):
        extent = _extent(_snapshot_bytes(header, path))
        content = verify_snapshot(disk, path, extent)
        with closing(disk.open(path)) as file:
            records = _Records(file, path, extent.stop, content.manifest)
            yield Backup(disk, path, extent, content, records)
        return
    content = verify_snapshot(disk, path)
    directory = Path(path).absolute().parent.parent
    with closing(open_blobs(disk, str(directory))) as store:
        values = _NodeValues(disk, path, store, content.manifest)
        if content.manifest and not any(map(values.get, batches(content.manifest))):
            raise DamagedSnapshot(
                f"{path} is a node's snapshot without its {len(content.manifest)} large values:"
                f" none is in {directory / BLOBS_DIRECTORY}. Use the snapshot inside its whole data"
                " directory, or a backup from `liferaft snapshot save`"
            )
        yield Backup(disk, path, range(content.size_bytes), content, values)


def is_complete(disk: Disk, path: str) -> bool:
    """Return whether a backup has an intact snapshot and all its records; blocking.

    The values in the records are not read, because that could take minutes.
    """
    try:
        with open_backup(disk, path) as backup:
            backup.check_records()
    except OSError:
        return False
    return not path.endswith(INCOMPLETE_SUFFIX)


def count_missing_values(disk: Disk, directory: str, on_progress: OnProgress) -> int:
    """Return how many blobs of its newest snapshot a data directory lacks; blocking.

    Reads all of them. Raises `DataDirectoryError` and `OSError`.
    """
    newest = next(valid_snapshots(disk, directory), None)
    if newest is None:
        return 0
    path, content = newest
    with closing(open_blobs(disk, directory)) as store:
        values = _NodeValues(disk, path, store, content.manifest)
        backup = Backup(disk, path, range(content.size_bytes), content, values)
        backup.verify(on_progress)
    return len(backup.lost)


def _snapshot_bytes(header: bytes, path: str) -> int:
    if len(header) < _HEADER.size:
        raise damaged(path, "it is too short")
    _, version, size_bytes = _HEADER.unpack(header)
    if version != VERSION:
        raise other_format(path, version, VERSION)
    return int(size_bytes)


def _extent(snapshot_bytes: int) -> range:
    return range(_HEADER.size, _HEADER.size + snapshot_bytes)
