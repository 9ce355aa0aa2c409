"""Tells a blocking method whether its result is still needed.

An `async def` method is cancelled through its asyncio task. A thread cannot be interrupted, so a
blocking method must call `cancelled` to learn that its call was cancelled.
"""

import weakref
from contextvars import ContextVar
from typing import Protocol

from liferaft.rpc.context import deadline as ambient


class Interruptible(Protocol):
    """A running call. `interruption` is set when its result is no longer needed."""

    interruption: BaseException | None


_current: ContextVar[weakref.ref[Interruptible] | None] = ContextVar("liferaft_call", default=None)
"""The call that runs in this context. The reference is weak, because timers and tasks can keep the
context alive after the call has ended."""


def executing(call: Interruptible | None) -> None:
    """Set the call that is executed in this context."""
    _current.set(None if call is None else weakref.ref(call))


def current_call() -> Interruptible | None:
    """Return the call that is executed in this context."""
    current = _current.get()
    return None if current is None else current()


def cancelled() -> bool:
    """Return whether the result of the call that this thread executes is no longer needed.

    The result is no longer needed if the client cancelled the call or gave it up, its deadline
    passed, or the server stops. A long blocking method should call this function regularly and stop
    if it returns True, because the result would be dropped. Returns False outside of a call.
    """
    call = current_call()
    if call is not None and call.interruption is not None:
        return True
    left = ambient.time_left()
    return left is not None and left <= 0
