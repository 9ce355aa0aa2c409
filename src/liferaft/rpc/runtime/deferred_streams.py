"""The result stream of a call that starts later: after its interceptors, or on the next server.

A method that returns a stream must return it at once. `start_deferred` therefore makes the call in
a task, and returns a `DeferredStream`, which passes the items on once the call has started.
"""

import asyncio
import contextlib
import functools
import logging
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any, Protocol

from liferaft.errors import ConfigurationError, StubClosed, UsageError
from liferaft.rpc.runtime.bridge import check_running_loop
from liferaft.system.interrupts import raise_if_interrupt

logger = logging.getLogger("liferaft.rpc")


class StartedStream(Protocol):
    """A running call whose result is a stream."""

    def reader(self) -> AsyncIterator[Any]:
        """Return the result."""

    async def ended(self) -> None:
        """Wait until the call has ended; raises its exception.

        Cancelling the wait does not end the call.
        """

    def cancel(self) -> None:
        """Give up the call if it has not ended."""

    def drop(self) -> None:
        """Give up a call whose result was never read, as soon as its method has returned."""


Tasks = dict["asyncio.Future[Any]", None]
"""Tasks that a connection must cancel when it is closed."""

Follow = Callable[[Callable[[], StartedStream]], Awaitable[None]]
"""A function that starts a streaming call, passes the items to the reader, and waits until the call
has ended. If the call fails, the function raises the call's exception."""


def not_repeatable() -> ConfigurationError:
    """Return the error for an interceptor that repeats a call with streams."""
    return ConfigurationError("a call with a stream has begun: it cannot be made again")


def log_unread_failure(name: str, error: BaseException) -> None:
    """Report a call that has failed before its first item, because no reader will raise that."""
    logger.warning("a call of %s has failed, and its stream was never read: %r", name, error)


def start_deferred(
    name: str,
    begin: Callable[[Follow], Awaitable[Any]],
    *,
    tasks: Tasks,
    is_closed: Callable[[], bool],
) -> "DeferredStream":
    """Run `begin` in a new task, and return the result stream of the call that it starts.

    `name` is that of the method. The task is added to `tasks`.

    `is_closed` tells whether the task was cancelled because the stub was closed.
    """
    items: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
    calls: list[StartedStream] = []

    def drop(_: object) -> None:
        if calls:
            calls[0].drop()
        elif error := items.exception():
            log_unread_failure(name, error)

    async def follow(start: Callable[[], StartedStream]) -> None:
        if items.done():
            raise not_repeatable()
        started = start()
        calls.append(started)
        items.set_result(started.reader())
        try:
            await started.ended()
        except asyncio.CancelledError:
            started.cancel()
            raise

    call = spawn(lambda: begin(follow), tasks)
    call.add_done_callback(functools.partial(_ended, items, is_closed))
    return DeferredStream(call, items, drop)


def spawn(work: Callable[[], Awaitable[Any]], tasks: Tasks) -> "asyncio.Future[Any]":
    """Run an async function in a task that is in `tasks` until it has ended."""

    async def run() -> Any:
        try:
            return await work()
        except (SystemExit, KeyboardInterrupt) as error:  # uncaught, they end the event loop
            raise_if_interrupt(error)
            logger.exception("an interceptor raised")
            text = f"an interceptor raised {error!r}; the call may have been executed"
            raise UsageError(text) from error

    task = asyncio.ensure_future(run())
    tasks[task] = None
    task.add_done_callback(tasks.pop)
    return task


def _ended(
    items: "asyncio.Future[Any]", is_closed: Callable[[], bool], call: "asyncio.Future[Any]"
) -> None:
    """Pass the call's outcome to the reader if the call ended before its stream was started."""
    error: BaseException | None = None
    if not call.cancelled():
        error = call.exception()
    elif is_closed():
        error = StubClosed("the stub was closed before the call had begun")
    if items.done():
        return
    if error is None:
        # An interceptor returned a result itself, or the reader has closed the stream.
        items.set_result(None)
    else:
        items.set_exception(error)
        items.exception()  # avoids asyncio's "never retrieved" warning if there is no reader


class DeferredStream(AsyncIterator[Any]):
    """The result of a call that starts later: after its interceptors, or when a server is found.

    The call is cancelled when this object is deleted, so the call's task must not refer to this
    object. If it was never read, `drop` is called instead, once the call has started or failed.
    """

    def __init__(
        self,
        call: "asyncio.Future[Any]",
        items: "asyncio.Future[Any]",
        drop: Callable[[object], None],
    ) -> None:
        self._call = call
        self._items = items
        self._drop = drop
        self._was_read = False
        self._is_closed_by_reader = False

    def reader(self) -> "DeferredStream":
        """See `StartedStream`."""
        return self

    async def ended(self) -> None:
        """See `StartedStream`."""
        await asyncio.wait([self._call])
        self._call.result()

    def cancel(self) -> None:
        """See `StartedStream`."""
        self._is_closed_by_reader = True
        self._call.cancel()

    def drop(self) -> None:
        """See `StartedStream`."""
        self._items.add_done_callback(self._drop)

    async def __anext__(self) -> Any:
        """Return the next item, or raise the exception of the call."""
        check_running_loop(self._call.get_loop(), "the stream")
        self._was_read = True
        if not self._items.done():  # `wait` would cost each item two iterations of the loop.
            await asyncio.wait([self._items])
        items = self._items.result()
        if items is not None:
            try:
                return await anext(items)
            except StopAsyncIteration:
                pass
            except Exception:
                await self._finish()
                raise
        await self._finish()
        raise StopAsyncIteration

    async def some(self) -> list[Any]:
        """Wait for an item, and return a batch of items; [] if the stream has ended."""
        try:
            first = await anext(self)
        except StopAsyncIteration:
            return []
        return [first, *self.ready()]

    def ready(self) -> list[Any]:
        """Return the items that have arrived, without waiting."""
        found: list[Any] = self._items.result().ready()
        return found

    async def _finish(self) -> None:
        """Wait for the interceptors. An exception from them replaces the call's own exception."""
        await asyncio.wait([self._call])
        if not self._call.cancelled():
            self._call.result()
        elif not self._is_closed_by_reader:
            raise StubClosed("the stub was closed before the end of the stream")

    async def aclose(self) -> None:
        """End the stream. May be called again."""
        self.cancel()

    def __del__(self) -> None:
        # The garbage collector may run in another thread, and the loop may be closed.
        call_soon = self._call.get_loop().call_soon_threadsafe
        with contextlib.suppress(RuntimeError):
            if not self._was_read:
                call_soon(self._items.add_done_callback, self._drop)
            elif not self._call.done():
                call_soon(self._call.cancel)
