"""SIGTERM for the workers of one process, which share one handler."""

import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from types import FrameType
from typing import Final

from liferaft.system.processes import after_fork
from liferaft.system.signals import block_during_fork


class _Listeners:
    def __init__(self) -> None:
        self._callbacks: dict[object, Callable[[int], object]] = {}
        self._on_main_thread: set[object] = set()
        self._end_callbacks: dict[object, Callable[[], object]] = {}
        self._count = 0
        # Whether a signal has ended the workers, and the program has started no other one.
        self._has_ended = False

    @contextmanager
    def observing(
        self, on_signal: Callable[[int], object], on_end: Callable[[], object]
    ) -> Iterator[None]:
        key = object()
        self._callbacks[key] = on_signal
        self._end_callbacks[key] = on_end
        try:
            if self._count or self._has_ended:
                on_signal(self._count or 1)
            if self._has_ended:
                on_end()
            yield
        finally:
            self._callbacks.pop(key, None)
            self._end_callbacks.pop(key, None)

    @contextmanager
    def listening(self, callback: Callable[[int], object]) -> Iterator[None]:
        key = object()
        self._callbacks[key] = callback
        try:
            # Only the main thread can set a handler. It then serves the other threads too.
            if threading.current_thread() is threading.main_thread():
                self._on_main_thread.add(key)
                self._has_ended = False
                if signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
                    signal.signal(signal.SIGTERM, self._handle)
            if self._count:
                callback(self._count)
            yield
        finally:
            self._callbacks.pop(key, None)
            if key in self._on_main_thread:
                self._on_main_thread.remove(key)
                if not self._on_main_thread:
                    count, self._count = self._count, 0
                    self._restore()
                    if count:
                        self._has_ended = True
                        for on_end in list(self._end_callbacks.values()):
                            on_end()

    def forget(self) -> None:
        """Give a forked child the default handler: `multiprocessing` ends it with SIGTERM."""
        self._callbacks, self._on_main_thread, self._count = {}, set(), 0
        self._end_callbacks, self._has_ended = {}, False
        self._restore()

    def _restore(self) -> None:
        # The program may have set its own handler meanwhile.
        if signal.getsignal(signal.SIGTERM) == self._handle:
            signal.signal(signal.SIGTERM, signal.SIG_DFL)

    def _handle(self, _number: int, _frame: FrameType | None) -> None:
        self._count += 1
        if self._count > 1:
            self._restore()
        # A callback may raise in order to interrupt the main thread. The stack calls the others
        # nevertheless.
        with ExitStack() as stack:
            for callback in list(self._callbacks.values()):
                stack.callback(callback, self._count)


_listeners: Final = _Listeners()
after_fork(_listeners.forget)
# Python drops a signal that reaches a child before `forget` has run.
block_during_fork(signal.SIGTERM)

catching_sigterm: Final = _listeners.listening
"""See `Process.catching_sigterm`."""

observing_sigterm: Final = _listeners.observing
"""Like `catching_sigterm`, but sets no handler: without a worker, the signal ends the process.

After a signal, the last worker of the main thread calls `on_end` when it ends. An observer that
begins later gets both calls at once.
"""
