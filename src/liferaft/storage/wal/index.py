"""The in-memory index of the log: terms of the entries, places of their records, and segments.

No I/O. `Terms` is updated when entries are queued, `Places` is updated when they are written, and
`Segments` decides which files can be dropped once a snapshot covers them.
"""

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Sequence

import msgspec

from liferaft.errors import InvariantViolated
from liferaft.raft.types import Entry, EntryId, TermRun
from liferaft.storage.wal.records import SegmentHeader

EMPTY = EntryId(0, 0)
"""The last entry of an empty log; also the log's base if there is no snapshot."""


class Terms:
    """The terms of the entries from `first` to `last`, as runs of entries of the same term.

    In an empty log, `last` is `first - 1`. `prior_term` is the term of the entry before `first`, 0
    if there is none.
    """

    def __init__(self, *, first: int, prior_term: int) -> None:
        self.first = first
        self.last = first - 1
        self._prior_term = prior_term
        self._runs: list[TermRun] = []

    @property
    def prior_term(self) -> int:
        """The term of the entry before `first`."""
        return self._prior_term

    @property
    def runs(self) -> tuple[TermRun, ...]:
        """The ranges of consecutive entries with the same term, in log order."""
        return tuple(self._runs)

    def term_at(self, index: int) -> int:
        """Return the term of an entry. `index` must be between `first - 1` and `last`."""
        assert self.first - 1 <= index <= self.last
        if self._runs and self._runs[-1].first <= index:
            return self._runs[-1].term
        for run in reversed(self._runs):
            if run.first <= index:
                return run.term
        return self._prior_term

    def can_append(self, *, first: int, term: int) -> bool:
        """Return whether an entry at index `first` would leave no gap and not lower the term."""
        return self.first <= first <= self.last + 1 and self.term_at(first - 1) <= term

    def append(self, *, term: int, first: int, last: int, mark: int = 0) -> None:
        """Replace everything from `first` on by entries of one term up to `last`.

        Only the recovery passes the `TermRun.mark`, because the Raft core keeps it afterwards.
        """
        assert first <= last
        if first == self.last + 1 and self._runs and self._runs[-1].term == term:
            self.last = last  # The usual case: the last run grows.
            return
        assert self.can_append(first=first, term=term)
        while self._runs and self._runs[-1].first >= first:
            self._runs.pop()
        if not self._runs or self._runs[-1].term != term:
            self._runs.append(TermRun(term, first, mark))
        self.last = last

    def append_entries(self, entries: Sequence[Entry]) -> None:
        """Replace everything from the first entry's index on by these entries.

        Raises `InvariantViolated` if they leave a gap or their terms decrease.
        """
        index = first = entries[0].index
        term = entries[0].term
        if not self.can_append(first=first, term=term):
            raise InvariantViolated(
                f"entry {first} of term {term} cannot be appended to a log of the entries"
                f" {self.first} to {self.last}"
            )
        for entry in entries:
            if entry.index != index or entry.term < term:
                raise InvariantViolated(
                    f"entry {entry.index} of term {entry.term} follows entry {index - 1} of term"
                    f" {term}"
                )
            if entry.term > term:
                self.append(term=term, first=first, last=index - 1)
                first, term = index, entry.term
            index += 1
        self.append(term=term, first=first, last=index - 1)

    def drop_before(self, first: int) -> None:
        """Forget the entries before `first`."""
        assert self.first <= first <= self.last + 1
        self._prior_term = self.term_at(first - 1)
        while len(self._runs) > 1 and self._runs[1].first <= first:
            self._runs.pop(0)
        if first > self.last:
            self._runs.clear()
        elif self._runs:
            self._runs[0] = TermRun(self._runs[0].term, first, self._runs[0].mark)
        self.first = first


class Place(msgspec.Struct, frozen=True):
    """The location on disk of a record whose entries from `first` to `last` are valid.

    The record may hold more entries, which a later record has replaced. `offset` and `length` are
    those of the whole record in its segment, with its header, in bytes.
    """

    first: int
    last: int
    segment: int
    offset: int
    length: int


class Places:
    """The locations on disk of all records with entries. `last` is the highest index written.

    The locations are kept as columns of integers, 32 bytes per record, because a log of small
    records has millions of them.
    """

    def __init__(self, *, first: int) -> None:
        self.last = first - 1
        self._firsts = array("Q")
        self._segments = array("Q")
        self._offsets = array("Q")
        self._lengths = array("Q")

    def append(self, place: Place) -> None:
        """Add a record, whose entries replace everything from its first index on."""
        if place.first <= self.last:
            position = bisect_right(self._firsts, place.first - 1)
            for column in (self._firsts, self._segments, self._offsets, self._lengths):
                del column[position:]
        self._firsts.append(place.first)
        self._segments.append(place.segment)
        self._offsets.append(place.offset)
        self._lengths.append(place.length)
        self.last = place.last

    def drop_before(self, first: int) -> None:
        """Forget the records before `first`, which is the first entry of a record or `last + 1`."""
        position = bisect_right(self._firsts, first - 1)
        for column in (self._firsts, self._segments, self._offsets, self._lengths):
            del column[:position]

    def first_from(self, segment: int) -> int:
        """Return the lowest index of the records in `segment` and in the segments after it."""
        position = bisect_left(self._segments, segment)
        return self._firsts[position] if position < len(self._firsts) else self.last + 1

    def between(self, first: int, last: int, bytes_max: int) -> list[Place]:
        """Return the locations of the records that contain the entries from `first` to `last`.

        Stops early when the records after the first one have more than `bytes_max` bytes together:
        the rest would not fit into an answer of that size.
        """
        position = bisect_right(self._firsts, first) - 1
        assert position >= 0
        assert first <= self.last
        places: list[Place] = []
        collected_bytes = 0
        while position < len(self._firsts) and self._firsts[position] <= last:
            place = self._place(position)
            places.append(place)
            collected_bytes += place.length if len(places) > 1 else 0
            if collected_bytes > bytes_max:
                break
            position += 1
        return places

    def first_within(self, last: int, bytes_max: int) -> int:
        """Return the lowest index from which the records up to `last` fit into `bytes_max`."""
        position = bisect_right(self._firsts, last)
        # A segment has up to a million records, so use their offsets instead of adding lengths.
        while position > 0:
            start = bisect_left(self._segments, self._segments[position - 1])
            end = self._offsets[position - 1] + self._lengths[position - 1]
            position = bisect_left(self._offsets, end - bytes_max, start, position)
            if position > start:
                return min(self._place(position - 1).last, last) + 1
            bytes_max -= end - self._offsets[start]
        return 1

    def tail(self, bytes_min: int) -> list[Place]:
        """Return the locations of the newest records, just enough to total `bytes_min` bytes.

        If the log is smaller, return all.
        """
        position = len(self._firsts)
        collected_bytes = 0
        while position > 0 and collected_bytes < bytes_min:
            position -= 1
            collected_bytes += self._lengths[position]
        return [self._place(position) for position in range(position, len(self._firsts))]

    def _place(self, position: int) -> Place:
        is_last = position + 1 == len(self._firsts)
        return Place(
            first=self._firsts[position],
            last=self.last if is_last else self._firsts[position + 1] - 1,
            segment=self._segments[position],
            offset=self._offsets[position],
            length=self._lengths[position],
        )


class Segments:
    """The segments of a log, the oldest first, and which of them can be dropped.

    A segment can become the first of the log unless it, or a later segment, overwrites entries of
    an earlier segment. If the log began with such a segment, the terms of the overwritten entries
    would be unknown. All segments before the new first segment are dropped together.
    """

    def __init__(self, headers: Sequence[SegmentHeader], strays: Sequence[int] = ()) -> None:
        """Track the segments with these `headers`.

        `strays` are the numbers of obsolete segments whose deletion was interrupted.
        """
        self._headers = list(headers)
        self._strays = sorted(strays)

    @property
    def numbers(self) -> set[int]:
        """The numbers of the segments that the log needs."""
        return {header.number for header in self._headers}

    def add(self, header: SegmentHeader) -> None:
        """Add the newest segment."""
        self._headers.append(header)

    def new_beginning(self, covered: int, places: Places) -> SegmentHeader | None:
        """Return the oldest segment to keep if the entries through `covered` may be dropped.

        Return None if no segment can be dropped. The newest segment must have a record, because the
        hard state is read from it.
        """
        for header in reversed(self._headers[1:]):
            if header.resets_log:
                return header
            is_covered = covered > 0 and header.first <= covered + 1
            if is_covered and places.first_from(header.number) >= header.first:
                return header
        return None

    def superfluous(self, beginning: SegmentHeader | None) -> list[int]:
        """Return the numbers of the segments before `beginning`, the newest first."""
        if beginning is not None:
            kept = [header for header in self._headers if header.number >= beginning.number]
            self._strays += [header.number for header in self._headers if header not in kept]
            self._headers = kept
        return self._strays[::-1]

    def dropped(self, number: int) -> None:
        """Note that a superfluous segment was removed durably."""
        self._strays.remove(number)
