"""A model of one node's disk, with the guarantees of storage/wal/log.py and its failures.

Writes take time. Everything that waits when a write begins is written together, as in the real log.
After a crash, any prefix of the unreported writes can be left. After a failed sync, no write is
reported any more, and the node must stop.

The log can begin after a snapshot. If an installed snapshot does not match the log,
the log is invalid. This is recorded on disk like any other write, and detected at the next start if
the node crashes first.

Writing a snapshot can fail without harm. After a crash, the earlier snapshots remain, and a
complete but unreported one may remain too. Any prefix of a partly fetched snapshot can be left.
"""

from collections.abc import Callable
from random import Random
from typing import Final, Protocol

import msgspec

from liferaft.raft.effects import Persist, ReadEntries
from liferaft.raft.log import LogSummary
from liferaft.raft.types import CONFIGURATION, Entry, HardState, Snapshot, TermRun
from tools.core_sim.coverage import Marks
from tools.core_sim.scheduler import Scheduler

KEPT: Final = 2
"""The number of snapshots kept. A follower may still be fetching the older one."""

WRITE_LATENCY: Final = 0.002

STUCK_LATENCY: Final = 0.02
"""Seconds between checks whether a stuck disk has recovered."""


class SnapshotSettings(msgspec.Struct, frozen=True):
    """How often snapshots are taken, and how long writing and fetching them takes.

    `every` is a number of applied entries, 0 for never. A low `bytes_per_second` makes the small
    states of a simulation take as long as large ones in production. `chunks_max` is the maximum
    number of chunks in which a snapshot is fetched.
    """

    every: int = 0
    bytes_per_second: int = 200_000
    chunks_max: int = 4


class StoredSnapshot(msgspec.Struct, frozen=True):
    """A snapshot and its encoded state."""

    snapshot: Snapshot
    state: bytes


class SnapshotFiles:
    """The snapshots on a disk, which survive crashes. `partial` is an incomplete fetch.

    While `is_failing` is set, every write fails. Each write takes `delay` additional seconds.
    """

    def __init__(
        self, scheduler: Scheduler, host: int, random: Random, disk: "CoreDisk", marks: Marks
    ) -> None:
        self.is_failing = False
        self.delay = 0.0
        self.pace = SnapshotSettings()
        self.partial: StoredSnapshot | None = None
        self._held: list[StoredSnapshot] = []
        self._scheduler = scheduler
        self._host = host
        self._random = random
        self._disk = disk
        self._marks = marks
        self._life = 0
        self._writing: list[tuple[StoredSnapshot, Callable[[bool], None]]] = []

    @property
    def newest(self) -> StoredSnapshot | None:
        """The snapshot with the highest index, or None."""
        return self._held[-1] if self._held else None

    def find(self, snapshot: Snapshot) -> bytes | None:
        """Return the state of a snapshot, or None if the disk does not hold it."""
        return next((held.state for held in self._held if held.snapshot == snapshot), None)

    def write(self, stored: StoredSnapshot, done: Callable[[bool], None]) -> None:
        """Store a snapshot, then call `done(is_stored)`. After a crash, `done` is not called."""
        self._writing.append((stored, done))
        seconds = WRITE_LATENCY + self.delay + len(stored.state) / self.pace.bytes_per_second
        seconds += self._disk.latency_max * self._random.random()
        self._finish_after(seconds)

    def heal(self) -> None:
        """Undo every fault."""
        self.is_failing, self.delay = False, 0.0

    def crash(self) -> None:
        """Handle a crash: a write in progress is either lost or complete."""
        self._life += 1
        writing, self._writing = self._writing, []
        for stored, _ in writing:
            if self._random.random() < 0.4:
                self._marks["snapshot survived a crash, unreported"] += 1
                self._put(stored)
            else:
                self._marks["snapshot lost in a crash"] += 1
        if self.partial is not None:
            kept = self._random.randint(0, len(self.partial.state))
            self.partial = StoredSnapshot(self.partial.snapshot, self.partial.state[:kept])

    def _finish_after(self, seconds: float) -> None:
        at = self._scheduler.now + seconds
        self._scheduler.at(at, self._host, self._written, self._life)

    def _written(self, life: int) -> None:
        if life != self._life:
            return
        if self._disk.is_stuck:
            self._finish_after(STUCK_LATENCY)
            return
        stored, done = self._writing.pop(0)
        if self.is_failing:
            self._marks["snapshot write failed"] += 1
            done(False)
            return
        self._put(stored)
        done(True)

    def _put(self, stored: StoredSnapshot) -> None:
        index = stored.snapshot.index
        self._held = [held for held in self._held if held.snapshot.index != index]
        self._held.append(stored)
        self._held.sort(key=lambda held: held.snapshot.index)
        # Always keep the snapshot that was just written. It may not be among the newest, because
        # superseded fetches can leave newer snapshots on the disk.
        self._held = [held for held in self._held[:-KEPT] if held is stored] + self._held[-KEPT:]


LATENCY: Final = 0.0008
LATENCY_MAX: Final = 0.0015
"""Typical and maximum seconds for a write with its sync on a healthy disk."""

READ_LATENCY: Final = 0.0005


class DiskUser(Protocol):
    """The running node that uses the disk."""

    def stored(self, mark: int) -> None:
        """Handle the report that all writes up to this mark are on stable storage."""

    def entries_read(self, first: int, entries: tuple[Entry, ...]) -> None:
        """Receive the requested entries."""

    def disk_failed(self) -> None:
        """Handle a disk failure; nothing more will be written."""


class Reset(msgspec.Struct, frozen=True):
    """Discards the log and starts it after `snapshot`; `mark` is that of the preceding write."""

    mark: int
    snapshot: Snapshot


class Contents(msgspec.Struct, frozen=True):
    """The contents of a disk when a node starts."""

    hard_state: HardState
    log: LogSummary
    stored: StoredSnapshot | None


class CoreDisk:
    """Term, vote, log and snapshots of one node; they survive its crashes.

    `log` starts after the entry at `base_index`, whose term is `base_term`.
    """

    def __init__(
        self, scheduler: Scheduler, host: int, random: Random, *, jitter: float, marks: Marks
    ) -> None:
        self.latency_max = LATENCY_MAX
        self.is_sync_failing = False
        self.is_read_failing = False
        self.hard_state = HardState()
        self.log: Final[list[Entry]] = []
        self.base_index = self.base_term = 0
        self.snapshots: Final = SnapshotFiles(scheduler, host, random, self, marks)
        self._scheduler = scheduler
        self._host = host
        self._draw: Final[Callable[[], float]] = random.random
        self._random = random
        self._jitter = jitter
        self._marks = marks
        self._user: DiskUser | None = None
        self._stuck = 0
        self._life = 0
        self._queue: list[Persist | Reset] = []
        self._last_mark = 0
        self._writing = 0
        self._is_due = False
        self._reads: list[ReadEntries] = []

    @property
    def last_index(self) -> int:
        """The index of the last entry or, if the log is empty, `base_index`."""
        return self.base_index + len(self.log)

    @property
    def is_stuck(self) -> bool:
        """Whether writes are blocked."""
        return self._stuck > 0

    def open(self, user: DiskUser) -> Contents:
        """Return the disk's contents for a starting node. The cached tail has a random length."""
        assert not self._queue, "a crash empties the queue"
        self._user = user
        self._last_mark = 0
        stored = self.snapshots.newest
        if stored is not None and not self._matches(stored.snapshot):
            self._marks["log discarded at a start"] += 1
            self._reset(stored.snapshot)
        log = self.log
        kept = self._random.choice((0, 1, 8, len(log)))
        summary = LogSummary(
            first=self.base_index + 1,
            last=self.last_index,
            runs=_runs(log),
            tail=tuple(log[max(len(log) - kept, 0) :]),
            prior_term=self.base_term,
            configurations=tuple(e for e in log if e.kind == CONFIGURATION),
        )
        return Contents(self.hard_state, summary, stored)

    def append(self, write: Persist) -> None:
        """Queue a write."""
        self._last_mark = write.mark
        self._queue.append(write)
        if not self._writing:
            self._begin()

    def reset(self, snapshot: Snapshot) -> None:
        """Queue a reset, which discards the log and starts it after a snapshot."""
        self._queue.append(Reset(self._last_mark, snapshot))
        if not self._writing:
            self._begin()

    def compact(self, index: int) -> None:
        """Drop entries up to `index`, or only some of them, as the real log drops whole files."""
        assert index <= self.last_index, "only stored entries can be compacted"
        self._marks["log compacted"] += 1
        if self._draw() < 0.5:
            index = self._random.randint(self.base_index, max(index, self.base_index))
        if index > self.base_index:
            self.base_term = self.log[index - self.base_index - 1].term
            del self.log[: index - self.base_index]
            self.base_index = index

    def is_writing(self, index: int) -> bool:
        """Return whether an entry at `index` or above is queued and not reported as stored."""
        return any(
            isinstance(write, Persist) and write.entries and write.entries[-1].index >= index
            for write in self._queue
        )

    def read(self, request: ReadEntries) -> None:
        """Read entries, and wait for those that are not written yet."""
        at = self._scheduler.now + READ_LATENCY * (1 + self._draw())
        self._scheduler.at(at, self._host, self._read, (self._life, request))

    def crash(self) -> None:
        """Handle a crash: any prefix of the unreported writes remains."""
        queue, self._queue = self._queue, []
        self._life += 1
        self.snapshots.crash()
        self._writing, self._is_due, self._reads = 0, False, []
        self._user = None
        self.is_sync_failing = self.is_read_failing = False
        if not queue:
            return
        kept = 0 if self._draw() < 0.5 else self._random.randint(0, len(queue))
        self._marks["writes lost in a crash" if kept < len(queue) else "no write lost"] += 1
        if any(isinstance(write, Reset) for write in queue[kept:]):
            self._marks["log not reset before a crash"] += 1
        if kept:
            self._marks["unreported write survived a crash"] += 1
        for write in queue[:kept]:
            self._store(write)

    def block(self) -> None:
        """Block all writes. Each call must be undone by one call of `release`."""
        self._stuck += 1

    def reset_latency(self) -> None:
        """Restore the normal write latency."""
        self.latency_max = LATENCY_MAX

    def heal(self) -> None:
        """Undo every fault."""
        self.reset_latency()
        self.is_sync_failing = self.is_read_failing = False
        self.snapshots.heal()
        self._stuck = 1
        self.release()

    def release(self) -> None:
        """Undo one `block`. Writes continue when all are undone."""
        self._stuck -= 1
        if self._is_due and not self._stuck:
            self._is_due = False
            self._scheduler.at(self._scheduler.now, self._host, self._written, self._life)

    def _begin(self) -> None:
        self._writing = len(self._queue)
        if self._writing > 1:
            self._marks["several writes with one sync"] += 1
        draw, latency = self._draw, LATENCY
        if self.latency_max > LATENCY_MAX or draw() < self._jitter:
            latency = self.latency_max * draw()
        self._scheduler.at(self._scheduler.now + latency, self._host, self._written, self._life)

    def _written(self, life: int) -> None:
        if life != self._life:
            return
        if self._stuck:
            self._is_due = True
            return
        assert self._user is not None
        if self.is_sync_failing:
            self._marks["sync failed"] += 1
            self._user.disk_failed()
            return
        done = self._queue[: self._writing]
        del self._queue[: self._writing]
        self._writing = 0
        for write in done:
            self._store(write)
        self._user.stored(done[-1].mark)
        if self._queue:
            self._begin()
        reads, self._reads = self._reads, []
        for request in reads:
            self.read(request)

    def _store(self, write: Persist | Reset) -> None:
        # For a Struct class, a negative isinstance check takes four times as long as this.
        if type(write) is not Persist:
            assert isinstance(write, Reset)
            self._reset(write.snapshot)
            return
        if write.hard_state is not None:
            self.hard_state = write.hard_state
        if write.entries:
            place = write.entries[0].index - self.base_index - 1
            assert 0 <= place <= len(self.log)
            self.log[place:] = write.entries

    def _reset(self, snapshot: Snapshot) -> None:
        self.log.clear()
        self.base_index, self.base_term = snapshot.index, snapshot.term

    def _matches(self, snapshot: Snapshot) -> bool:
        """Return whether the log contains the snapshot's last entry or starts after it."""
        place = snapshot.index - self.base_index
        if place <= 0:  # the core rejects a log that starts even later
            return place < 0 or self.base_term == snapshot.term
        return place <= len(self.log) and self.log[place - 1].term == snapshot.term

    def _read(self, of_life: tuple[int, ReadEntries]) -> None:
        life, request = of_life
        if life != self._life:
            return
        assert self._user is not None
        if self.is_read_failing:
            self._marks["read failed"] += 1
            self._user.disk_failed()
        elif request.first > self.last_index and self._queue:
            self._marks["a read waited for a write"] += 1
            self._reads.append(request)
        else:
            entries = self._entries_that_fit(request)
            self._marks["entries read from disk" if entries else "entries to read were gone"] += 1
            self._user.entries_read(request.first, entries)

    def _entries_that_fit(self, request: ReadEntries) -> tuple[Entry, ...]:
        """Return the entries that fit, at least one, and sometimes fewer, as the real log may."""
        size_bytes = 0
        found: list[Entry] = []
        base_index = self.base_index
        if request.first <= base_index:
            return ()
        for entry in self.log[request.first - base_index - 1 : request.last - base_index]:
            size_bytes += len(entry.data)
            if found and (size_bytes > request.bytes_max or self._draw() < 0.1):
                break
            found.append(entry)
        return tuple(found)


def _runs(log: list[Entry]) -> tuple[TermRun, ...]:
    """Return the runs of equal terms in the log."""
    runs: list[TermRun] = []
    term = 0
    for entry in log:
        if entry.term != term:
            term = entry.term
            runs.append(TermRun(term, entry.index))
    return tuple(runs)
