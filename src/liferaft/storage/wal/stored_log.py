"""The durable part of the write-ahead log: writes each batch as one record of the newest segment.

`log.WriteAheadLog` decides what belongs to a `Batch`, and when it is written. `StoredLog` writes
and syncs it, begins a new segment when the present one is full, and drops the segments that a
snapshot covers.
"""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Protocol

from liferaft.errors import DiskFailed
from liferaft.raft.types import Entry, EntryId, HardState
from liferaft.storage.directory import mark_newest_segment, segment_numbers
from liferaft.storage.disk import Disk, File, ResultT, is_full
from liferaft.storage.wal.index import Place, Places, Terms
from liferaft.storage.wal.records import (
    RECORD_HEADER_BYTES,
    SEGMENT_HEADER_BYTES,
    SegmentHeader,
    encode_hard_state,
    entry_parts,
)
from liferaft.storage.wal.recovery import Recovery
from liferaft.storage.wal.segment import (
    Position,
    create_segment,
    drop_segment,
    finish_segment,
    has_record,
    write_record,
)

BATCH_BYTES_MAX = 1024 * 1024
"""A batch with this much data is full, and the next append starts another one.

Writing a megabyte takes about as long as a sync, so larger batches are hardly faster. Large batches
also slow down reads, because a whole record must be read to verify its checksum.
"""

SMALL_BYTES_MAX = 256 * 1024
"""Only a batch with at most this much entry data may be written on the event loop."""


class Batch:
    """Appends that are written as one record. Their entries are consecutive.

    If `base` is given, all entries of the log are discarded first, and the log continues after the
    entry `base`. A batch without appends is a seal.
    """

    def __init__(self, base: EntryId | None = None) -> None:
        self.base = base
        self.mark = 0
        self.hard_state: HardState | None = None
        self.entries: list[Entry] = []
        self.data_bytes = 0

    @property
    def is_full(self) -> bool:
        """Whether the next append must start another batch."""
        return self.data_bytes >= BATCH_BYTES_MAX

    def add(self, mark: int, hard_state: HardState | None, entries: Sequence[Entry]) -> None:
        """Add an append. Its entries replace batched entries with the same or higher indexes."""
        self.mark = mark
        if hard_state is not None:
            self.hard_state = hard_state
        if entries:
            if self.entries and entries[0].index <= self.entries[-1].index:
                del self.entries[max(0, entries[0].index - self.entries[0].index) :]
            self.entries += entries
            for entry in entries:
                self.data_bytes += len(entry.data)

    def parts(self) -> list[bytes]:
        """Return the parts of the record's body."""
        parts = entry_parts(self.entries)
        if self.hard_state is not None:
            parts.insert(0, encode_hard_state(self.hard_state))
        return parts


class Retry(Protocol):
    """Runs work on the disk's thread, and repeats it while the disk is full; see `log`."""

    def __call__(
        self, work: Callable[[], ResultT], /, *, needed_bytes: int = 0
    ) -> Awaitable[ResultT]:
        """Call `work`, which needs `needed_bytes` of free space, until it succeeds.

        Raises `DiskFailed`, and `DiskFull` if there is no space for the first segment.
        """


class StoredLog:
    """The durable part of a log: writes batches to the newest segment and drops old segments.

    `places` maps each entry to its record on disk, and `position` is where the next record will be
    written. `is_sealed` tells whether the last record is a seal. All writes go through `retry`,
    which repeats them while the disk is full.
    """

    def __init__(
        self,
        disk: Disk,
        directory: str,
        recovery: Recovery,
        *,
        segment_bytes: int,
        retry: Retry,
    ) -> None:
        assert segment_bytes > SEGMENT_HEADER_BYTES
        self.places = recovery.places
        self.position = recovery.position
        self.is_sealed = False
        self._disk = disk
        self._directory = directory
        self._segment_bytes = segment_bytes
        self._retry = retry
        self._hard_state = recovery.recovered.hard_state
        self._last_term = recovery.terms.term_at(recovery.terms.last)
        self._segments = recovery.segments
        self._void_before = recovery.void_before
        self._file: File | None = None
        self._last_record: Position | None = None
        self._watched_record: Position | None = None

    @property
    def is_new(self) -> bool:
        """Whether the log has no segment yet, so no write was ever acknowledged."""
        return self.position.segment == 0

    async def begin(self) -> None:
        """Begin a new segment and write a seal, which marks the recovered records as synced."""
        if not self.is_new:
            # Free the unused preallocated space of the last segment first. On a small volume, the
            # new segment may need that space.
            finish = partial(finish_segment, self._disk, self._directory, self.position, None)
            await self._retry(finish)
        await self.begin_segment(self._void_before)
        await self.write(Batch())

    async def write(self, batch: Batch) -> None:
        """Write a batch as one record and make it durable.

        The data is joined and its checksum computed on the disk's thread. On the event loop, this
        work would delay heartbeats too long if values are large.
        """
        parts = batch.parts()
        if self._is_full_with(sum(map(len, parts))):
            await self.begin_segment()
        if self.position.offset == SEGMENT_HEADER_BYTES and batch.hard_state is None:
            # The first record of each segment has the hard state. Otherwise it would be lost when
            # the earlier segments are dropped.
            parts.insert(0, encode_hard_state(self._hard_state))
        body_bytes = sum(map(len, parts))
        assert self._file is not None
        write = partial(write_record, self._directory, self._file, self.position, parts)
        if body_bytes <= SMALL_BYTES_MAX:
            write = partial(self._disk.timed, write)
        crc = await self._retry(write, needed_bytes=RECORD_HEADER_BYTES + body_bytes)
        self._note_written(batch, body_bytes, crc)

    def write_now(self, batch: Batch) -> bool:
        """Write a small batch in this thread, and make it durable. Raises `DiskFailed`.

        Return False if the batch must be passed to `write` instead: it is large, it needs a new
        segment, or the disk is full.
        """
        if batch.base is not None or batch.data_bytes > SMALL_BYTES_MAX:
            return False
        parts = batch.parts()
        body_bytes = sum(map(len, parts))
        if self._is_full_with(body_bytes):
            return False
        assert self._file is not None
        write = partial(write_record, self._directory, self._file, self.position, parts)
        try:
            crc = self._disk.timed(write)
        except DiskFailed:
            raise
        except OSError as error:
            if is_full(error):
                return False
            raise DiskFailed(f"{self._directory} could not be written: {error}") from error
        self._note_written(batch, body_bytes, crc)
        return True

    def _note_written(self, batch: Batch, body_bytes: int, crc: int) -> None:
        position, record_bytes = self.position, RECORD_HEADER_BYTES + body_bytes
        self.position = Position(position.segment, position.offset + record_bytes, crc)
        self.is_sealed = not batch.mark
        self._last_record = position
        if batch.hard_state is not None:
            self._hard_state = batch.hard_state
        if batch.entries:
            self._last_term = batch.entries[-1].term
            place = Place(
                first=batch.entries[0].index,
                last=batch.entries[-1].index,
                segment=position.segment,
                offset=position.offset,
                length=record_bytes,
            )
            self.places.append(place)

    def _is_full_with(self, body_bytes: int) -> bool:
        """Return whether the segment is too full for a record of this size.

        A record that exceeds the segment size gets a segment of its own.
        """
        offset = self.position.offset
        end = offset + RECORD_HEADER_BYTES + body_bytes
        return offset > SEGMENT_HEADER_BYTES and end > self._segment_bytes

    async def begin_segment(self, base: EntryId | None = None) -> None:
        """Begin a new segment. Its header proves how far the previous segment was synced.

        With `base`, the segment also resets the log: all earlier entries are discarded, and the
        next entry follows `base`.
        """
        position = self.position
        end = base or EntryId(self._last_term, self.places.last)
        header = SegmentHeader(
            number=position.segment + 1,
            first=end.index + 1,
            prior_term=end.term,
            previous_end=position.offset,
            previous_crc=position.crc,
            resets_log=base is not None,
        )
        create = partial(create_segment, self._disk, self._directory, header, self._segment_bytes)
        file = await self._retry(create, needed_bytes=self._segment_bytes)
        old, self._file = self._file, file
        self._segments.add(header)
        if header.resets_log:
            self.places = Places(first=header.first)
            self._last_term = header.prior_term
        self.position = Position(header.number, SEGMENT_HEADER_BYTES, position.crc)
        if position.segment > 0:
            await self._retry(partial(finish_segment, self._disk, self._directory, position, old))
        await self._retry(partial(mark_newest_segment, self._disk, self._directory, header.number))

    async def is_in_place(self) -> bool:
        """Return whether all segments exist and a previously written record is still there.

        The check looks for the record that was newest at the previous check. A newer record proves
        nothing: it may have been written after the file was overwritten.
        """
        record, self._watched_record = self._watched_record, self._last_record
        needed = self._segments.numbers

        def check() -> bool:
            if not needed <= set(segment_numbers(self._disk.names(self._directory))):
                return False
            if record is None or record.segment not in needed:
                return True
            return has_record(self._disk, self._directory, record)

        # Run on the same thread as the writer's work, so that the writer cannot drop a segment
        # during the check.
        return await self._disk.run(check)

    async def drop(self, covered: int, terms: Terms) -> None:
        """Remove the segments whose entries are covered by a snapshot, the newest of them first.

        Also removes the dropped entries from `terms`. An interruption leaves a gap in the segment
        numbers, and the next start ignores the segments before the gap. If the oldest segment were
        removed first, the log could begin with a segment that replaces entries of a removed
        segment, and their terms would be unknown.
        """
        header = self._segments.new_beginning(covered, self.places)
        if header is not None:
            if terms.first < header.first:
                terms.drop_before(header.first)
            self.places.drop_before(header.first)
        for number in self._segments.superfluous(header):
            await self._retry(partial(drop_segment, self._disk, self._directory, number))
            self._segments.dropped(number)

    async def close(self) -> None:
        """Close the newest segment. Raises `OSError`."""
        if self._file is not None:
            await self._disk.run(self._file.close)
