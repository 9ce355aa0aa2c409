"""One call at a time: the `concurrent` decorator, and the queue of an object that lacks it.

A *serial* object has one `TurnQueue`, however many servers and gateways of the process host it.
Each call has a `Turn`, and runs the object's code only while that turn holds the object.

The thread that releases the object starts the next call itself. If the event loop did that, each
call would cost two switches of threads, and each reply its own write to the socket.
"""

import asyncio
import functools
import inspect
import logging
import math
import threading
import weakref
from collections import OrderedDict
from collections.abc import AsyncIterator, Callable, Hashable, Iterable, Iterator
from concurrent.futures import Future
from types import AsyncGeneratorType, GeneratorType
from typing import Any, Final, TypeVar

from liferaft.errors import InterfaceError
from liferaft.rpc.runtime.stuck_calls import WARN_INTERVAL
from liferaft.rpc.runtime.threads import (
    Start,
    ThreadIterator,
    call_on_loop,
    close_iterator,
    complete,
    do_nothing,
)
from liferaft.rpc.runtime.transactions import PausedCode, variables_of_caller
from liferaft.rpc.schema.interface import MethodSignature
from liferaft.system.operating_system import after_fork

logger = logging.getLogger("liferaft.rpc")

ClassT = TypeVar("ClassT", bound=type)
ResultT = TypeVar("ResultT")

_MARK: Final = "_liferaft_concurrent"
_AFTER_SEARCH: Final = "after a search"

REFERENCE_TIME: Final = 0.25e-6
"""About the seconds in which the search for a transaction follows one reference."""

SLOW_REFERENCES: Final = 200_000
"""A search that follows more references is logged, once for each object."""

TRANSACTION_POLL_INTERVAL: Final = 0.05
"""Seconds after which waiting calls ask again for a transaction, which other code may end."""

ADVICE: Final = "The object executes one call at a time, unless its class has @liferaft.concurrent"

QUEUED_TOO_LONG: Final = (
    f"the deadline passed while the call waited behind another call; nothing was executed. {ADVICE}"
)


def concurrent(cls: ClassT) -> ClassT:
    """Let a served object of this class, or of a subclass, execute several calls at a time.

    Its `def` methods then run on several threads, and its `async def` methods interleave, so the
    class needs its own locks. A class needs this decorator if a method or a stream waits for
    another call of the same object. It has no effect on a replicated object or an actor.

    Args:
        cls: the class of the served object, not its interface.

    Returns:
        The same class.

    Raises:
        InterfaceError: if `cls` is a `Protocol`, or is not a class.
    """
    given: object = cls
    if not inspect.isclass(given) or getattr(cls, "_is_protocol", False):
        raise InterfaceError(
            f"@liferaft.concurrent cannot decorate {getattr(cls, '__qualname__', cls)}: put it on"
            " the class of the served object, not on a method, a function or a Protocol"
        )
    setattr(cls, _MARK, True)
    return cls


def is_concurrent(implementation: object) -> bool:
    """Return whether the class of an object, or one of its bases, has `concurrent`."""
    return hasattr(implementation.__class__, _MARK)


def queue_of(implementation: object, interface: type) -> "TurnQueue | None":
    """Return the queue of a local object, or None if it is concurrent; raises `InterfaceError`."""
    if is_concurrent(implementation):
        return None
    if hasattr(interface, _MARK):
        raise InterfaceError(
            f"the interface {interface.__name__} has @liferaft.concurrent, but the class of the"
            f" served object decides: decorate {type(implementation).__name__}"
        )
    with _queues_lock:
        return _queues.setdefault(id(implementation), TurnQueue(implementation))


def warn_of_second_queue(implementation: object, used: "TurnQueue | None") -> None:
    """Log once that a reference reaches a serial object without the object's own queue."""
    own = _queues.get(id(implementation))
    if own is not None and own is not used and not own.is_bypassed:
        own.is_bypassed = True
        logger.warning(
            "a %s is served under its own name, and another object has returned a reference to it."
            " Calls by name and by reference may overlap: return its name instead, or use a lock",
            type(implementation).__name__,
        )


class TurnQueue:
    """The calls of one serial object. The turns change its attributes, while they hold `lock`.

    `waiting` has the turns in order of arrival, each with the functions to call when it gets the
    object. `reader` is a method that has begun, and waits for an item of an argument stream. Only
    streams may run until it has ended, because it may be reading one of them. `paused` is the call
    whose code was suspended last. No other call may run if that code has an open transaction.

    Invariant: if there is no `holder`, no waiting turn is allowed to run.
    """

    def __init__(self, implementation: object) -> None:
        # The garbage collector may close a coroutine, which releases its turn, at any moment.
        self.lock: Final = threading.RLock()
        self.holder: Turn | None = None
        self.reader: Turn | None = None
        self.paused: Turn | None = None
        self.waiting: Final[OrderedDict[Turn, dict[Hashable, Callable[[], object]]]] = OrderedDict()
        self.implementation: Final = implementation  # No other object must get its id.
        self.is_bypassed = False
        self.has_slow_search = False
        self._warned_at: dict[str, float] = {}

    @property
    def occupant(self) -> "Turn | None":
        """The call for which the other calls wait."""
        return self.reader or self.holder or (self.paused if self.waiting else None)

    @property
    def running(self) -> MethodSignature | None:
        """The method of `occupant`."""
        turn = self.occupant
        return None if turn is None else turn.method

    def allows(self, turn: "Turn") -> bool:
        """Return whether a turn may take the object when there is no holder.

        Check `holder` again afterwards. During a search, the garbage collector may close the paused
        call, which passes the object on.
        """
        if self.reader is not None and self.reader is not turn and not turn.gives_stream:
            return False
        paused = self.paused
        if paused is None or paused is turn:
            return True
        code = paused.code
        # Search only now, so that a stream pays nothing while it has the object to itself.
        is_open = paused.has_open_transaction()
        if self.paused is not paused:
            return True
        if code is not None and is_open:
            turn.blocking_transaction = (paused.method, code.connection)
            return False
        self.paused = None
        return True

    def pass_on(self) -> None:
        """Give the object to the first turn that may run."""
        previous = self.holder
        turn = next(filter(self.allows, self.waiting), None) if self.waiting else None
        if self.holder is not previous:
            return
        self.holder = turn
        if turn is not None:
            turn.wait_count += 1
            for start in self.waiting.pop(turn).values():
                start()

    def warn(self, waiting: "Turn", now: float) -> None:
        """Log that a call has waited in vain, once in a while for each method that held it up."""
        method = self.running if waiting.is_waiting else waiting.blocker
        if method is None:
            return
        name = method.function.__qualname__
        if now - self._warned_at.get(name, -math.inf) >= WARN_INTERVAL:
            self._warned_at[name] = now
            paused_method, connection = waiting.blocking_transaction
            if paused_method is method and connection is not None:
                cls = type(connection)
                name += f", while a {cls.__module__}.{cls.__name__} had an open transaction"
            text = "a call of %s was given up after it had waited behind %s. %s"
            logger.warning(text, waiting.method.function.__qualname__, name, ADVICE)


_queues: Final = weakref.WeakValueDictionary[int, TurnQueue]()
_queues_lock = threading.Lock()


def _forget_queues() -> None:
    """Forget the queues in a forked child, in which the calls of the parent never end."""
    global _queues_lock  # noqa: PLW0603 - another thread may have held it during the fork
    _queues_lock = threading.Lock()
    _queues.clear()


after_fork(_forget_queues)


class Turn:
    """The claim of one call to a serial object. Any thread may use it.

    A call may have several *holds*, each with a key. It keeps the object until it has released all
    of them. So a function on a thread keeps the object after the call's task was cancelled.
    """

    # Most calls never set these, so the defaults are in the class.
    wait_count = 0
    """How often the turn has got the object after a wait."""
    blocker: MethodSignature | None = None
    """The method behind which this call was when its client was told that it waits."""
    blocking_transaction: tuple[MethodSignature | None, object] = (None, None)
    """The paused method and the connection of the last transaction that made this call wait."""
    task: object = None
    """The task in which the method runs. `thread` is the same for a method with a stream."""
    thread: threading.Thread | None = None
    code: PausedCode | None = None
    """The call's code while it is suspended."""
    loop: asyncio.AbstractEventLoop
    """The loop of a call with a stream. Set it before the call pauses."""
    _last: Future[Any] | None = None
    _is_poll_due = False

    def __init__(self, queue: TurnQueue, method: MethodSignature) -> None:
        self.queue: Final = queue
        self.method = method
        self._keys: set[Hashable] = set()

    @property
    def gives_stream(self) -> bool:
        """Whether the result of the call is a stream."""
        return self.method.result_items is not None

    @property
    def is_waiting(self) -> bool:
        """Whether another call has the object, and this one needs it."""
        return self in self.queue.waiting

    def hold(self, key: Hashable, start: Callable[[], object] | None = None) -> bool:
        """Add a hold, and return whether the turn has the object now.

        `start` is called as soon as it has, on any thread. It must not block or raise.
        """
        queue = self.queue
        with queue.lock:
            self._keys.add(key)
            is_free = queue.holder is None
            may_run = is_free and (not (queue.reader or queue.paused) or queue.allows(self))
            if may_run and queue.holder is None:
                queue.holder = self
            if queue.holder is not self:
                queue.waiting.setdefault(self, {})[key] = start or do_nothing
                return False
            if start is not None:
                start()
            return True

    def release(self, key: Hashable) -> None:
        """Remove a hold if it exists, even if it still waits."""
        queue = self.queue
        with queue.lock:
            self._keys.discard(key)
            if queue.waiting and (starts := queue.waiting.get(self)) is not None:
                starts.pop(key, None)
                if not starts:
                    del queue.waiting[self]
            if not self._keys:
                self._last = None
                if queue.reader is self:
                    queue.reader = None
                if queue.holder is self or queue.holder is None:
                    queue.pass_on()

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

    async def insist(self, key: Hashable) -> None:
        """Do the same as `take`, but delay a cancellation: the object's code runs after it too."""
        try:
            await self.take(key)
        except asyncio.CancelledError:
            await self.insist(key)
            raise

    def pause(self, items: object) -> None:
        """Record that the call's iterator is suspended. Call it on its thread, during a hold."""
        if _has_ended(items):
            self.end_pause()
            return
        previous, self.code = self.code, PausedCode(self.queue.implementation, [items])
        self.queue.paused = self
        if previous is not None and previous.references:
            # The stream now keeps the object for as long as the last search took. Otherwise an
            # object with much data would search after each few items, and do little else.
            self.hold(_AFTER_SEARCH)
            self._call_later(previous.references * REFERENCE_TIME, self.release, _AFTER_SEARCH)

    def end_pause(self) -> None:
        """Record that the call's code is no longer suspended."""
        with self.queue.lock:
            self.code = None
            if self.queue.paused is self:
                self.queue.paused = None
            self.release(_AFTER_SEARCH)

    def has_open_transaction(self) -> bool:
        """Return whether the call's suspended code may be inside a transaction."""
        code = self.code  # The garbage collector may end the pause during the search.
        if code is None:
            return False
        is_open = code.has_open_transaction()
        if is_open and not self._is_poll_due:
            self._is_poll_due = True
            self._call_later(TRANSACTION_POLL_INTERVAL, self._poll)
        if code.references > SLOW_REFERENCES and not self.queue.has_slow_search:
            self.queue.has_slow_search = True
            logger.warning(
                "each call that interrupts %s pauses the server, because liferaft searches the %d"
                " values of the object and its modules for an open database transaction. To avoid"
                " that, give the class @liferaft.concurrent and its own lock",
                self.method.function.__qualname__,
                code.references,
            )
        return is_open

    def _poll(self) -> None:
        with self.queue.lock:
            self._is_poll_due = False
            if self.queue.holder is None:
                self.queue.pass_on()

    def _call_later(self, seconds: float, *call: Any) -> None:
        call_on_loop(self.loop, self.loop.call_later, seconds, *call)

    async def pause_during(self, wait: Callable[[], Any], code: PausedCode) -> None:
        """Let others use the object while `code` waits for an item of an argument stream."""
        queue = self.queue
        key = object()
        self.loop = asyncio.get_running_loop()
        with queue.lock:
            if queue.holder is self:
                self.code = code
                queue.paused = self
                if not self.gives_stream:
                    queue.reader = self
                queue.pass_on()
        try:
            await wait()
        finally:
            try:
                await self.insist(key)
            finally:
                self.end_pause()
                self.release(key)

    def submit(self, start: Start, function: Callable[[], ResultT]) -> Future[ResultT]:
        """Hold the object for a function, which `start` passes to a thread when its turn comes."""
        future: Future[ResultT] = Future()
        future.add_done_callback(self.release)
        if self.method.argument_items:
            function = functools.partial(self._run_on_own_thread, function)
        begin = functools.partial(start, functools.partial(complete, function, future))
        previous = self._last
        if self.method.argument_items:
            self._last = future
        if previous is None:
            self.hold(future, begin)
        else:
            # A thread that waits for an item runs other functions meanwhile. One that closes the
            # waiting generator must not be among them.
            self.hold(future, lambda: previous.add_done_callback(lambda _: begin()))
        return future

    def _run_on_own_thread(self, function: Callable[[], ResultT]) -> ResultT:
        self.thread = threading.current_thread()
        return function()

    def waiting_code(self, *, is_blocking: bool) -> PausedCode | None:
        """Return the calling code, which waits for an argument's item, if it is the method's own.

        If the method has passed its stream to another thread or task, the method may be running.
        """
        if is_blocking:
            is_method = threading.current_thread() is self.thread
        else:
            is_method = asyncio.current_task() is self.task
        return PausedCode(self.queue.implementation, variables_of_caller()) if is_method else None


def _has_ended(items: object) -> bool:
    """Return whether a generator has ended. Another iterator may still roll back in `close`."""
    if type(items) is GeneratorType:
        return not items.gi_suspended
    return type(items) is AsyncGeneratorType and items.ag_frame is None


class BlockingItems(Iterator[Any]):
    """A blocking iterator that tells the queue of its serial object when it is suspended.

    Use it on the object's thread, and always close it. After one or more items of `unchecked`,
    call `pause`; `next` does both.
    """

    def __init__(self, items: Iterable[Any], turn: Turn | None) -> None:
        self.unchecked: Final = iter(items)
        self._turn = turn

    def __next__(self) -> Any:
        """Return the next item."""
        try:
            return next(self.unchecked)
        finally:
            self.pause()

    def pause(self) -> None:
        """See `Turn.pause`."""
        if self._turn is not None:
            self._turn.pause(self.unchecked)

    def close(self) -> None:
        """Close the iterator, which ends its transaction."""
        close_iterator(self.unchecked)
        if self._turn is not None:
            self._turn.end_pause()


class ItemsInTurns(AsyncIterator[Any]):
    """Holds a serial object while an iterator computes an item or is closed.

    The item is encoded before the object is released, because the next call may change it. Always
    close this iterator after its first item.
    """

    def __init__(self, items: AsyncIterator[Any], turn: Turn, encode: Callable[[Any], Any]) -> None:
        self._items = items
        self._turn = turn
        self._encode = encode

    async def __anext__(self) -> Any:
        """Return the next item, encoded."""
        turn = self._turn
        try:
            if not turn.hold(self):
                await turn.take(self)
            try:
                item = await anext(self._items)
            finally:
                if not isinstance(self._items, ThreadIterator):  # It pauses on its own thread.
                    turn.pause(self._items)
            try:
                return self._encode(item)
            except Exception:
                await self.aclose()  # The garbage collector would close it during another call.
                raise
        finally:
            turn.release(self)

    async def aclose(self) -> None:
        """Close the iterator, which ends its transaction."""
        try:
            if (close := getattr(self._items, "aclose", None)) is not None:
                try:
                    await self._turn.insist(self)
                finally:
                    await close()
        finally:
            self._turn.end_pause()
            self._turn.release(self)
