"""Reports a node whose event loop is blocked, typically by a command that never ends.

The loop runs in its own thread, which a signal cannot interrupt. So a second thread watches it. It
writes the stacks of all threads to stderr, and logs the command and its place in the log, which
the operator needs for `--skip-entry`.

That thread cannot run while a command holds the GIL, for example in a regular expression. A timer
of CPU time then makes `faulthandler` write the stacks. It reads them without the GIL, which can
crash the process if Python code runs meanwhile. So the timer expires only while the GIL is held;
`faulthandler.dump_traceback_later` would also expire after a pause of the process.

`guarding` runs a further thread, which looks after slow queries (`replicated.query_guard`).
"""

import asyncio
import contextlib
import faulthandler
import logging
import sys
import threading
import time
import traceback
from collections.abc import Iterator
from types import FrameType
from typing import Final

from liferaft.replicated.hosted_object import ReplicatedObject
from liferaft.replicated.machine import ReplicatedMachine
from liferaft.replicated.query_guard import CHECK_INTERVAL, QueryGuard
from liferaft.system.signals import dump_stacks_at, set_cpu_timer

STUCK_AFTER: Final = 5.0
"""Seconds without an iteration of the event loop after which the node reports it."""

_CHECKS: Final = 10
"""The number of checks within `STUCK_AFTER`."""

_COUNTED_MAX: Final = 1.0
"""At most this many seconds between two checks count as the time of a query. The whole process may
have been paused."""

_STDERR: Final = 2

_log: Final = logging.getLogger("liferaft.node")


class Watchdog:
    """Watches the event loop of the thread that calls `watching`. A process can have only one."""

    def __init__(self) -> None:
        self.is_stuck = False
        self._heartbeat = threading.Event()
        self._is_over = threading.Event()

    @contextlib.contextmanager
    def watching(self) -> Iterator[None]:
        """Watch the running loop inside a `with` block."""
        thread = threading.Thread(
            target=self._watch, args=[threading.get_ident()], name="liferaft-watchdog", daemon=True
        )
        self._beat()
        dump_stacks_at("SIGVTALRM", _STDERR)
        set_cpu_timer(STUCK_AFTER)
        thread.start()
        try:
            yield
        finally:
            self._timer.cancel()
            self._is_over.set()
            thread.join()
            set_cpu_timer(0)

    def _beat(self) -> None:
        self.is_stuck = False
        self._heartbeat.set()
        self._timer = asyncio.get_running_loop().call_later(STUCK_AFTER / _CHECKS, self._beat)

    def _watch(self, thread_id: int) -> None:
        # Count checks instead of reading the clock, which also advances while the whole process is
        # paused.
        missed = 0
        while not self._is_over.wait(STUCK_AFTER / _CHECKS):
            # Postpone the timer, so that it expires only if this thread cannot get the GIL.
            set_cpu_timer(STUCK_AFTER)
            missed = 0 if self._heartbeat.is_set() else missed + 1
            self._heartbeat.clear()
            # Not `>=`: one report is enough for each time that the loop is stuck.
            if missed == _CHECKS:
                self.is_stuck = True
                faulthandler.dump_traceback(file=_STDERR)
                frame = sys._current_frames()[thread_id]  # noqa: SLF001 - a documented function
                _log.critical(
                    "the node has been stuck for %g s %s. It answers no client and no other node"
                    " meanwhile. See docs/guides/operations/stuck-commands.md",
                    STUCK_AFTER,
                    _describe(frame),
                )


@contextlib.contextmanager
def guarding() -> Iterator[QueryGuard]:
    """Yield a `QueryGuard` that a thread checks until the `with` block ends."""
    guard, is_over = QueryGuard(), threading.Event()

    def check_regularly() -> None:
        checked_at = time.monotonic()
        while not is_over.wait(CHECK_INTERVAL):
            before, checked_at = checked_at, time.monotonic()
            guard.check(min(checked_at - before, _COUNTED_MAX))

    thread = threading.Thread(target=check_regularly, name="liferaft-query-guard", daemon=True)
    thread.start()
    try:
        yield guard
    finally:
        is_over.set()
        thread.join()


def _describe(innermost: FrameType) -> str:
    """Return the entry and the method that a thread executes, and its present line."""
    method, entry = "", ""
    for frame, _ in traceback.walk_stack(innermost):
        # Read the variables of our own frames only: reading them can disturb a running function.
        if frame.f_code is ReplicatedObject.execute.__code__:
            method = f"in {frame.f_locals['self'].name}.{frame.f_locals['call'].method}, "
        elif frame.f_code is ReplicatedObject.execute_timer.__code__:
            method = "in the timer {}.{}, ".format(*frame.f_locals["timer"])
        elif frame.f_code is ReplicatedMachine.apply.__code__:
            progress = frame.f_locals["self"].progress
            entry = f"at entry {progress.name if progress else frame.f_locals['entry'].index}, "
    return f"{entry}{method}in line {innermost.f_lineno} of {innermost.f_code.co_filename}"
