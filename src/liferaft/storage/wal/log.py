"""The write-ahead log: stores entries and the hard state, with one sync per batch of appends.

`WriteAheadLog.append` only queues. One task, the writer, takes everything that has been queued,
writes it as one record, syncs the file, reports the appends as stored, and continues with the
appends that were queued in the meantime. So the batches grow with the load, and no append waits for
a timer (group commit). `stored_log.StoredLog` does the writing.

While the disk is fast (`disk.DiskSpeed`) and the writer is idle, `WriteAheadLog.flush` writes a
small batch on the event loop instead. That saves two thread switches and three iterations of the
event loop, and 10 to 15 % of the latency of a single command.

An append is checked before it is queued. `InvariantViolated` is raised unless marks increase,
indexes have no gap, terms never decrease, no entry has a higher term than the hard state, and a
vote is never changed within its term.

Errors of the disk:

- Disk full, or no free file descriptor: writes wait and are repeated. Nothing is lost, and nothing
  is reported as stored in the meantime. The exception is a new log that has no space for its first
  segment. It fails with `DiskFull`, because it has no data to lose and the volume may be too small.
- Any other error, and every failed sync, stops the log with `DiskFailed`, and the node stops too.
  The content of the disk is then unknown, so a node that continued could acknowledge lost entries.
  The next start reads the disk again. See `liferaft.storage.disk.sync`.
"""

import asyncio
import contextlib
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Self

from liferaft.errors import DiskFailed, DiskFull, InvariantViolated, StorageError
from liferaft.raft.types import Entry, EntryId, HardState
from liferaft.storage.disk import NO_DESCRIPTOR, Disk, ResultT, is_full
from liferaft.storage.wal.index import EMPTY, Terms
from liferaft.storage.wal.recovery import Recovered, Recovery, hard_state_follows, recover
from liferaft.storage.wal.segment import read_places
from liferaft.storage.wal.stored_log import Batch, StoredLog
from liferaft.system.sizes import size_text

SEGMENT_BYTES = 64 * 1024 * 1024
"""Default size of a segment. Creating a segment costs three syncs, and one segment holds about
200,000 small entries."""

TAIL_BYTES = 4 * 1024 * 1024
"""The default total size of the newest entries that `open` loads into memory for the Raft core."""

RETRY_INTERVAL = 0.25
"""Seconds between two attempts to write to a full disk."""

SEAL_AFTER = 0.25
"""Idle seconds after which the log writes a seal: an empty record that proves that the previous
record was synced. After a write on the event loop, the delay may be up to twice as long.

Until the seal is written, damage to the last record looks like an interrupted write (see
recovery.py). With a much shorter delay, a node under light load would write twice as often.
"""


class _ClosedWhileFull(Exception):
    """The log was closed while the disk was full. Caught within this module."""


class WriteAheadLog:
    """The log in a data directory, for use from one event loop.

    The caller holds the lock of the directory (directory.py).
    """

    def __init__(
        self, disk: Disk, directory: str, recovery: Recovery, *, segment_bytes: int
    ) -> None:
        self._disk = disk
        self._directory = directory
        # The state of the log including the appends that are still queued.
        self._mark = 0
        self._hard_state = recovery.recovered.hard_state
        self._terms = recovery.terms
        self._queue: deque[Batch] = deque()
        self._resets = 0
        # The part of the log that is already on disk.
        self._stored = StoredLog(
            disk, directory, recovery, segment_bytes=segment_bytes, retry=self._retry
        )
        self._covered = 0
        self._failure: StorageError | None = None
        self._blocked: DiskFull | None = None
        # The task that writes the queued batches.
        self._writer: asyncio.Task[None] | None = None
        # The future on which the idle writer task waits.
        self._wake: asyncio.Future[bool] | None = None
        # One future for each `read` call that waits for the next write to finish.
        self._readers: list[asyncio.Future[None]] = []
        self._is_closing = False
        self._on_stored: Callable[[int], None] = _ignore
        self._on_failure: Callable[[StorageError], None] = _ignore
        self._on_blocked: Callable[[DiskFull | None], None] = _ignore

    @classmethod
    async def open(
        cls,
        disk: Disk,
        directory: str,
        *,
        base: EntryId = EMPTY,
        segment_bytes: int = SEGMENT_BYTES,
        tail_bytes: int = TAIL_BYTES,
        on_blocked: Callable[[DiskFull | None], None] | None = None,
    ) -> tuple[Self, Recovered]:
        """Return the log in a directory and its content; create it if it is missing.

        `base` is the last entry that the newest snapshot covers. If the log does not contain that
        entry, all its entries are discarded, and it continues after `base`. `on_blocked` is called
        on the event loop with the reason when writes start to wait for space, and with None when
        they continue.

        Raises `DamagedLog` when acknowledged entries may be missing, so that the node must not
        start, and `DiskFailed`. Call `start` next.
        """

        def work() -> Recovery:
            disk.make_directory(directory)
            return recover(disk, directory, base=base, tail_bytes=tail_bytes)

        recovery = await disk.run(work)
        log = cls(disk, directory, recovery, segment_bytes=segment_bytes)
        log._on_blocked = on_blocked or _ignore
        return log, recovery.recovered

    def start(
        self, *, on_stored: Callable[[int], None], on_failure: Callable[[StorageError], None]
    ) -> None:
        """Start the writer. Both callbacks run on the event loop, never inside a method of the log.

        `on_stored(mark)` reports that this append and all earlier ones are on stable storage.
        `on_failure` is called at most once, when an error has stopped the log for good.
        """
        assert self._writer is None
        self._on_stored = on_stored
        self._on_failure = on_failure
        self._writer = asyncio.get_running_loop().create_task(self._write_all())

    def append(
        self,
        mark: int,
        hard_state: HardState | None,
        entries: Sequence[Entry],
        *,
        is_deferred: bool = False,
    ) -> None:
        """Queue a write; never blocks. With `is_deferred`, call `flush` later to start the write.

        `entries` replace all entries of the log with the same or higher indexes.

        `mark` is reported when the write is stored, and must increase. After a failure or `close`,
        nothing is written or reported.
        """
        self._check(mark, hard_state, entries)
        if self._failure is not None or self._is_closing:
            return
        if not self._queue or self._queue[-1].is_full:
            self._queue.append(Batch())
        self._queue[-1].add(mark, hard_state, entries)
        # While the disk is full, do not wake the writer: it retries every `RETRY_INTERVAL`.
        if self._blocked is None and not is_deferred:
            self._wake_writer()

    def flush(self, *, may_block: bool = True) -> int:
        """Start to write the queued appends.

        If `may_block` is true, the disk is fast and the writer is idle, this method usually writes
        and syncs small appends itself, and returns the mark of the last one. Otherwise it returns 0
        at once, and `on_stored` reports the mark later.
        """
        queue, stored = self._queue, self._stored
        is_writer_idle = self._wake is not None and not self._wake.done() and self._blocked is None
        if not queue or not is_writer_idle:
            return 0
        # If the last record is a seal, leave this write to the writer task. That task must wake up
        # to start the `SEAL_AFTER` timer for the next seal.
        if may_block and len(queue) == 1 and not stored.is_sealed and self._disk.is_fast():
            try:
                if stored.write_now(queue[0]):
                    if self._readers:
                        self._wake_readers()
                    return queue.popleft().mark
            except DiskFailed as error:
                self._failure = error
        self._wake_writer()
        return 0

    def reset(self, base: EntryId) -> None:
        """Discard all entries and continue after `base`; never blocks.

        A snapshot up to `base` must be on stable storage. If the node stops before the reset is
        written, the next start finds that the log lacks `base`, and resets the log then.
        """
        if base.term > self._hard_state.current_term:
            raise InvariantViolated(
                f"the log cannot continue after entry {base.index} of term {base.term}: the hard"
                f" state is {self._hard_state}"
            )
        self._terms = Terms(first=base.index + 1, prior_term=base.term)
        if self._failure is not None or self._is_closing:
            return
        self._queue.append(Batch(base))
        self._resets += 1
        if self._blocked is None:
            self._wake_writer()

    def compact(self, covered: int) -> None:
        """Drop the segments whose entries are all covered by a stored snapshot; never blocks.

        `covered` is the last entry that may be dropped. The log may keep some entries before it,
        because only whole segments are dropped.
        """
        if covered > self._covered:
            self._covered = covered
            self._wake_writer()

    def _check(self, mark: int, hard_state: HardState | None, entries: Sequence[Entry]) -> None:
        """Validate an append (see the module's docstring), and record its mark, state and terms."""
        if mark <= self._mark:
            raise InvariantViolated(f"mark {mark} was appended after mark {self._mark}")
        self._mark = mark
        if hard_state is not None:
            if not hard_state_follows(self._hard_state, hard_state):
                raise InvariantViolated(f"{hard_state} was appended after {self._hard_state}")
            self._hard_state = hard_state
        if not entries:
            return
        self._terms.append_entries(entries)
        term = entries[-1].term
        if term > self._hard_state.current_term:
            raise InvariantViolated(
                f"entry {entries[-1].index} of term {term} was appended, but the hard state is"
                f" {self._hard_state}"
            )

    async def read(self, first: int, last: int, bytes_max: int) -> tuple[Entry, ...]:
        """Return entries from `first` to `last`, up to `bytes_max` in total, but at least one.

        May return fewer entries than would fit. Waits for entries that are not written yet. Returns
        nothing if the log does not contain `first`, because it was replaced or dropped. Raises
        `DamagedLog` if a record is not what was written, and `DiskFailed`.
        """
        assert 1 <= first <= last
        # Until a reset is written, `places` still points to discarded entries with the same
        # indexes.
        while self._resets or self._stored.places.last < first <= self._terms.last:
            await self._next_write()
        if not self._terms.first <= first <= self._stored.places.last:
            return ()
        places = self._stored.places.between(first, min(last, self._stored.places.last), bytes_max)
        try:
            entries = await self._read(partial(read_places, self._disk, self._directory, places))
        except StorageError:
            raise
        except OSError as error:
            raise DiskFailed(f"entry {first} could not be read: {error}") from error
        assert entries[0].index <= first <= entries[-1].index
        wanted = entries[first - entries[0].index : last + 1 - entries[0].index]
        return first_that_fit(wanted, bytes_max)

    async def _read(self, read: Callable[[], list[Entry]]) -> list[Entry]:
        """Read from the disk; wait while there is no free descriptor to open the file."""
        while True:
            try:
                return await self._disk.run(read)
            except OSError as error:
                if error.errno not in NO_DESCRIPTOR or self._is_closing:
                    raise
                await asyncio.sleep(RETRY_INTERVAL)

    async def _next_write(self) -> None:
        if self._failure is not None or self._is_closing or self._writer is None:
            raise DiskFailed("the entry was never written, because the log has ended")
        written = asyncio.get_running_loop().create_future()
        self._readers.append(written)
        await written

    async def is_in_place(self) -> bool:
        """Return False if another program has deleted or overwritten segments. Raises `OSError`.

        Writes to such a file still succeed, so call this periodically.
        """
        return await self._stored.is_in_place()

    def first_within(self, last: int, bytes_max: int) -> int:
        """Return the lowest index from which the records up to `last` fit into `bytes_max`."""
        return self._stored.places.first_within(last, bytes_max)

    @property
    def last_written(self) -> int:
        """The highest index on stable storage. Entries that are queued may replace it."""
        return self._stored.places.last

    async def close(self) -> None:
        """Write everything that is queued, seal the log and stop the writer. Idempotent.

        If the disk is full, one more attempt is made. Appends that are still queued then are
        dropped; they were never reported as stored.
        """
        self._is_closing = True
        self._wake_writer()
        if self._writer is not None:
            await self._writer

    def _wake_writer(self) -> None:
        if self._wake is not None and not self._wake.done():
            self._wake.set_result(True)

    # The writer: one task, from `start` to `close`.

    async def _write_all(self) -> None:
        loop = asyncio.get_running_loop()
        try:
            await self._stored.begin()
            while batch := await self._next_batch():
                await self._store(batch)
                if batch.mark:
                    loop.call_soon(self._on_stored, batch.mark)
        except (DiskFailed, DiskFull) as error:
            self._failure = error
            loop.call_soon(self._on_failure, error)
        except _ClosedWhileFull:
            self._failure = self._blocked
        except Exception as error:
            # Any other exception is a bug. Still tell the node that the log has stopped writing.
            self._failure = DiskFailed(f"the log in {self._directory} has ended: {error!r}")
            loop.call_soon(self._on_failure, self._failure)
            raise
        finally:
            self._is_closing = True
            self._queue.clear()
            self._wake_readers()
            # Every append that was reported as stored is already synced, so an error in `close`
            # loses no data.
            with contextlib.suppress(OSError):
                await self._stored.close()

    async def _store(self, batch: Batch) -> None:
        if batch.base is not None:
            await self._stored.begin_segment(batch.base)
        await self._stored.write(batch)
        self._resets -= batch.base is not None
        self._wake_readers()

    async def _next_batch(self) -> Batch | None:
        """Wait for the next batch; an empty batch is a seal. Return None when the log closes."""
        stored = self._stored
        await stored.drop(self._covered, self._terms)
        while not self._queue:
            if self._is_closing:
                return None if stored.is_sealed else Batch()
            position = stored.position
            has_timed_out = await self._is_idle(None if stored.is_sealed else SEAL_AFTER)
            if self._failure is not None:
                raise self._failure  # `flush` failed, and a failed sync must never be repeated.
            if has_timed_out and stored.position is position:
                return Batch()
            await stored.drop(self._covered, self._terms)
        return self._queue.popleft()

    async def _is_idle(self, seconds: float | None) -> bool:
        """Sleep until the writer is woken or `seconds` have passed; return True on a timeout."""
        loop = asyncio.get_running_loop()
        wake = self._wake = loop.create_future()
        timer = None if seconds is None else loop.call_later(seconds, _time_out, wake)
        try:
            return not await wake
        finally:
            self._wake = None
            if timer is not None:
                timer.cancel()

    def _wake_readers(self) -> None:
        readers, self._readers = self._readers, []
        for written in readers:
            if not written.done():
                written.set_result(None)

    async def _retry(self, work: Callable[[], ResultT], *, needed_bytes: int = 0) -> ResultT:
        """Run `work` on the disk's thread; retry while disk space or descriptors are exhausted.

        All work of `StoredLog` can be repeated: it writes the same bytes to the same place, and no
        sync has failed, because a failed sync raises `DiskFailed`.
        """
        while True:
            try:
                result = await self._disk.run(work)
            except DiskFailed:
                raise
            except OSError as error:
                if not (is_full(error) or error.errno in NO_DESCRIPTOR):
                    raise DiskFailed(f"{self._directory} could not be written: {error}") from error
                if self._stored.is_new and is_full(error) and not self._is_closing:
                    free_bytes = await self._free_bytes()
                    raise _no_space_to_begin(self._directory, needed_bytes, free_bytes) from error
                if self._blocked is None:
                    self._set_blocked(await self._why_blocked(error, needed_bytes))
                if self._is_closing:
                    raise _ClosedWhileFull from error
                await self._is_idle(RETRY_INTERVAL)
            else:
                if self._blocked is not None:
                    self._set_blocked(None)
                return result

    async def _why_blocked(self, error: OSError, needed_bytes: int) -> DiskFull:
        if not is_full(error):
            return _no_descriptor(self._directory)
        return _no_space(self._directory, needed_bytes, await self._free_bytes())

    async def _free_bytes(self) -> int:
        try:
            return await self._disk.run(partial(self._disk.free_bytes, self._directory))
        except OSError as error:
            raise DiskFailed(f"{self._directory} could not be read: {error}") from error

    def _set_blocked(self, blocked: DiskFull | None) -> None:
        self._blocked = blocked
        asyncio.get_running_loop().call_soon(self._on_blocked, blocked)


def _time_out(wake: asyncio.Future[bool]) -> None:
    if not wake.done():
        wake.set_result(False)


def _ignore(_: object) -> None:
    """Do nothing; the default for the callbacks."""


def first_that_fit(entries: Sequence[Entry], bytes_max: int) -> tuple[Entry, ...]:
    """Return as many leading entries as fit into `bytes_max` bytes, but at least one."""
    total = 0
    for count, entry in enumerate(entries):
        total += len(entry.data)
        if total > bytes_max and count > 0:
            return tuple(entries[:count])
    return tuple(entries)


def _no_space(directory: str, needed_bytes: int, free_bytes: int) -> DiskFull:
    return DiskFull(
        f"no space is left for the log in {directory}: the next write needs"
        f" {size_text(needed_bytes)}, and {size_text(free_bytes)} are free. Nothing is lost, and"
        " writes continue by themselves. Free space on the volume; see"
        " docs/guides/operations/disk-space.md"
    )


def _no_space_to_begin(directory: str, needed_bytes: int, free_bytes: int) -> DiskFull:
    return DiskFull(
        f"the log in {directory} cannot be created: its first file needs {size_text(needed_bytes)},"
        f" and {size_text(free_bytes)} are free. Nothing was written. Free space on the volume, or"
        f" start the node with a --segment-bytes smaller than {needed_bytes}; the volume must hold"
        " several such files, and the snapshots"
    )


def _no_descriptor(directory: str) -> DiskFull:
    return DiskFull(
        f"the log in {directory} cannot open its next file, because this process or the system has"
        " too many open files. Nothing is lost, and writes continue by themselves as soon as some"
        " are closed. Raise the limit (ulimit -n)"
    )
