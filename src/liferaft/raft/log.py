"""Figure 2, persistent state: log[].

The core holds the terms of all entries, but keeps only the newest entries in memory; these are the
*tail*. Earlier entries are on disk; the driver reads them back on request (`ReadEntries`) into the
*window*.

Four indexes describe the log. Each increases, except when conflicting entries are deleted:

    base_index <= stable_index <= handed_index <= last_index

- `base_index`: the entry before the first one of the log; 0, or an index that a snapshot contains.
- `stable_index`: entries up to here are on stable storage. Only these may be acknowledged.
- `handed_index`: entries up to here were given to the driver in a `Persist`.
- `last_index`: the last entry.

Invariants: the terms never decrease along the log. The tail ends at `last_index` and contains every
entry that is not on stable storage. The window contains only entries that are still in the log.
"""

from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Sequence
from itertools import accumulate, groupby, pairwise

import msgspec

from liferaft.errors import InvariantViolated
from liferaft.raft.types import CONFIGURATION, Entry, EntryId, Snapshot, TermRun, run_from

ENTRY_OVERHEAD_BYTES = 32
"""A fixed overhead per entry, so that byte limits also bound the number of empty entries."""

_TRIM_STEPS = 32
"""When the entries in memory exceed their size limit, only the excess plus 1/`_TRIM_STEPS` of the
limit is freed. While a forked process writes a snapshot, freeing an entry makes the kernel copy its
memory page, so freeing many at once would block the node."""


class LogSummary(msgspec.Struct, frozen=True):
    """The log as the driver read it from disk when the node started.

    - `first`, `last`: the indexes of the first and last entry; `last` is `first - 1` if the log is
      empty. `first` is greater than 1 if a snapshot replaced earlier entries.
    - `runs`: the terms of all entries.
    - `tail`: the last entries, ending at `last`; may be empty.
    - `prior_term`: the term of the entry before `first`.
    - `configurations`: all configuration entries of the log, in order.
    - `committed`: an entry that the node knew as committed before, if the driver stores one.
    """

    first: int = 1
    last: int = 0
    runs: tuple[TermRun, ...] = ()
    tail: tuple[Entry, ...] = ()
    prior_term: int = 0
    configurations: tuple[Entry, ...] = ()
    committed: EntryId | None = None

    @classmethod
    def of(cls, entries: Sequence[Entry], snapshot: Snapshot | None = None) -> "LogSummary":
        """Summarize all stored entries, given in order, for a start with the latest `snapshot`.

        `tail` has the entries that continue the snapshot. The driver must delete all others from
        its disk before it writes new ones.
        """
        base = EntryId(0, 0) if snapshot is None else EntryId(snapshot.term, snapshot.index)
        tail = tuple(entry for entry in entries if entry.index > base.index)
        if any(entry.index == base.index and entry.term != base.term for entry in entries):
            # The node stored a fetched snapshot, and crashed before step 7 of Figure 13: "Discard
            # the entire log."
            tail = ()
        by_term = groupby(tail, key=lambda entry: entry.term)
        return cls(
            first=base.index + 1,
            last=base.index + len(tail),
            runs=tuple(run_from(next(run)) for _, run in by_term),
            tail=tail,
            prior_term=base.term,
            configurations=tuple(entry for entry in tail if entry.kind == CONFIGURATION),
        )


class Piece(msgspec.Struct, frozen=True):
    """Consecutive entries, at least one, and their total size."""

    entries: tuple[Entry, ...]
    size_bytes: int


class RaftLog:
    """The log, with the first entry at index 1.

    Figure 2: "Each entry contains command for state machine, and term when entry was received by
    leader."
    """

    def __init__(self, summary: LogSummary) -> None:
        _check(summary)
        self.base_index = summary.first - 1
        self.last_index = self.handed_index = self.stable_index = summary.last
        self._run_firsts = [self.base_index]
        self._run_terms = [summary.prior_term]
        self._run_marks = [0]
        for run in summary.runs:
            self._begin_run(run)
        self._tail_first = summary.last - len(summary.tail) + 1
        self._tail: list[Entry] = list(summary.tail)
        self._trimmed_bytes = 0
        self._ends: list[int] = list(accumulate(map(entry_bytes, summary.tail)))
        self._end_bytes = self._ends[-1] if self._ends else 0
        self._window: tuple[Entry, ...] = ()
        self._in_flight: deque[tuple[int, int]] = deque()

    @property
    def last_term(self) -> int:
        """The term of the last entry."""
        return self._run_terms[-1]

    @property
    def first_held(self) -> int:
        """The first index of the tail. Earlier entries are only on disk."""
        return self._tail_first

    @property
    def tail_bytes(self) -> int:
        """The size of the entries in the tail."""
        return self._end_bytes - self._trimmed_bytes

    @property
    def runs(self) -> tuple[TermRun, ...]:
        """The ranges of consecutive entries with the same term, starting at `base_index`."""
        return tuple(map(TermRun, self._run_terms, self._run_firsts, self._run_marks))

    def bytes_after(self, index: int) -> int:
        """Return the size of the entries after `index` that are in memory."""
        if index >= self.last_index:
            return 0
        offset = index - self._tail_first
        return self._end_bytes - (self._ends[offset] if offset >= 0 else self._trimmed_bytes)

    def term_at(self, index: int) -> int:
        """Return the term of an entry. `index` must be between `base_index` and `last_index`."""
        assert self.base_index <= index <= self.last_index
        if index >= self._run_firsts[-1]:
            return self._run_terms[-1]
        return self._run_terms[bisect_right(self._run_firsts, index) - 1]

    def has(self, index: int, term: int) -> bool:
        """Return whether the log contains an entry with this index and term.

        Figure 3, Log Matching: "If two logs contain an entry with the same index and term, then the
        logs are identical in all entries up through the given index."
        """
        return self.base_index <= index <= self.last_index and self.term_at(index) == term

    def is_not_ahead_of(self, last_log: EntryId) -> bool:
        """Return whether a log that ends with `last_log` is at least as up-to-date as this one.

        Section 5.4.1: "If the logs have last entries with different terms, then the log with the
        later term is more up-to-date. If the logs end with the same term, then whichever log is
        longer is more up-to-date."
        """
        return EntryId(self.last_term, self.last_index) <= last_log

    def last_at_or_below(self, index: int, term: int) -> EntryId:
        """Return the last entry with at most this index and at most this term.

        If there is none, return the entry at `base_index`. With this search, leader and follower
        skip all conflicting entries of a term at once (end of section 5.3).
        """
        position = bisect_right(self._run_terms, term)
        if position == 0:
            return EntryId(self._run_terms[0], self.base_index)
        is_last_run = position == len(self._run_terms)
        end = self.last_index if is_last_run else self._run_firsts[position] - 1
        found = max(min(index, end), self.base_index)
        return EntryId(self.term_at(found), found)

    def append(self, entries: Sequence[Entry]) -> None:
        """Append entries. They must continue the log, and terms never decrease."""
        last_term = self._run_terms[-1]
        if entries[0].index != self.last_index + 1 or entries[0].term < last_term:
            raise InvariantViolated(
                f"entry {entries[0].index} of term {entries[0].term} cannot follow"
                f" entry {self.last_index} of term {last_term}"
            )
        if entries[-1].term != last_term:
            for _, run in groupby(entries, key=lambda entry: entry.term):
                self._begin_run(run_from(next(run)))
        ends, end = self._ends, self._end_bytes
        for entry in entries:
            end += len(entry.data) + ENTRY_OVERHEAD_BYTES  # `entry_bytes`, inlined for speed
            ends.append(end)
        self._end_bytes = end
        self._tail.extend(entries)
        self.last_index = entries[-1].index

    def truncate_from(self, index: int, *, commit_index: int) -> None:
        """Delete the entry at `index` and all that follow it. They must not be committed."""
        if index <= commit_index:
            raise InvariantViolated(
                f"entry {index} conflicts with the leader's log, but entries up to {commit_index}"
                " are committed"
            )
        assert self.base_index < index <= self.last_index
        while self._run_firsts[-1] >= index:
            self._run_firsts.pop()
            self._run_terms.pop()
            self._run_marks.pop()
        kept = max(index - self._tail_first, 0)
        del self._tail[kept:], self._ends[kept:]
        self._end_bytes = self._ends[-1] if self._ends else self._trimmed_bytes
        self._tail_first = min(self._tail_first, index)
        if self._window and self._window[-1].index >= index:
            self._window = ()
        self.last_index = index - 1
        self.handed_index = min(self.handed_index, self.last_index)
        self.stable_index = min(self.stable_index, self.last_index)
        # An unfinished write may contain the deleted entries. Lower the last index of each such
        # write, so that its completion does not mark the replacement entries as stored.
        self._in_flight = deque(
            (mark, min(last, self.last_index)) for mark, last in self._in_flight
        )

    def compact(self, index: int) -> None:
        """Discard the entries up to `index`, which a stored snapshot contains. Section 7."""
        assert self.base_index <= index <= self.stable_index
        term = self.term_at(index)
        kept = bisect_right(self._run_firsts, index)
        self._run_firsts = [index, *self._run_firsts[kept:]]
        self._run_terms = [term, *self._run_terms[kept:]]
        self._run_marks = self._run_marks[kept - 1 :]
        self.base_index = index
        self._drop_from_tail(index - self._tail_first + 1)
        if self._window and self._window[0].index <= index:
            self._window = ()

    def reset(self, index: int, term: int) -> None:
        """Discard the whole log; the next entry follows the one with this index and term."""
        self.base_index = self.stable_index = self.handed_index = self.last_index = index
        self._run_firsts, self._run_terms = [index], [term]
        self._run_marks = [0]
        self._tail_first = index + 1
        self._tail, self._ends = [], []
        self._trimmed_bytes = self._end_bytes = 0
        self._window = ()
        self._in_flight.clear()

    def hand_out(self, mark: int) -> tuple[Entry, ...]:
        """Return the entries that the driver has not yet been asked to write.

        Record that the `Persist` with the sequence number `mark` will write them.
        """
        if self.handed_index == self.last_index:
            return ()
        entries = tuple(self._tail[self.handed_index + 1 - self._tail_first :])
        self.handed_index = self.last_index
        self._in_flight.append((mark, self.last_index))
        return entries

    def stored(self, mark: int) -> None:
        """Record that every `Persist` up to this mark is on stable storage."""
        while self._in_flight and self._in_flight[0][0] <= mark:
            _, last = self._in_flight.popleft()
            self.stable_index = max(self.stable_index, last)
        assert self.stable_index <= self.handed_index

    def piece(self, first: int, last: int, bytes_max: int) -> Piece | None:
        """Return as many entries from `first` to `last` as fit into `bytes_max`, at least one.

        Return None if `first` is not in memory and must be read from disk.
        """
        assert self.base_index < first <= last <= self.last_index
        offset = first - self._tail_first
        if offset < 0:
            return self._window_piece(first, last, bytes_max)
        before = self._ends[offset - 1] if offset else self._trimmed_bytes
        stop = last - self._tail_first + 1
        if self._ends[stop - 1] - before > bytes_max:
            stop = max(bisect_right(self._ends, before + bytes_max, offset, stop), offset + 1)
        return Piece(tuple(self._tail[offset:stop]), self._ends[stop - 1] - before)

    def _window_piece(self, first: int, last: int, bytes_max: int) -> Piece | None:
        if not self._window or not self._window[0].index <= first <= self._window[-1].index:
            return None
        offset = first - self._window[0].index
        candidates = self._window[offset : offset + last - first + 1]
        ends = list(accumulate(map(entry_bytes, candidates)))
        count = max(bisect_right(ends, bytes_max), 1)
        return Piece(candidates[:count], ends[count - 1])

    def fill_window(self, entries: Sequence[Entry]) -> None:
        """Cache entries that were read from disk. Stop at the first one no longer in the log."""
        fitting = 0
        for entry in entries:
            if not self.has(entry.index, entry.term):
                break
            fitting += 1
        self._window = tuple(entries[:fitting])

    def trim(self, up_to: int, tail_bytes_max: int) -> None:
        """If the tail is larger than `tail_bytes_max`, free entries from its start up to `up_to`.

        Entries that are not on stable storage stay, because they could not be read back.
        """
        if self._end_bytes - self._trimmed_bytes <= tail_bytes_max:
            return
        enough = self._end_bytes - (tail_bytes_max - tail_bytes_max // _TRIM_STEPS)
        count = min(
            bisect_left(self._ends, enough) + 1,
            min(up_to, self.stable_index) - self._tail_first + 1,
        )
        self._drop_from_tail(count)

    def _drop_from_tail(self, count: int) -> None:
        if count > 0:
            self._trimmed_bytes = self._ends[count - 1]
            del self._tail[:count], self._ends[:count]
            self._tail_first += count

    def _begin_run(self, run: TermRun) -> None:
        if run.term < self._run_terms[-1]:
            raise InvariantViolated(f"the term decreases to {run.term} at entry {run.first}")
        if run.term > self._run_terms[-1]:
            self._run_terms.append(run.term)
            self._run_firsts.append(run.first)
            self._run_marks.append(run.mark)


def entry_bytes(entry: Entry) -> int:
    """Return the size of an entry including its overhead. All byte limits use this size."""
    return len(entry.data) + ENTRY_OVERHEAD_BYTES


def _check(summary: LogSummary) -> None:
    """Raise `InvariantViolated` if the summary contradicts itself."""
    firsts = [run.first for run in summary.runs]
    indexes = [entry.index for entry in summary.tail]
    count = summary.last - summary.first + 1
    is_range_valid = summary.first >= 1 and count >= 0
    if firsts:
        are_runs_in_range = firsts[0] == summary.first and firsts[-1] <= summary.last
    else:
        are_runs_in_range = count == 0
    are_runs_in_order = all(before < after for before, after in pairwise(firsts))
    last_indexes = range(summary.last - len(indexes) + 1, summary.last + 1)
    is_tail_valid = len(indexes) <= count and indexes == list(last_indexes)
    if not (is_range_valid and are_runs_in_range and are_runs_in_order and is_tail_valid):
        raise InvariantViolated(
            f"the log on disk is inconsistent: entries {summary.first} to {summary.last},"
            f" terms start at {firsts}"
        )
