"""The ambient deadline, which applies to all calls in a `with` block and to their nested calls.

The deadline is stored with the clock that measured it: the event loop's if there is one (the
simulator replaces it), otherwise the system's monotonic clock. When a deadline passes to a process
or thread with a different clock, only the remaining time is passed.

The deadline of a served call is kept apart from those of `deadline` blocks. A task that the method
starts gets a copy of its context, and must lose the call's deadline when the method has ended.
"""

import asyncio
import math
import time
from collections.abc import Callable
from contextvars import ContextVar, Token
from typing import overload

import msgspec

from liferaft.errors import ConfigurationError
from liferaft.system.durations import Duration, seconds_of


class _Deadline(msgspec.Struct, frozen=True):
    clock: Callable[[], float]
    at: float


class _CallDeadline(msgspec.Struct):
    """The deadline of a served call. All copies of its context see when `lift` removes `at`."""

    clock: Callable[[], float]
    at: float | None


_current: ContextVar[_Deadline | None] = ContextVar("liferaft_deadline", default=None)
_of_call: ContextVar[_CallDeadline | None] = ContextVar("liferaft_call_deadline", default=None)


def deadline(seconds: Duration) -> "_Block":
    """Set a deadline, `seconds` from now, for every call made inside the block.

    If an enclosing block has an earlier deadline, the earlier deadline applies.

    A call that is not answered in time raises `DeadlineExceeded`. A command that may have run
    raises the subclass `CommandTimedOut`. Code that makes no call is not interrupted.

    Args:
        seconds: the time for all calls together, or `math.inf`. It replaces the stubs' `timeout`.

    Returns:
        A context manager for `with` or `async with`.

    Raises:
        ConfigurationError: at the start of the block, if `seconds` is no number or `timedelta`.
    """
    return _Block(seconds)


class _Block:
    """The result of `deadline`. It takes half the time of a `contextlib.contextmanager`."""

    def __init__(self, seconds: Duration) -> None:
        self._seconds = seconds

    def __enter__(self) -> None:
        self._token = _set_time_left(checked_seconds("the deadline", self._seconds))

    def __exit__(self, *_: object) -> None:
        _current.reset(self._token)

    async def __aenter__(self) -> None:
        self.__enter__()

    async def __aexit__(self, *_: object) -> None:
        self.__exit__()


@overload
def checked_seconds(subject: str, duration: Duration) -> float: ...
@overload
def checked_seconds(subject: str, duration: None) -> None: ...
def checked_seconds(subject: str, duration: Duration | None) -> float | None:
    """Return a user's time as a `float`, the only type that a frame may have for it.

    Raises `ConfigurationError` for NaN, and for a value that is not a number.
    """
    if (seconds := seconds_of(duration)) is None:
        return None
    try:
        if not math.isnan(seconds):
            return float(seconds)
    except OverflowError:
        return math.inf if seconds > 0 else -math.inf
    except TypeError:
        pass  # It is refused below, like NaN.
    raise ConfigurationError(
        f"{subject} is {seconds!r}: give a number of seconds, or math.inf for no limit"
    )


def time_left() -> float | None:
    """Return the seconds until the ambient deadline: negative if it passed, None without one."""
    block = _current.get()
    left = None if block is None else block.at - block.clock()
    call = _of_call.get()
    if call is None or (at := call.at) is None:
        return left
    return at - call.clock() if left is None else min(left, at - call.clock())


def current_clock() -> Callable[[], float]:
    """Return the clock for a deadline that is set on this thread."""
    try:
        return asyncio.get_running_loop().time
    except RuntimeError:
        return time.monotonic  # without an event loop there is no other clock


def _set_time_left(seconds: float | None) -> Token[_Deadline | None]:
    """Set the deadline of a block, unless an enclosing block has an earlier one."""
    outer = _current.get()
    if seconds is None or (outer is not None and outer.at - outer.clock() <= seconds):
        return _current.set(outer)
    clock = current_clock()
    return _current.set(_Deadline(clock, clock() + seconds))


def set_deadline(clock: Callable[[], float], at: float | None) -> None:
    """Give the call that this context serves the deadline `at` of `clock`."""
    known = _of_call.get()
    # A blocking method that returns an awaitable continues as a task, with the same deadline.
    if known is None or known.at != at:
        _of_call.set(_CallDeadline(clock, at))


def lift() -> None:
    """Remove the deadline of this context's call from all work that its method has started.

    Call this when the method has ended. A deadline that has passed stays.
    """
    call = _of_call.get()
    if call is not None and call.at is not None and call.at > call.clock():
        call.at = None


def clear() -> None:
    """Remove the ambient deadline of this context."""
    _current.set(None)
    _of_call.set(None)
