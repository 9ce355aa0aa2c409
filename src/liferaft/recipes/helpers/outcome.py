"""Decides whether an exception is a failure of a handler, or an interruption of its worker.

A failure costs the job an attempt, and an interruption does not. If a handler could cause an
interruption by itself, its job would end one worker after the other, for ever.
"""

import asyncio
import signal
import threading
from typing import Final

from liferaft.errors import LiferaftError
from liferaft.system.interrupts import signal_of

_STOP_SIGNALS: Final = [
    each for each in signal.Signals if each.name in ("SIGHUP", "SIGINT", "SIGQUIT", "SIGTERM")
]
"""The signals that cost no attempt. Others, such as SIGALRM, may belong to the job."""

_TIMER_SIGNALS: Final = [
    each for each in signal.Signals if each.name in ("SIGALRM", "SIGVTALRM", "SIGPROF")
]


class HandlerExited(LiferaftError):
    """A handler has raised something that is not an `Exception`, which is the `__cause__`."""


def is_interruption(error: BaseException) -> bool:
    """Return whether the exception came from outside of the handler that has raised it."""
    match error:
        case asyncio.CancelledError():
            # Otherwise the handler has awaited another task that was cancelled.
            return _is_cancelled()
        case KeyboardInterrupt():
            return threading.current_thread() is threading.main_thread()
        case _:
            return isinstance(error, GeneratorExit) or signal_of(error) in _STOP_SIGNALS


def ends_worker(error: BaseException) -> bool:
    """Return whether the exception must reach the worker's caller, even if it costs an attempt."""
    number = signal_of(error)
    if isinstance(error, SystemExit) and number in _TIMER_SIGNALS:
        return False  # A script that runs as a job limits its own time in this way.
    return number is not None or is_interruption(error)


def as_failure(error: BaseException) -> Exception:
    """Return the error as an `Exception`. `SystemExit` in a task would end its event loop."""
    if isinstance(error, Exception):
        return error
    failure = HandlerExited(f"the handler raised {error!r}")
    failure.__cause__ = error
    return failure


def _is_cancelled() -> bool:
    try:
        task = asyncio.current_task()
    except RuntimeError:  # a thread without an event loop
        return False
    return task is not None and task.cancelling() > 0
