"""Tells a blocking method whether its result is still needed.

An `async def` method is cancelled through its asyncio task. A thread cannot be interrupted, so a
blocking method must call `cancelled` to learn that its call was cancelled.
"""

import weakref
from contextvars import ContextVar
from typing import Protocol

import msgspec

from liferaft.rpc.context import deadline as ambient


class Interruptible(Protocol):
    """A running call. `interruption` is set when its result is no longer needed."""

    interruption: BaseException | None


class _Running(msgspec.Struct):
    """The call of a context, until `end` removes it from all copies of that context.

    The reference is weak, because timers and tasks can keep the context of a cancelled call alive.
    """

    call: weakref.ref[Interruptible] | None


_current: ContextVar[_Running | None] = ContextVar("liferaft_call", default=None)


def executing(call: Interruptible | None) -> None:
    """Set the call that is executed in this context."""
    _current.set(None if call is None else _Running(weakref.ref(call)))


def current_call() -> Interruptible | None:
    """Return the call that is executed in this context."""
    running = _current.get()
    call = None if running is None else running.call
    return None if call is None else call()


def end(call: Interruptible) -> None:
    """Note that the method of `call` has ended. Unless it was interrupted, its work may continue.

    Tasks and threads with a copy of this context then lose the call's deadline. They also do not
    see a later interruption, which may be meant for the next call that uses the same object.
    """
    if call.interruption is None and (running := _current.get()) is not None:
        running.call = None
        ambient.lift()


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
