"""Handles, delays and sends the signals of this process. Windows has only a few of them."""

import faulthandler
import os
import signal
import sys
import threading
from collections.abc import Callable
from typing import Final

from liferaft.system.operating_system import CAN_FORK, IS_WINDOWS, WAIT_SLICE

SIGNAL_WAIT_SLICE: Final = WAIT_SLICE or 1.0
"""The timeout of each step of a wait that usually only a signal ends.

The kernel may deliver a signal to any thread, for example when a suspended process continues. That
does not wake the main thread, which is the only thread on which Python runs signal handlers.
"""


def existing_signals(*names: str) -> list[signal.Signals]:
    """Return those of the named signals that this system has."""
    return [getattr(signal, name) for name in names if hasattr(signal, name)]


def on_signal(number: int, callback: Callable[..., object], *arguments: object) -> None:
    """Call `callback` at each such signal, on the running event loop of the main thread."""
    import asyncio  # noqa: PLC0415 - slow to import

    loop = asyncio.get_running_loop()

    def pass_to_loop(*_: object) -> None:
        if not loop.is_closed():
            loop.call_soon_threadsafe(callback, *arguments)

    if IS_WINDOWS:
        signal.signal(number, pass_to_loop)
        # Wine can refuse the signal's byte while `pass_to_loop` writes to the same socket.
        signal.set_wakeup_fd(signal.set_wakeup_fd(-1), warn_on_full_buffer=False)
    else:
        loop.add_signal_handler(number, callback, *arguments)


def dump_stacks_at(name: str, descriptor: int, *, chain: bool = False) -> None:
    """Write the stacks of all threads at the named signal, except on Windows."""
    if sys.platform != "win32":
        faulthandler.register(signal.Signals[name], descriptor, chain=chain)


def set_cpu_timer(seconds: float) -> None:
    """Have SIGVTALRM sent after this CPU time, except on Windows. 0 stops the timer."""
    if sys.platform != "win32":
        signal.setitimer(signal.ITIMER_VIRTUAL, seconds)


def signal_main_thread(number: int) -> None:
    """Run the handler of a signal. Except on Windows, this also ends a wait of the main thread."""
    if sys.platform == "win32":
        signal.raise_signal(number)
    else:
        thread = threading.main_thread().ident
        assert thread is not None
        signal.pthread_kill(thread, number)


def block_during_fork(number: int) -> None:
    """Delay a signal during each fork, until the earlier callbacks of `after_fork` have run."""
    saved = threading.local()

    def block() -> None:
        saved.mask = signal.pthread_sigmask(signal.SIG_BLOCK, [number])

    def restore() -> None:
        signal.pthread_sigmask(signal.SIG_SETMASK, saved.mask)

    if CAN_FORK:
        os.register_at_fork(before=block, after_in_parent=restore, after_in_child=restore)


def exit_at_sigterm() -> None:
    """Exit with status 0 at SIGTERM, until the program installs another handler.

    Linux discards a signal for process 1, as in a container, unless it is handled or blocked.
    """
    signal.signal(signal.SIGTERM, lambda _number, _frame: os._exit(0))
    if hasattr(signal, "pthread_sigmask"):
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])


def hold_sigterm() -> None:
    """Keep SIGTERM pending until `exit_at_sigterm`. Unlike a handler, this lasts through `exec`."""
    if hasattr(signal, "pthread_sigmask"):
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
