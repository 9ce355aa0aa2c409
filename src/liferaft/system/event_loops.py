"""Makes event loops, from uvloop if possible, that may still run when the interpreter exits."""

import asyncio
import atexit
import contextlib
import os
import signal
import threading
import time
import weakref
from typing import Final

from liferaft.system.operating_system import IS_WINDOWS

_EXIT_PAUSE: Final = 0.05
"""The seconds for which an event loop pauses in each iteration while the interpreter exits."""
_EXIT_WAIT_MAX: Final = 1.0
"""The seconds that the exit waits for those pauses to begin. User code may block a loop."""

_uvloops: Final[dict[weakref.ref[asyncio.AbstractEventLoop], int]] = {}
"""Each loop with the id of the process that made it. Unlike a `WeakKeyDictionary`, this dict can be
copied while another thread adds to it."""
_is_exiting: Final = threading.Event()


def new_event_loop() -> asyncio.AbstractEventLoop:
    """Return a uvloop loop (about three times as fast) if available, otherwise an asyncio loop.

    The loop may still run on a daemon thread when the interpreter exits.
    """
    try:
        # While the import fails on another thread, `import uvloop` can return an empty module.
        from uvloop import new_event_loop as new_uvloop  # noqa: PLC0415 - not available on Windows
    except (ImportError, RuntimeError):  # The import fails once the main thread has returned.
        return asyncio.new_event_loop()
    loop = new_uvloop()
    _uvloops[weakref.ref(loop, _uvloops.pop)] = os.getpid()
    if _is_exiting.is_set():
        loop.call_soon(_pause, loop, threading.Event())
    return loop


def new_background_loop() -> asyncio.AbstractEventLoop:
    """Return a `new_event_loop` that another thread will run."""
    if not IS_WINDOWS or threading.current_thread() is not threading.main_thread():
        return new_event_loop()
    # On Windows, a signal wakes only the last loop that the main thread has made. The loop that
    # runs on the main thread would then sleep through Ctrl-C.
    wakeup = signal.set_wakeup_fd(-1)
    try:
        return new_event_loop()
    finally:
        signal.set_wakeup_fd(wakeup)


class _ExitGuard:
    """Makes each uvloop wait in Python code, instead of in libuv, while the interpreter exits.

    Python safely stops a daemon thread that waits in Python code. A thread that waits in libuv
    calls `PyGILState_Ensure` at its next timer or packet. That is a segmentation fault between the
    end of the interpreter and the end of the process (CPython issue 124619).

    The destructor does the work, because `atexit` releases its arguments after it has called all
    functions, and before daemon threads stop. So no `atexit` function sees a slow loop.
    """

    def __del__(self) -> None:
        if threading.main_thread().is_alive():
            return  # This is no exit: `multiprocessing` clears the `atexit` functions in a child.
        _is_exiting.set()
        pauses: dict[asyncio.AbstractEventLoop, threading.Event] = {}
        for reference, pid in _uvloops.copy().items():
            # A forked child does not have the threads of its parent's loops.
            if pid == os.getpid() and (loop := reference()):
                pauses[loop] = threading.Event()
                with contextlib.suppress(RuntimeError):  # The loop is closed.
                    loop.call_soon_threadsafe(_pause, loop, pauses[loop])
        end = time.monotonic() + _EXIT_WAIT_MAX
        for loop, has_begun in pauses.items():
            while loop.is_running() and not has_begun.is_set() and time.monotonic() < end:
                has_begun.wait(0.005)  # The loop may stop without running the callback.


def _pause(loop: asyncio.AbstractEventLoop, has_begun: threading.Event) -> None:
    # The pause is not endless, because a later destructor may still wait for the loop. With a
    # callback ready, libuv does not wait between two pauses.
    loop.call_soon(_pause, loop, has_begun)
    has_begun.set()
    threading.Event().wait(_EXIT_PAUSE)  # gevent may have replaced `time.sleep`


atexit.register(lambda _: None, _ExitGuard())
