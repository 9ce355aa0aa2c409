"""Segments as files: creating them, and writing, reading and checking their records.

All functions block; see `storage.disk`. The log begins a new segment each time it is opened, so a
process only writes to files that it has created. A file of an earlier process may end with bytes of
an interrupted write.
"""

from collections.abc import Sequence

import msgspec

from liferaft.errors import DamagedLog
from liferaft.raft.types import Entry
from liferaft.storage.checksum import checksum
from liferaft.storage.directory import rejoin_advice, segment_path
from liferaft.storage.disk import NEW_SUFFIX, Disk, File, sync, sync_directory
from liferaft.storage.wal.index import Place
from liferaft.storage.wal.records import (
    RECORD_HEADER_BYTES,
    FormatError,
    RecordHeader,
    SegmentHeader,
    decode_body,
    decode_entries,
    decode_record_header,
    encode_record,
    encode_segment_header,
)


class Position(msgspec.Struct, frozen=True):
    """Where the next record will be written, and the crc of the previous record."""

    segment: int
    offset: int
    crc: int


def create_segment(disk: Disk, directory: str, header: SegmentHeader, size: int) -> File:
    """Create a segment of `size` bytes and return it when the file and its name are durable.

    Replaces a segment of the same number that has no record. The call can be repeated after an
    `OSError`.

    The space is allocated now, so that a full disk is noticed here and not in the middle of a
    record, and the size of the file does not change with each record.
    """
    path = segment_path(directory, header.number)
    file = disk.open(path + NEW_SUFFIX, create=True)
    try:
        file.truncate(0)
        file.allocate(size)
        file.write(0, encode_segment_header(header))
        # Sync before renaming, so that a file with the final name always has a header.
        sync(file, path)
        disk.rename(path + NEW_SUFFIX, path)
        sync_directory(disk, directory)
    except BaseException:
        file.close()
        raise
    return file


def drop_segment(disk: Disk, directory: str, number: int) -> None:
    """Remove a segment durably. The call can be repeated after an `OSError`."""
    path = segment_path(directory, number)
    if disk.exists(path):
        disk.remove(path)
    sync_directory(disk, directory)


def finish_segment(disk: Disk, directory: str, position: Position, opened: File | None) -> None:
    """Truncate a segment after its last record to free the unused space, and close its file.

    Truncating needs no sync, because the next segment's header records where this segment ends.
    """
    file = disk.open(segment_path(directory, position.segment))
    try:
        file.truncate(position.offset)
    finally:
        file.close()
        if opened is not None:
            opened.close()


def write_record(directory: str, file: File, position: Position, parts: Sequence[bytes]) -> int:
    """Write a record with the joined `parts` as its body, make it durable, and return its crc."""
    record, crc = encode_record(
        b"".join(parts),
        segment=position.segment,
        offset=position.offset,
        previous_crc=position.crc,
    )
    file.write(position.offset, record)
    sync(file, segment_path(directory, position.segment))
    return crc


def check_record(header: RecordHeader | None, position: Position) -> RecordHeader | None:
    """Return the header if it was written for `position`, else None."""
    if header is None:
        return None
    place = (header.segment, header.offset, header.previous_crc)
    return header if place == (position.segment, position.offset, position.crc) else None


def has_record(disk: Disk, directory: str, position: Position) -> bool:
    """Return whether the header of a record is still at its position. Raises `OSError`."""
    file = disk.open(segment_path(directory, position.segment))
    try:
        header = decode_record_header(file.read(position.offset, RECORD_HEADER_BYTES))
    finally:
        file.close()
    return check_record(header, position) is not None


def read_places(disk: Disk, directory: str, places: Sequence[Place]) -> list[Entry]:
    """Return the entries of the records at `places`, after checking their checksums.

    Raises `DamagedLog` if a record is not what was written, and `OSError`.
    """
    entries: list[Entry] = []
    file: File | None = None
    opened = 0
    try:
        for place in places:
            if file is None or place.segment != opened:
                if file is not None:
                    file.close()
                file = disk.open(segment_path(directory, place.segment))
                opened = place.segment
            record = _read_record(file, directory, place)
            skipped = place.first - record[0].index
            entries += record[skipped : skipped + place.last - place.first + 1]
            if entries[-1].index != place.last:
                raise _changed(directory, place, "the entries of the record have changed")
    finally:
        if file is not None:
            file.close()
    return entries


def _read_record(file: File, directory: str, place: Place) -> list[Entry]:
    header = decode_record_header(file.read(place.offset, RECORD_HEADER_BYTES))
    # Read the body separately from the header. Slicing the body out of a combined read would copy
    # it while holding the GIL, and delay the event loop.
    body = file.read(place.offset + RECORD_HEADER_BYTES, max(place.length - RECORD_HEADER_BYTES, 0))
    if (
        header is None
        or (header.segment, header.offset) != (place.segment, place.offset)
        or header.length != len(body)
        or checksum(body, seed=header.previous_crc) != header.crc
    ):
        raise _changed(directory, place, "the checksum of the record is wrong")
    try:
        return decode_entries(decode_body(body))
    except FormatError as error:
        raise _changed(directory, place, str(error)) from error


def _changed(directory: str, place: Place, what: str) -> DamagedLog:
    """Return the error for a record that was valid when it was written or recovered."""
    path = segment_path(directory, place.segment)
    return damaged(directory, path=path, offset=place.offset, last=place.first - 1, what=what)


def damaged(directory: str, *, path: str, offset: int, last: int, what: str) -> DamagedLog:
    """Return the error for damage in a file of the log, which is intact up to index `last`."""
    return DamagedLog(
        f"{path} is damaged at offset {offset}: {what}. The log is intact up to index {last}, and"
        f" acknowledged entries from {last + 1} on may be lost, so the node does not start."
        f" {rejoin_advice(directory)}"
    )
