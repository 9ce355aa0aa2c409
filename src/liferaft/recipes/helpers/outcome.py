"""Decides whether an exception is a failure of a handler, or an interruption of its worker.

A failure costs the job an attempt, and an interruption does not. If a handler could cause an
interruption by itself, its job would end one worker after the other, for ever.
"""

import asyncio
import inspect
import signal
import threading
import traceback
from itertools import pairwise
from types import FrameType
from typing import Final

from liferaft.errors import LiferaftError

_STOP_SIGNALS: Final = [
    each for each in signal.Signals if each.name in ("SIGHUP", "SIGINT", "SIGQUIT", "SIGTERM")
]
"""The signals that end a worker. Others, such as SIGALRM, may belong to the job."""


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
        case SystemExit():
            frames = traceback.walk_tb(error.__traceback__)
            return any(_handles_stop_signal(frame) for frame, _ in frames)
        case _:
            return isinstance(error, GeneratorExit)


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


def _handles_stop_signal(frame: FrameType) -> bool:
    installed = [getattr(signal.getsignal(each), "__code__", None) for each in _STOP_SIGNALS]
    # All wrappers of one decorator share their code, and take `*args`.
    if frame.f_code in installed and not frame.f_code.co_flags & inspect.CO_VARARGS:
        return True
    # Many handlers replace themselves before they call `sys.exit`. Their arguments remain.
    names, rest, _, values = inspect.getargvalues(frame)
    arguments = [values.get(name) for name in names]
    if rest is not None and isinstance(values.get(rest), tuple):  # as in `lambda *_: sys.exit()`
        arguments += values[rest]
    return any(
        isinstance(number, int) and number in _STOP_SIGNALS and isinstance(following, FrameType)
        for number, following in pairwise(arguments)
    )
