"""Recovery: reads the log when it is opened, and distinguishes torn writes from damage.

`recover` returns everything that was ever reported as stored, or raises `DamagedLog`. It reads the
segments in order and checks that each record follows the one before it (see records.py). Where this
chain ends, there are three cases:

- Only zeros follow. The log was closed, or the node stopped between two writes.
- Other bytes follow, but no valid record header. The last write was interrupted. It was never
  reported as stored, so it is cut off (`TornTail`).
- A valid record follows, or the header of the next segment shows that the current segment was
  longer. Each write begins only after the sync of the write before it, so the missing part was
  synced, and perhaps acknowledged. Such a log is damaged. The log is refused, because a node that
  forgets acknowledged entries can help to elect a leader that lacks them (Alagappan et al.,
  "Protocol-Aware Recovery for Consensus-Based Storage", FAST 2018).

So each record proves that everything before it was synced. To prove that the last record was synced
too, the log writes a seal, an empty record, when it starts, when it closes, and when it has been
idle for a short time. One case remains undetected: if the last record is damaged after its sync,
and the node stops before the seal is written, the record looks like an interrupted write and is cut
off. To detect this, every acknowledgement would have to wait for a second sync.

If the log lacks the last entry of the newest snapshot, all entries of the log are discarded, and
the next segment resets the log. This happens in two cases. Either the node fetched a snapshot and
stopped before it had reset its log, or its own snapshot covers entries that were not yet written to
the log.

The last record is written and synced again before recovery returns its content. If only the process
crashed, the record may have been read from the system's cache, and it may not be on the disk: after
a failed sync, the cache keeps the data, but no later sync writes it.

`examine` reads a log in the same way for `liferaft wal`, but changes nothing, and returns the first
damage instead of raising it.
"""

from collections.abc import Callable, Sequence

import msgspec
from msgspec.structs import replace

from liferaft.errors import DamagedLog, DataDirectoryError, DiskFailed
from liferaft.raft.types import CONFIGURATION, NOOP, Entry, EntryId, HardState, TermRun, run_from
from liferaft.storage.checksum import checksum
from liferaft.storage.directory import marked_segment, segment_numbers, segment_path
from liferaft.storage.disk import Disk, read_file, sync, sync_directory
from liferaft.storage.wal.index import Place, Places, Segments, Terms
from liferaft.storage.wal.records import (
    RECORD_HEADER_BYTES,
    RECORD_MAGIC,
    SEGMENT_HEADER_BYTES,
    Body,
    FormatError,
    Run,
    SegmentHeader,
    decode_body,
    decode_entries,
    decode_record_header,
    decode_segment_header,
)
from liferaft.storage.wal.segment import Position, check_record, damaged, read_places


class TornTail(msgspec.Struct, frozen=True):
    """An interrupted last write, which was cut off. It had not been reported as stored.

    The write began at `offset` of the file `path` and left up to `length` bytes. `last` is the
    index of the last entry before it.
    """

    path: str
    offset: int
    length: int
    last: int


class Recovered(msgspec.Struct, frozen=True):
    """The content of an opened log, as the Raft core needs it.

    The log has the entries from `first` to `last`; an empty log has `last == first - 1`. `runs` and
    `prior_term`, the term of the entry before `first`, give their terms. `tail` has the last
    entries, as many as fit into `tail_bytes`, but at least one unless the log is empty.
    `configurations` has all entries that change the membership.
    """

    hard_state: HardState
    first: int
    last: int
    runs: tuple[TermRun, ...]
    tail: tuple[Entry, ...]
    torn: TornTail | None
    configurations: tuple[Entry, ...] = ()
    prior_term: int = 0


class Recovery(msgspec.Struct):
    """The result of recovery: the log's content, and the state needed to append to the log.

    If `void_before` is set, the next segment discards all entries, and the log continues after the
    entry `void_before`.
    """

    recovered: Recovered
    terms: Terms
    places: Places
    position: Position
    segments: Segments
    void_before: EntryId | None


class Damage(msgspec.Struct, frozen=True):
    """The location and description of the first damage in a log, which may be a missing file.

    If it `is_covered`, the newest snapshot makes this segment and the earlier ones superfluous.
    """

    segment: int
    offset: int
    what: str
    is_covered: bool = False


class Examined(msgspec.Struct, frozen=True):
    """The content of a log up to its first damage, or to its end.

    `position` is the end of the last valid record; its segment is 0 if there is no valid segment.
    """

    hard_state: HardState
    terms: Terms
    places: Places
    position: Position
    torn: TornTail | None
    damage: Damage | None

    def error(self, directory: str) -> DamagedLog | None:
        """Return the error that a node raises for the damage, None if there is none."""
        if self.damage is None:
            return None
        path = segment_path(directory, self.damage.segment)
        if self.damage.is_covered:
            return DamagedLog(
                f"{path} is damaged at offset {self.damage.offset}: {self.damage.what}. The newest"
                " snapshot has all entries of this file, so the node does not need it. Move all"
                f" log files up to and including {path.rpartition('/')[2]} out of {directory}, and"
                " start the node"
            )
        return damaged(
            directory,
            path=path,
            offset=self.damage.offset,
            last=self.terms.last,
            what=self.damage.what,
        )


OnRecord = Callable[[Body, Position, int], None]
"""Called with each valid record: its body, its place, and its length. May raise `FormatError`."""


def hard_state_follows(earlier: HardState, later: HardState) -> bool:
    """Return whether `later` may follow `earlier`: no lower term, no changed vote within a term."""
    if later.current_term != earlier.current_term:
        return later.current_term > earlier.current_term
    return earlier.voted_for is None or earlier.voted_for == later.voted_for


def recover(
    disk: Disk,
    directory: str,
    *,
    base: EntryId,
    tail_bytes: int,
) -> Recovery:
    """Read the log in a directory; blocking. See the module's docstring.

    `base` is the last entry that the newest snapshot covers; the log's first index must be at most
    `base.index + 1`. Raises `DamagedLog`, `DataDirectoryError` for an unknown format version, and
    `DiskFailed`.
    """
    try:
        return _Reader(disk, directory, base).read_all(tail_bytes)
    except (DamagedLog, DiskFailed, DataDirectoryError):
        raise
    except OSError as error:
        raise DiskFailed(f"the log in {directory} could not be read: {error}") from error


def examine(
    disk: Disk, directory: str, *, base: EntryId, on_record: OnRecord | None = None
) -> Examined:
    """Read a log up to its first damage, as `recover` does; blocking, changes nothing.

    `on_record` is called with each valid record, in order. Raises `DataDirectoryError` for an
    unknown format version, and `OSError`.
    """
    return _Reader(disk, directory, base, on_record).examine()


class _Damaged(Exception):
    """Damage was found. Caught within this module."""

    def __init__(self, damage: Damage) -> None:
        super().__init__(damage)
        self.damage = damage


class _Reader:
    """One pass over all segments."""

    def __init__(
        self,
        disk: Disk,
        directory: str,
        base: EntryId,
        on_record: OnRecord | None = None,
    ) -> None:
        self._disk = disk
        self._directory = directory
        self._base = base
        self._on_record = on_record
        self._hard_state = HardState()
        self._segments: list[SegmentHeader] = []
        self._strays: list[int] = []
        self._reset(self._base)
        self._position = Position(segment=0, offset=0, crc=0)
        self._torn: TornTail | None = None
        # The offset and bytes of the last record read in the current segment. If the segment has no
        # record, they are the offset and bytes of its header.
        self._newest: tuple[int, bytes] | None = None
        # The value that `_newest` had at the end of the previous segment.
        self._newest_before: tuple[int, bytes] | None = None

    def read_all(self, tail_bytes: int) -> Recovery:
        damage = self.examine().error(self._directory)
        if damage is not None:
            raise damage
        void_before = self._forget_empty_segment()
        self._write_newest_again()
        if not self._holds(self._base):
            void_before = self._base
            self._reset(self._base)
        recovered = Recovered(
            hard_state=_at_least(self._hard_state, self._base.term),
            first=self._terms.first,
            last=self._terms.last,
            runs=self._terms.runs,
            tail=self._read_tail(tail_bytes),
            torn=self._torn,
            configurations=tuple(self._configurations),
            prior_term=self._terms.prior_term,
        )
        return Recovery(
            recovered,
            self._terms,
            self._places,
            self._position,
            Segments(self._segments, self._strays),
            void_before,
        )

    def _forget_empty_segment(self) -> EntryId | None:
        """If the newest segment has no record, let the log create it again.

        After a failed sync of the directory, the name of that segment may be in the cache only,
        where no later sync writes it. The segment's header records where the previous segment ends.
        Recovery has verified that offset, and the new header will record it again.

        If the empty segment reset the log, return the entry after which the log continued, so that
        the new segment repeats the reset. Otherwise return None.
        """
        if not self._segments or self._position.offset > SEGMENT_HEADER_BYTES:
            return None
        last = self._segments.pop()
        self._position = Position(last.number - 1, last.previous_end, last.previous_crc)
        self._newest = self._newest_before
        return EntryId(last.prior_term, last.first - 1) if last.resets_log else None

    def _reset(self, base: EntryId) -> None:
        """Forget all entries, and expect the one after `base` next."""
        self._terms = Terms(first=base.index + 1, prior_term=base.term)
        self._places = Places(first=base.index + 1)
        self._configurations: list[Entry] = []

    def _holds(self, base: EntryId) -> bool:
        terms = self._terms
        is_within = terms.first - 1 <= base.index <= terms.last
        return is_within and terms.term_at(base.index) == base.term

    def examine(self) -> Examined:
        """Read everything up to the first damage."""
        examined = self.read_after(0)
        if examined.damage is None or not self._is_covered(examined.damage.segment):
            return examined
        return replace(examined, damage=replace(examined.damage, is_covered=True))

    def _is_covered(self, number: int) -> bool:
        """Return whether the log can continue from the snapshot without the segments up to here.

        The headers cannot show that, because a later record may replace entries of this segment.
        Raises `DataDirectoryError` if a later segment has an unknown format version.
        """
        has_snapshot = self._base.index > 0
        if not has_snapshot:
            return False
        rest = self._read_past_damage(number)
        if rest.damage is None:
            # The node needs one valid segment, because the snapshot lacks the term and the vote.
            return rest.position.segment > 0
        # The rest needs a repair too. If it has entries after the snapshot, that will lose less.
        return rest.terms.last > self._base.index

    def _read_past_damage(self, damaged: int) -> Examined:
        """Read the log without the segments up to `damaged`.

        Later damaged segments are left out too, until an entry after the snapshot has been read.
        """
        rest = self._read_anew_after(damaged)
        # Each round must leave out a further segment. Otherwise the loop would not end if the
        # newest segment is missing, because that is reported even after it was left out.
        while (
            rest.damage is not None
            and rest.damage.segment > damaged
            and rest.terms.last <= self._base.index
        ):
            damaged = rest.damage.segment
            rest = self._read_anew_after(damaged)
        return rest

    def _read_anew_after(self, skipped: int) -> Examined:
        # A reader makes only one pass.
        return _Reader(self._disk, self._directory, self._base).read_after(skipped)

    def read_after(self, skipped: int) -> Examined:
        """Read the segments with higher numbers than `skipped`, up to the first damage."""
        headers, damage = self._read_headers(skipped)
        self._segments = headers
        try:
            for header, following in zip(headers, [*headers[1:], None], strict=False):
                self._read_segment(header, following)
            self._check_hard_state(headers)
        except _Damaged as earlier:
            damage = earlier.damage
        return Examined(
            self._hard_state, self._terms, self._places, self._position, self._torn, damage
        )

    # Headers of segments.

    def _read_headers(self, skipped: int) -> tuple[list[SegmentHeader], Damage | None]:
        """Return the headers of the segments in order, up to a gap or a damaged header."""
        names = self._disk.names(self._directory)
        numbers = [number for number in segment_numbers(names) if number > skipped]
        newest = marked_segment(names)
        headers: list[SegmentHeader] = []
        try:
            for number in numbers:
                expected = headers[-1].number + 1 if headers else 1
                is_last = number == numbers[-1]
                # The marker is written after the header was synced.
                is_marked = number <= newest
                can_be_torn = is_last and number == expected and not is_marked
                header = self._read_header(number, can_be_torn=can_be_torn)
                if header is None:
                    continue
                if number != expected:
                    # Segments that a snapshot covers are dropped, the newest of them first. If the
                    # dropping was interrupted, the numbers have a gap, and the segments before the
                    # gap are obsolete.
                    has_snapshot = self._base.index > 0
                    follows_snapshot = has_snapshot and header.first <= self._base.index + 1
                    if not follows_snapshot and (headers or self._base.index == 0):
                        return headers, Damage(expected, 0, "the file is missing")
                    self._strays += [each.number for each in headers]
                    headers.clear()
                if not headers:
                    self._begin_with(header)
                headers.append(header)
        except _Damaged as damaged:
            return headers, damaged.damage
        if newest > max(numbers, default=0):
            return headers, Damage(newest, 0, "the file is missing")
        return headers, None

    def _begin_with(self, header: SegmentHeader) -> None:
        if header.first > self._base.index + 1:
            raise _Damaged(Damage(header.number, 0, "the segments before this one are missing"))
        self._reset(EntryId(header.prior_term, header.first - 1))
        self._position = Position(header.number, header.previous_end, header.previous_crc)

    def _read_header(self, number: int, *, can_be_torn: bool) -> SegmentHeader | None:
        """Return a segment's header, or None if its creation was interrupted."""
        path = segment_path(self._directory, number)
        data = self._read_file(number, SEGMENT_HEADER_BYTES)
        try:
            header = decode_segment_header(data)
        except FormatError as error:
            raise DataDirectoryError(
                f"{path} has {error}: use the version that wrote it"
            ) from error
        if header is not None and header.number == number:
            return header
        # A segment's header is synced before its first record is written. So if the segment
        # contains a record, its invalid header is damage and not an interrupted write.
        whole = self._read_file(number)
        if not can_be_torn or find_record(whole, segment=number, start=0) is not None:
            raise _Damaged(Damage(number, 0, "the checksum of the segment's header is wrong"))
        if length := len(whole.rstrip(b"\0")):
            self._torn = TornTail(path, 0, length, 0)
        return None

    def _check_hard_state(self, headers: Sequence[SegmentHeader]) -> None:
        """Check that a log whose first segments were dropped still contains a hard state."""
        if headers and headers[0].number > 1 and self._hard_state == HardState():
            what = "its first record, which has the term and the vote, is missing"
            raise _Damaged(Damage(headers[0].number, 0, what))

    # Records.

    def _read_segment(self, header: SegmentHeader, following: SegmentHeader | None) -> None:
        """Read all records of a segment, and check that no record is missing at its end."""
        data = self._read_file(header.number)
        self._newest_before, self._newest = self._newest, (0, data[:SEGMENT_HEADER_BYTES])
        self._position = Position(header.number, SEGMENT_HEADER_BYTES, header.previous_crc)
        if header.resets_log:
            self._reset(EntryId(header.prior_term, header.first - 1))
        end = len(data) if following is None else following.previous_end
        while self._position.offset < end and self._read_record(data):
            pass
        position = self._position
        if following is None:
            self._check_tail(data)
        elif (position.offset, position.crc) != (following.previous_end, following.previous_crc):
            what = "the record is invalid, and the next segment proves that it was stored"
            raise _Damaged(Damage(header.number, position.offset, what))
        if self._torn is not None:
            self._torn = replace(self._torn, last=self._terms.last)

    def _read_record(self, data: bytes) -> bool:
        """Read the record at the position and advance; return False if there is no valid one."""
        position = self._position
        header = check_record(decode_record_header(data, position.offset), position)
        if header is None:
            return False
        start = position.offset + RECORD_HEADER_BYTES
        stop = start + header.length
        body = data[start:stop]
        if len(body) != header.length or checksum(body, seed=position.crc) != header.crc:
            return False
        try:
            self._take(decode_body(body), stop - position.offset)
        except FormatError as error:
            raise _Damaged(Damage(position.segment, position.offset, str(error))) from error
        self._newest = (position.offset, data[position.offset : stop])
        self._position = Position(position.segment, stop, header.crc)
        return True

    def _take(self, body: Body, length: int) -> None:
        """Validate a record as `WriteAheadLog.append` does, and add it to the recovered log."""
        # All checks come first, so that a refused record has no effect. `decode_body` has checked
        # that the runs are consecutive and their terms increase.
        hard_state = body.hard_state or self._hard_state
        if not hard_state_follows(self._hard_state, hard_state):
            raise FormatError("the term decreases, or the vote changes within a term")
        if body.runs:
            if not self._terms.can_append(first=body.runs[0].first, term=body.runs[0].term):
                raise FormatError("its entries do not follow the entries before it")
            if body.runs[-1].term > hard_state.current_term:
                raise FormatError("its entries have a higher term than the hard state")
        if self._on_record is not None:
            self._on_record(body, self._position, length)
        self._hard_state = hard_state
        for run in body.runs:
            last = run.first + run.count - 1
            self._terms.append(term=run.term, first=run.first, last=last, mark=_mark_of(body, run))
        if body.runs:
            place = Place(
                first=body.runs[0].first,
                last=self._terms.last,
                segment=self._position.segment,
                offset=self._position.offset,
                length=length,
            )
            self._places.append(place)
            # Collect the configuration entries now. The Raft core needs them in its constructor,
            # where it cannot read from disk.
            first = body.runs[0].first
            self._configurations = [each for each in self._configurations if each.index < first]
            self._configurations += _configurations_of(body)

    def _check_tail(self, data: bytes) -> None:
        """Distinguish an interrupted write from damage at the end of the newest segment."""
        position = self._position
        is_header_valid = check_record(decode_record_header(data, position.offset), position)
        start = position.offset + (1 if is_header_valid else 0)
        found = find_record(data, segment=position.segment, start=start)
        if found is not None:
            what = f"the record is invalid, and a later record follows at offset {found}"
            raise _Damaged(Damage(position.segment, position.offset, what))
        if length := len(data.rstrip(b"\0")) - position.offset:
            path = segment_path(self._directory, position.segment)
            if length > 0:
                self._torn = TornTail(path, position.offset, length, self._terms.last)

    def _write_newest_again(self) -> None:
        if self._newest is None:
            return
        path = segment_path(self._directory, self._position.segment)
        file = self._disk.open(path)
        try:
            file.write(*self._newest)
            sync(file, path)
        finally:
            file.close()
        sync_directory(self._disk, self._directory)

    def _read_tail(self, tail_bytes: int) -> tuple[Entry, ...]:
        places = self._places.tail(tail_bytes)
        entries = read_places(self._disk, self._directory, places)
        return _last_that_fit(entries, tail_bytes)

    def _read_file(self, number: int, length: int | None = None) -> bytes:
        return read_file(self._disk, segment_path(self._directory, number), length)


def _configurations_of(body: Body) -> list[Entry]:
    """Return the entries of a body that change the membership. Raises `FormatError`."""
    kinds = (body.data[run.start : run.start + run.count] for run in body.runs)
    if not any(CONFIGURATION in each for each in kinds):
        return []
    return [each for each in decode_entries(body) if each.kind == CONFIGURATION]


def _mark_of(body: Body, run: Run) -> int:
    """Return the `TermRun.mark` of a run that begins its term, or 0. Raises `FormatError`."""
    if body.data[run.start] != NOOP:
        return 0
    return run_from(decode_entries(replace(body, runs=(run,)))[0]).mark


def _at_least(hard_state: HardState, term: int) -> HardState:
    """Return `hard_state`, or a hard state in `term` without a vote if `term` is higher.

    The last entry of a snapshot was committed in its term. If the node has not stored that term, it
    has not voted in it either.
    """
    return hard_state if hard_state.current_term >= term else HardState(term)


def _last_that_fit(entries: Sequence[Entry], bytes_max: int) -> tuple[Entry, ...]:
    """Return as many of the newest entries as fit into `bytes_max`, but at least one if any."""
    total = 0
    for count, entry in enumerate(reversed(entries)):
        total += len(entry.data)
        if total > bytes_max and count > 0:
            return tuple(entries[len(entries) - count :])
    return tuple(entries)


def find_record(data: bytes, *, segment: int, start: int) -> int | None:
    """Return the offset of the next valid record header that names its own segment and offset."""
    position = data.find(RECORD_MAGIC, start)
    while position >= 0:
        header = decode_record_header(data, position)
        if header is not None and (header.segment, header.offset) == (segment, position):
            return position
        position = data.find(RECORD_MAGIC, position + 1)
    return None
