"""One call at a time: the lock of a served object, and the `concurrent` decorator.

An object is *serial* unless its class has that decorator. A serial object has one `ObjectLock`,
however many servers and gateways of the process host it. Each call has a `Ticket`, and runs the
object's code only while that ticket holds the lock. A stream is one call, and holds the lock until
its iterator is closed. The call of a method with the decorator has no ticket.

The thread that releases the object starts the next call itself. If the event loop did that, each
call would cost two switches of threads, and each reply its own write to the socket.
"""

import asyncio
import contextlib
import functools
import inspect
import logging
import math
import threading
import weakref
from collections import OrderedDict
from collections.abc import Callable, Hashable, Iterator
from concurrent.futures import Future
from typing import Any, Final, TypeVar

from typing_extensions import is_protocol

from liferaft.errors import InterfaceError, StreamStalled
from liferaft.rpc.runtime.stuck_calls import WARN_INTERVAL
from liferaft.rpc.runtime.threads import Start, call_on_loop, complete
from liferaft.rpc.schema.interface import Interface, MethodSignature
from liferaft.rpc.schema.members import SETTER_MARK
from liferaft.system.processes import after_fork

logger = logging.getLogger("liferaft.rpc")

DecoratedT = TypeVar("DecoratedT", bound=Callable[..., Any])
ResultT = TypeVar("ResultT")

_CLASS_MARK: Final = "_liferaft_concurrent"
_METHOD_MARK: Final = "__liferaft_concurrent__"

STALL_MAX: Final = 5.0
"""Seconds for which a stream may wait for its client if another call needs the object.

Behind one such stream, that call still runs within a stub's default timeout of 10 s. A shorter
limit would not cover a client that reconnects after 3 s of silence.
"""

STALL_CHECK_INTERVAL: Final = 0.1

ADVICE: Final = (
    "The object executes one call at a time, except where a method or its class has"
    " @liferaft.concurrent"
)

QUEUED_TOO_LONG: Final = (
    f"the deadline passed while the call waited behind another call; nothing was executed. {ADVICE}"
)


def concurrent(decorated: DecoratedT) -> DecoratedT:
    """Let one method of a served object, or all of them, run at the same time as other calls.

    A served object normally has a lock that lets one call run at a time. A decorated method neither
    waits for that lock nor holds it. Use the decorator for a long stream, a large export, a method
    that waits for another call, or a `cancel` method that must run during a slow call. A `def`
    method then runs on another thread, so it needs its own locks and its own database connection.

    On a class, the decorator also applies to subclasses. A method that overrides a decorated method
    needs its own decorator. The decorator has no effect on a replicated object or an actor.

    Args:
        decorated: the class of the served object (not its interface), or one of its methods.

    Returns:
        The same class or method.

    Raises:
        InterfaceError: if `decorated` is a `Protocol`, or neither a class nor a function.
    """
    given: object = decorated
    is_class = isinstance(given, type)
    if (isinstance(given, type) and is_protocol(given)) or not callable(given):
        raise InterfaceError(
            f"@liferaft.concurrent cannot decorate {getattr(given, '__qualname__', given)}: put it"
            " on the class of the served object, or directly above the `def` of one of its methods"
        )
    setattr(given, _CLASS_MARK if is_class else _METHOD_MARK, True)
    return decorated


def is_concurrent(implementation: object) -> bool:
    """Return whether the class of an object, or one of its bases, has `concurrent`."""
    return hasattr(implementation.__class__, _CLASS_MARK)


def is_concurrent_method(owner: object, name: str) -> bool:
    """Return whether a method of an object or class has `concurrent` itself."""
    member = inspect.getattr_static(owner, name.removesuffix(SETTER_MARK), None)
    if isinstance(member, property):
        member = member.fset if name.endswith(SETTER_MARK) else member.fget
    return getattr(member, _METHOD_MARK, None) is True  # A mock may have any attribute.


def lock_of(implementation: object, interface: Interface) -> "ObjectLock | None":
    """Return the lock of a local object, or None if its class is concurrent.

    Raises `InterfaceError` if only the interface has the decorator, where it has no effect.
    """
    if is_concurrent(implementation):
        return None
    class_name = type(implementation).__name__
    undecorated = [class_name] if hasattr(interface.cls, _CLASS_MARK) else []
    undecorated += [
        f"{class_name}.{name}"
        for name in interface.methods
        if is_concurrent_method(interface.cls, name)
        and not is_concurrent_method(implementation, name)
    ]
    if undecorated:
        raise InterfaceError(
            f"the interface {interface.name} has @liferaft.concurrent, but the class of the"
            f" served object decides: decorate {', '.join(undecorated)}"
        )
    with _locks_mutex:
        return _locks.setdefault(id(implementation), ObjectLock(implementation))


def warn_of_second_lock(implementation: object, used: "ObjectLock | None") -> None:
    """Log once that a reference reaches a serial object without the object's own lock."""
    own = _locks.get(id(implementation))
    if own is not None and own is not used and not own.is_bypassed:
        own.is_bypassed = True
        logger.warning(
            "a %s is served under its own name, and another object has returned a reference to it."
            " Calls by name and by reference may overlap: return its name instead, or use a lock",
            type(implementation).__name__,
        )


class ObjectLock:
    """The lock of one serial object. Tickets change its attributes, while they hold `mutex`.

    `waiting` has the tickets in order of arrival, each with the functions to call when it gets the
    lock.

    Invariant: if there is no `holder`, no ticket is waiting.
    """

    def __init__(self, implementation: object) -> None:
        # The garbage collector may close a coroutine, which releases its ticket, at any moment.
        self.mutex: Final = threading.RLock()
        self.holder: Ticket | None = None
        self.waiting: Final = OrderedDict[Ticket, dict[Hashable, Callable[[], object] | None]]()
        self.implementation: Final = implementation  # No other object must get its id.
        self.is_bypassed = False
        self._warned_at: dict[str, float] = {}

    @property
    def running(self) -> MethodSignature | None:
        """The method of `holder`."""
        ticket = self.holder
        return None if ticket is None else ticket.method

    def pass_on(self) -> None:
        """Give the lock to the first waiting ticket."""
        if not self.waiting:
            self.holder = None
            return
        ticket, starts = self.waiting.popitem(last=False)
        self.holder = ticket
        ticket.has_waited = True
        for start in starts.values():
            if start is not None:
                start()

    def warn(self, waiting: "Ticket", now: float) -> None:
        """Log that a call has waited in vain, once in a while for each method that held it up."""
        method = self.running if waiting.is_waiting else waiting.blocker
        if method is None:
            return
        name = method.function.__qualname__
        if now - self._warned_at.get(name, -math.inf) >= WARN_INTERVAL:
            self._warned_at[name] = now
            text = "a call of %s was given up after it had waited behind %s. %s"
            logger.warning(text, waiting.method.function.__qualname__, name, ADVICE)


_locks: Final = weakref.WeakValueDictionary[int, ObjectLock]()
_locks_mutex = threading.Lock()


def _forget_locks() -> None:
    """Forget the locks in a forked child, in which the calls of the parent never end."""
    global _locks_mutex  # noqa: PLW0603 - another thread may have held it during the fork
    _locks_mutex = threading.Lock()
    _locks.clear()


after_fork(_forget_locks)


class Ticket:
    """The claim of one call to an `ObjectLock`. Any thread may use it.

    A call may have several *holds*, each with a key. It keeps the object until it has released all
    of them. So a function on a thread keeps the object after the call's task was cancelled.
    """

    # Most calls never set these, so the defaults are in the class.
    has_waited = False
    blocker: MethodSignature | None = None
    """The method behind which this call was when its client was told that it waits."""

    def __init__(self, lock: ObjectLock, method: MethodSignature) -> None:
        self.lock: Final = lock
        self.method = method
        self.call_id = ""
        """The id that the call appends to the call chain."""
        self._keys: set[Hashable] = set()

    @property
    def is_waiting(self) -> bool:
        """Whether another call has the object, and this one needs it."""
        return self in self.lock.waiting

    def hold(self, key: Hashable, start: Callable[[], object] | None = None) -> bool:
        """Add a hold, and return whether the ticket has the object now.

        `start` is called as soon as it has, on any thread. It must not block or raise.
        """
        lock = self.lock
        with lock.mutex:
            self._keys.add(key)
            if lock.holder is None:
                lock.holder = self
            if lock.holder is not self:
                lock.waiting.setdefault(self, {})[key] = start
                return False
            if start is not None:
                start()
            return True

    def try_hold(self, key: Hashable) -> bool:
        """Add a first hold if the object is free, and return whether it was."""
        lock = self.lock
        with lock.mutex:
            if lock.holder is not None:
                return False
            lock.holder = self
            self._keys.add(key)
            return True

    def release(self, key: Hashable) -> None:
        """Remove a hold if it exists, even if it still waits."""
        lock = self.lock
        with lock.mutex:
            self._keys.discard(key)
            if lock.waiting and (starts := lock.waiting.get(self)) is not None:
                starts.pop(key, None)
                if not starts:
                    del lock.waiting[self]
            if not self._keys and lock.holder is self:
                lock.pass_on()

    async def take(self, key: Hashable) -> None:
        """Add a hold, and wait for the object. Release the hold even after a cancellation."""
        if self.hold(key):
            return
        loop = asyncio.get_running_loop()
        woken = loop.create_future()
        loop_thread = threading.get_ident()

        def wake() -> None:
            if threading.get_ident() != loop_thread:
                call_on_loop(loop, wake)
            elif not woken.done():
                woken.set_result(None)

        self.hold(key, wake)
        await woken

    def submit(self, start: Start, function: Callable[[], ResultT]) -> Future[ResultT]:
        """Hold the object for a function. `start` passes it to a thread when the object is free."""
        future: Future[ResultT] = Future()
        future.add_done_callback(self.release)
        self.hold(future, functools.partial(start, functools.partial(complete, function, future)))
        return future

    @contextlib.contextmanager
    def waiting_for_client(self, peer: str, end: Callable[[Exception], object]) -> Iterator[None]:
        """Enclose a wait of the call's stream for its client, on an event loop.

        If the wait has lasted for `STALL_MAX` and another call needs the object, `end` is called
        with the error. It must end the call.
        """
        loop = asyncio.get_running_loop()
        timer: asyncio.TimerHandle

        def check_later() -> None:
            nonlocal timer
            timer = loop.call_later(STALL_CHECK_INTERVAL, check)

        def check() -> None:
            if not self.lock.waiting:
                check_later()
                return
            name = self.method.function.__qualname__
            error = StreamStalled(
                f"the server ended {name}, which has run in part: its stream had waited"
                f" {STALL_MAX:g} s for the client, and another call needed the object. Collect the"
                " items with list(...) before you use or send them, or decorate the method with"
                " @liferaft.concurrent, which lets other calls change the object while it runs"
            )
            logger.warning("%s. The client is %s", error, peer)
            end(error)

        # With two timers, a server that was paused reads the client's frames before it decides.
        timer = loop.call_later(STALL_MAX - STALL_CHECK_INTERVAL, check_later)
        try:
            yield
        finally:
            timer.cancel()
