"""Inspection of a data directory without changing it, for `liferaft wal`.

All functions block and only read. `inspect` reads the log exactly as a start of the node does
(recovery.py), and also decodes the entries. So if `inspect` finds no damage, the node can read the
whole log. A damaged log is described up to the damage, and `inspect_after_damage` tells what can
still be recognized after it.
"""

import contextlib
import time
from collections.abc import Callable, Iterator
from typing import Final

import msgspec

from liferaft.errors import DamagedLog, DataDirectoryError, DiskFailed, StorageError
from liferaft.raft.configuration import decoded
from liferaft.raft.types import (
    CONFIGURATION,
    Configuration,
    Entry,
    EntryId,
    HardState,
    Snapshot,
    TermRun,
)
from liferaft.storage.checksum import checksum
from liferaft.storage.directory import (
    Identity,
    read_identity,
    refuse_older_format,
    segment_numbers,
    segment_path,
    unreadable_directory,
)
from liferaft.storage.disk import Disk, file_size, read_file
from liferaft.storage.snapshots.store import newest_valid, snapshot_directory
from liferaft.storage.wal.index import EMPTY
from liferaft.storage.wal.records import (
    RECORD_HEADER_BYTES,
    SEGMENT_HEADER_BYTES,
    Body,
    FormatError,
    RecordHeader,
    decode_body,
    decode_entries,
    decode_record_header,
    decode_segment_header,
)
from liferaft.storage.wal.recovery import Damage, Examined, TornTail, examine, find_record
from liferaft.storage.wal.segment import Position, read_places

ATTEMPTS_MAX: Final = 10
"""How many times `inspect_running` reads a directory that changes or seems to be damaged."""

_PAUSE_FIRST: Final = 0.01
_PAUSE_MAX: Final = 0.2
"""The longest pause between two attempts of `inspect_running`, in seconds. The pause doubles each
time; all pauses take about 1.2 s."""

_READ_BYTES = 1024 * 1024


class RunSummary(msgspec.Struct, frozen=True):
    """Entries from `first` to `last` of one term in a record."""

    term: int
    first: int
    last: int


class RecordSummary(msgspec.Struct, frozen=True):
    """Describes a log record: its location, its length including the header, and its content.

    If `is_valid` is False, only the header is valid, and the content is unknown.
    """

    segment: int
    offset: int
    length: int
    hard_state: HardState | None
    runs: tuple[RunSummary, ...]
    is_valid: bool = True

    @property
    def is_seal(self) -> bool:
        """Whether the record is empty and only proves that the records before it were synced."""
        return self.is_valid and self.hard_state is None and not self.runs


class SegmentSummary(msgspec.Struct):
    """A segment and its records up to the damage, if there is any.

    The records end at offset `end`. `first` and `last` are the lowest and highest index in them,
    replaced entries included; `first` is 0 if there are no entries.
    """

    number: int
    size_bytes: int
    end: int = 0
    records: int = 0
    seals: int = 0
    first: int = 0
    last: int = 0

    def add(self, record: RecordSummary) -> None:
        """Add a record to the counts and the index range of this segment."""
        self.end = record.offset + record.length
        self.records += 1
        self.seals += record.is_seal
        if record.runs:
            self.first = min(self.first or record.runs[0].first, record.runs[0].first)
            self.last = max(self.last, record.runs[-1].last)


class Owner(msgspec.Struct, frozen=True):
    """The node and cluster that a directory belongs to, and the cluster's first configuration."""

    identity: Identity
    configuration: Configuration


class Inspection(msgspec.Struct, frozen=True):
    """The content of a data directory: its newest valid snapshot, and its log up to the damage.

    If the identity is missing or damaged, `owner` is the error that a starting node would raise.
    """

    directory: str
    owner: Owner | DataDirectoryError
    examined: Examined
    segments: tuple[SegmentSummary, ...]
    snapshot: Snapshot | None

    @property
    def hard_state(self) -> HardState:
        """The last term and vote."""
        return self.examined.hard_state

    @property
    def first(self) -> int:
        """The lowest index in the log, or that of its next entry if it is empty."""
        return self.examined.terms.first

    @property
    def last(self) -> int:
        """The highest index in the log, `first - 1` if it is empty."""
        return self.examined.terms.last

    @property
    def runs(self) -> tuple[TermRun, ...]:
        """The terms of the entries."""
        return self.examined.terms.runs

    @property
    def torn(self) -> TornTail | None:
        """An interrupted last write. It is not damage; the next start of the node cuts it off."""
        return self.examined.torn

    @property
    def damage(self) -> Damage | None:
        """The first damage in the log."""
        return self.examined.damage

    @property
    def error(self) -> DamagedLog | None:
        """The error that a node would raise at its start, None if there is no damage."""
        damage = self.examined.error(self.directory)
        if damage is None and isinstance(self.owner, DataDirectoryError):
            return DamagedLog(str(self.owner))
        return damage


class AfterDamage(msgspec.Struct, frozen=True):
    """The highest index and the latest hard state that can be recognized after the damage.

    Later entries and hard states may have existed and become unreadable. `last` is 0 if no entry
    was found. `hard_state` is None unless it is later than the last one before the damage.
    """

    last: int
    hard_state: HardState | None


def inspect(
    disk: Disk, directory: str, *, on_record: Callable[[RecordSummary], None] | None = None
) -> Inspection:
    """Return the content of a data directory. `on_record` is called with each valid record.

    Raises `DataDirectoryError` if `directory` is not a data directory or has an unknown format
    version, and `DiskFailed`.
    """
    segments: dict[int, SegmentSummary] = {}

    def segment_of(number: int) -> SegmentSummary:
        if number not in segments:
            segments[number] = SegmentSummary(
                number, file_size(disk, segment_path(directory, number))
            )
        return segments[number]

    def take(body: Body, position: Position, length: int) -> None:
        # Decode the entries only to validate their lengths, which recovery does not do.
        decode_entries(body)
        record = _summary(body, segment=position.segment, offset=position.offset, length=length)
        segment_of(record.segment).add(record)
        if on_record is not None:
            on_record(record)

    try:
        refuse_older_format(disk, directory)
        for number in segment_numbers(disk.names(directory)):
            segment_of(number)
        newest = newest_valid(disk, directory)
        snapshot = None if newest is None else newest.snapshot
        base = EMPTY if snapshot is None else EntryId(snapshot.term, snapshot.index)
        examined = examine(disk, directory, base=base, on_record=take)
        owner = _owner(disk, directory, has_log=bool(segments))
    except DataDirectoryError:
        raise
    except (FileNotFoundError, NotADirectoryError, PermissionError) as error:
        raise unreadable_directory(directory, error) from error
    except OSError as error:
        raise _unreadable(directory, error) from error
    return Inspection(directory, owner, examined, tuple(segments.values()), snapshot)


def inspect_running(
    disk: Disk, directory: str, *, pause: Callable[[float], None] = time.sleep
) -> Inspection:
    """Return the content of a data directory while its node may be running.

    The node may create, cut or remove files while they are read, and the result would be wrong. So
    the directory is read again, up to `ATTEMPTS_MAX` times, while its file names change or it seems
    to be damaged. Real damage is still reported, because it appears in every attempt. Raises the
    same errors as `inspect`.
    """
    seconds = _PAUSE_FIRST
    for _ in range(ATTEMPTS_MAX - 1):
        before = _file_names(disk, directory)
        with contextlib.suppress(StorageError):
            inspection = inspect(disk, directory)
            if inspection.error is None and _file_names(disk, directory) == before:
                return inspection
        pause(seconds)
        seconds = min(2 * seconds, _PAUSE_MAX)
    return inspect(disk, directory)


def _file_names(disk: Disk, directory: str) -> list[str]:
    snapshots = snapshot_directory(directory)
    return disk.names(directory) + (disk.names(snapshots) if disk.exists(snapshots) else [])


def _owner(disk: Disk, directory: str, *, has_log: bool) -> Owner | DataDirectoryError:
    try:
        return Owner(*read_identity(disk, directory))
    except DataDirectoryError as error:
        if not has_log:
            raise
        return error


def _unreadable(directory: str, error: OSError) -> DiskFailed:
    return DiskFailed(
        f"the log in {directory} could not be read: {error}. Copy the directory to another disk, as"
        " far as it can be read, and inspect the copy"
    )


def read_entries(disk: Disk, inspection: Inspection, first: int, last: int) -> Iterator[Entry]:
    """Yield those entries from `first` to `last` that the log contains.

    Raises `DamagedLog` if the log has changed since the inspection, and `OSError`.
    """
    first, last = max(first, inspection.first), min(last, inspection.last)
    while first <= last:
        places = inspection.examined.places.between(first, last, _READ_BYTES)
        for entry in read_places(disk, inspection.directory, places):
            if first <= entry.index <= last:
                yield entry
        first = places[-1].last + 1


def read_configurations(disk: Disk, inspection: Inspection) -> Iterator[Configuration]:
    """Yield the configuration of the snapshot, and then those in the log.

    Raises the errors of `read_entries`, and `ConfigurationError` for an invalid entry.
    """
    if inspection.snapshot is not None:
        yield inspection.snapshot.configuration
    for entry in read_entries(disk, inspection, inspection.first, inspection.last):
        if entry.kind == CONFIGURATION:
            yield decoded(entry.data)


def records_after_damage(disk: Disk, inspection: Inspection) -> Iterator[RecordSummary]:
    """Yield the records that can be recognized after the last valid one before the damage.

    A record is recognized if its header is valid and names the segment and offset where it was
    found. Its own checksum decides whether it `is_valid`; the chain to the record before it is not
    checked. Raises `OSError`.
    """
    end = inspection.examined.position
    for segment in inspection.segments:
        if segment.number < end.segment:
            continue
        data = read_file(disk, segment_path(inspection.directory, segment.number))
        start = end.offset if segment.number == end.segment else 0
        while (found := find_record(data, segment=segment.number, start=start)) is not None:
            header = decode_record_header(data, found)
            assert header is not None
            yield _summary_at(data, header)
            start = found + RECORD_HEADER_BYTES


def inspect_after_damage(disk: Disk, inspection: Inspection) -> AfterDamage:
    """Return a lower bound for the data that a repair would discard. Raises `DiskFailed`."""
    last, known = 0, inspection.hard_state
    hard_state = known
    try:
        for record in records_after_damage(disk, inspection):
            if record.runs:
                last = max(last, record.runs[-1].last)
            found = record.hard_state
            if found is not None and found.current_term >= hard_state.current_term:
                hard_state = found
        for segment in inspection.segments:
            last = max(last, _last_before(disk, inspection, segment.number))
    except OSError as error:
        raise _unreadable(inspection.directory, error) from error
    return AfterDamage(last, None if hard_state == known else hard_state)


def _last_before(disk: Disk, inspection: Inspection, number: int) -> int:
    """Return the last index before segment `number` if the segment follows the damage, else 0."""
    if number <= inspection.examined.position.segment:
        return 0
    try:
        data = read_file(disk, segment_path(inspection.directory, number), SEGMENT_HEADER_BYTES)
        header = decode_segment_header(data)
    except FormatError:
        return 0
    return header.first - 1 if header is not None and header.number == number else 0


def _summary(body: Body, *, segment: int, offset: int, length: int) -> RecordSummary:
    runs = tuple(RunSummary(run.term, run.first, run.first + run.count - 1) for run in body.runs)
    return RecordSummary(segment, offset, length, body.hard_state, runs)


def _summary_at(data: bytes, header: RecordHeader) -> RecordSummary:
    start = header.offset + RECORD_HEADER_BYTES
    packed = data[start : start + header.length]
    length = RECORD_HEADER_BYTES + len(packed)
    if len(packed) == header.length and checksum(packed, seed=header.previous_crc) == header.crc:
        try:
            body = decode_body(packed)
        except FormatError:
            pass
        else:
            return _summary(body, segment=header.segment, offset=header.offset, length=length)
    return RecordSummary(header.segment, header.offset, length, None, (), is_valid=False)
