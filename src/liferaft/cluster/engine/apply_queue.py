"""Applies committed entries to the state machine, in time slices and at a constant stack depth."""

import sys
from collections import deque
from collections.abc import Callable, Iterable
from types import FrameType
from typing import Final

import msgspec

from liferaft.cluster.engine.executor import EntryUnfinished
from liferaft.errors import CannotApply
from liferaft.raft.log import entry_bytes
from liferaft.raft.types import Entry

SLICE: Final = 0.005
"""Seconds that one cycle may spend applying entries. This is well below the shortest heartbeat
interval of `raft.config.PROFILES`."""


MEASURED_DEPTH: Final = 200
"""The extra recursion depth that `RecursionDepth` allows while it measures the stack in use."""


class Halt(msgspec.Struct, frozen=True):
    """The state machine cannot apply the entry at `index`."""

    index: int
    error: CannotApply


class ApplyQueue:
    """Committed entries that are not applied yet.

    They are applied in their order, and for at most `SLICE` seconds per cycle. Thousands of entries
    can be committed at once; applied without a break, they would delay the heartbeats until the
    followers elect another leader. For the same reason a slice can end between two steps of one
    entry (`EntryUnfinished`).
    """

    def __init__(self, apply: Callable[[Entry, float], None], clock: Callable[[], float]) -> None:
        """Make an empty queue.

        `apply` applies one entry, and gets the time at which the slice ends. `clock` returns
        seconds.
        """
        self._apply = apply
        self._clock = clock
        self.waiting: Final[deque[Entry]] = deque()
        """The entries that are not applied yet, or only in part."""
        self.waiting_bytes = 0
        self.applied_bytes = 0
        """The size of all entries that this queue has applied."""
        self._depth = RecursionDepth()
        self._unfinished: Entry | None = None
        self.slice_seconds = 0.0
        """The duration of the last slice that had entries."""

    @property
    def is_inside_entry(self) -> bool:
        """Whether some steps of the first waiting entry have been executed."""
        return bool(self.waiting) and self.waiting[0] is self._unfinished

    def take(self, entries: Iterable[Entry]) -> None:
        """Add entries to the queue."""
        for entry in entries:
            self.waiting.append(entry)
            self.waiting_bytes += entry_bytes(entry)

    def run_slice(self) -> Halt | None:
        """Apply waiting entries until `SLICE` seconds have passed, but at least one step.

        If an entry raises `CannotApply`, discard all waiting entries and return the `Halt`.
        """
        waiting = self.waiting
        if not waiting:
            return None
        apply = self._apply
        clock = self._clock
        began = clock()
        # If an earlier slice left an entry unfinished, stop as soon as that entry is finished.
        # Otherwise all slices of a busy node could end inside an entry, and the node could never
        # take a snapshot.
        last = self._unfinished
        with self._depth:
            limit = sys.getrecursionlimit()
            while waiting:
                # Undo any recursion limit that the previous command set. Otherwise that limit would
                # last until the slice ends, which is at a different entry on each node.
                sys.setrecursionlimit(limit)
                entry = waiting.popleft()
                try:
                    apply(entry, began + SLICE)
                    size_bytes = entry_bytes(entry)
                    self.waiting_bytes -= size_bytes
                    self.applied_bytes += size_bytes
                    if entry is last:
                        break
                except EntryUnfinished:
                    waiting.appendleft(entry)
                    self._unfinished = entry
                except CannotApply as error:
                    waiting.clear()
                    self.waiting_bytes = 0
                    return Halt(entry.index, error)
                finally:
                    self.slice_seconds = (now := clock()) - began
                if now >= began + SLICE:
                    break
        return None

    def clear(self) -> None:
        """Discard the waiting entries, because a snapshot replaces the state."""
        self.waiting.clear()
        self.waiting_bytes = 0
        self._unfinished = None


class RecursionDepth:
    """A context manager that gives the code inside it the full recursion limit.

    All commands must have the same free stack depth in every process. Otherwise a command that
    recurses deeply could succeed on one replica and raise `RecursionError` on another. Python's
    limit (`sys.getrecursionlimit()`, 1,000 by default) counts the whole stack, and the event loop's
    share of it differs between processes, for example between uvloop and asyncio. So this class
    measures the depth that is in use, and raises the limit by that amount.

    The simpler designs fail:

    - One higher limit for all nodes only moves the problem: the free depth still differs by the
      event loop's share. A constant would also override a limit that the application has set.
    - Treating `RecursionError` as a failure of the node, and not as a result, would let one command
      with an endless recursion stop every node. A command can also catch the error itself.
    - Counting the Python frames gives too low a depth on Python 3.11, where calls through C
      functions count towards the limit too. So `_free_depth` recurses until the interpreter
      refuses.
    - Measuring in every slice would cost up to `MEASURED_DEPTH` calls and an exception each time.
      So the result is kept for each number of frames.

    This equalizes only the depth at which a command starts. The interpreter's optimizations can
    still change how deep the command gets, so a command that comes close to the limit is not safe
    (docs/reference/state.md, "Memory and recursion"). Running commands under `sys.settrace`, to
    turn the optimizations off, would make loops up to four times slower, and not guarantee equal
    depths either.
    """

    def __init__(self) -> None:
        # Maps a number of Python frames to the recursion depth that the interpreter counts. Calls
        # through C functions can count too, so the depth is measured, once for each number of
        # frames.
        self._used: dict[int, int] = {}
        self._limit_before = 0

    def __enter__(self) -> None:
        frames = 0
        frame: FrameType | None = sys._getframe(1)  # noqa: SLF001 - traceback.walk_stack costs more
        while frame is not None:
            frames += 1
            frame = frame.f_back
        self._limit_before = sys.getrecursionlimit()
        used = self._used.get(frames)
        if used is None:
            # The measurement recurses until it hits the limit, so set a low limit first. The
            # application may have set a huge one.
            sys.setrecursionlimit(frames + MEASURED_DEPTH)
            used = self._used[frames] = frames + MEASURED_DEPTH - _free_depth(0)
        sys.setrecursionlimit(self._limit_before + used)

    def __exit__(self, *_: object) -> None:
        sys.setrecursionlimit(self._limit_before)


def _free_depth(depth: int) -> int:
    """Return how many more calls can be nested."""
    try:
        return _free_depth(depth + 1)
    except RecursionError:
        return depth
