"""The client's side of a call with streams.

`StreamedCall` sends the argument streams, and waits for the end of the call. If the result is a
stream, the user gets a `ResultStream`, or a `BlockingStream` from a blocking method.
"""

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator, Callable
from typing import Any, Self

import msgspec

from liferaft.errors import ConfigurationError, ProtocolError, StubClosed
from liferaft.rpc.protocol.effects import Outcome
from liferaft.rpc.protocol.session import PendingCall
from liferaft.rpc.protocol.stream_delivery import RESULT, CallStreams
from liferaft.rpc.runtime.deferred_streams import log_unread_failure
from liferaft.rpc.runtime.streams import (
    ITEMS_AT_ONCE_MAX,
    BatchedItems,
    BlockingItems,
    Progress,
    ReadAhead,
    StreamReader,
    send_all,
)
from liferaft.rpc.runtime.threads import ThreadIterator
from liferaft.rpc.schema.interface import MethodSignature
from liferaft.rpc.wire import frames as wire
from liferaft.system.interrupts import is_interrupt

logger = logging.getLogger("liferaft.rpc")


class StreamedCall:
    """The client's side of a running call with streams. Used only on the connection's loop.

    `flush` sends the pending chunks and credit of the streams. `cancel` cancels the call.
    `frame_bytes_max` returns the limit of the server that got the call. `error_of` decodes the
    exception of the method.
    """

    def __init__(
        self,
        method: MethodSignature,
        *,
        flush: Callable[[PendingCall[Any]], None],
        cancel: Callable[[PendingCall[Any]], None],
        error_of: Callable[[MethodSignature, wire.Failure], BaseException],
        frame_bytes_max: Callable[[], int],
    ) -> None:
        has_result = method.result_items is not None
        self.streams = CallStreams(
            sending=method.argument_items, receiving=(RESULT,) if has_result else ()
        )
        self.method = method
        self.call: PendingCall[Any]
        """The driver sets this attribute when it has started the call."""
        self.progress = Progress()
        self.outcome: asyncio.Future[Outcome] = asyncio.get_running_loop().create_future()
        self._loop = asyncio.get_running_loop()
        self._flush_now = flush
        self._cancel_call = cancel
        self._error_of = error_of
        self._frame_bytes_max = frame_bytes_max
        self._is_flush_due = False
        self._is_dropped = False
        self._writers: list[asyncio.Task[None]] = []
        self._failure: BaseException | None = None
        self.outcome.add_done_callback(self._ended)

    def write(self, arguments: tuple[Any, ...]) -> tuple[Any, ...]:
        """Start to send the arguments that are streams, and return the arguments without them."""
        rest = list(arguments)
        for place in self.method.argument_items:
            items = aiter(arguments[place - 1])
            rest[place - 1] = None
            self._writers.append(self._loop.create_task(self._write(place, items)))
        return tuple(rest)

    def flush(self) -> None:
        """Schedule sending for the next loop iteration, so that small items share a frame."""
        if not self._is_flush_due and not self.outcome.done():
            self._is_flush_due = True
            self._loop.call_soon(self._flush)

    async def result(self) -> Any:
        """Wait for the encoded reply and return it. Cancelling the wait cancels the call."""
        try:
            await asyncio.wait([self.outcome])
        except asyncio.CancelledError:
            self.cancel()
            raise
        outcome = self.outcome.result()
        if self._failure is not None:
            raise self._failure
        return outcome

    async def ended(self) -> None:
        """Wait until the call has ended; raises its exception.

        Cancelling the wait does not end the call.
        """
        await asyncio.wait([self.outcome])
        self.is_over()

    def cancel(self) -> None:
        """Give up the call if it has not ended."""
        if not self.outcome.done():
            self._cancel_call(self.call)
            self.outcome.cancel()

    def drop(self) -> None:
        """Give up a call whose result was never read, as soon as its method has returned.

        A method that is no generator does its work before it returns the items, and its caller may
        ignore them. The first chunk of the result shows that this work is done.
        """
        if not self._is_dropped:
            self._is_dropped = True
            self.outcome.add_done_callback(self._log_early_failure)
            self.note_progress()

    def note_progress(self) -> None:
        """React to a change in the streams of the call."""
        self.progress.wake()
        if self._is_dropped and self.streams.receivers[RESULT].has_begun:
            self._loop.call_soon(self.cancel)  # The driver is still carrying out its effects.

    def _log_early_failure(self, _: "asyncio.Future[Outcome]") -> None:
        if not self.streams.receivers[RESULT].has_begun:
            try:
                self.is_over()
            except BaseException as error:  # noqa: BLE001 - an argument iterator may raise anything
                log_unread_failure(self.method.name, error)

    def reader(self) -> "ResultStream":
        """Return the iterator over the call's result stream."""
        return ResultStream(self)

    def is_over(self) -> bool:
        """Whether no more items will arrive; raises the error that ended the call early."""
        if self._failure is not None:
            raise self._failure
        if not self.outcome.done():
            return False
        if self.outcome.cancelled():
            return True
        outcome = self.outcome.result()
        if isinstance(outcome, wire.Reply):
            return True
        if isinstance(outcome, wire.Failure):
            raise self._error_of(self.method, outcome)
        raise outcome

    async def _write(self, place: int, items: AsyncIterator[Any]) -> None:
        codec = self.method.argument_items[place]

        def encode(item: Any) -> msgspec.Raw:
            data = codec.encode(item)
            adapter = self.call.adapter
            if adapter is not None:
                data = adapter.convert_item[place](data)
            return codec.checked(data, self._frame_bytes_max())

        sender = self.streams.senders[place]
        try:
            while not self.call.sent_count:  # The form of the items depends on the server.
                await self.progress.wait()
            if isinstance(items, ThreadIterator):
                items = ReadAhead(items, codec, lambda: sender.read_ahead_bytes)
            await send_all(items, encode, sender, progress=self.progress, flush=self.flush)
        except BaseException as error:
            if isinstance(error, asyncio.CancelledError | GeneratorExit) and (
                self.outcome.done() or self._loop.is_closed()
            ):
                raise  # this task is being ended; the iterator has not failed
            if not (isinstance(error, Exception | asyncio.CancelledError) or is_interrupt(error)):
                logger.exception("an argument iterator of %s raised", self.method.name)
            # Store the iterator's exception, so that the call raises it in the calling code.
            self._failure = error
            self._flush()  # The earlier items must leave before the cancellation.
            if not self.outcome.done():
                self._cancel_call(self.call)
                self.outcome.set_result(ProtocolError("an argument iterator failed"))
        else:
            sender.end()
            self.flush()

    def _flush(self) -> None:
        self._is_flush_due = False
        if not self.outcome.done():
            self._flush_now(self.call)

    def _ended(self, _: "asyncio.Future[Outcome]") -> None:
        for writer in self._writers:
            writer.cancel()
        self.progress.wake()


class ResultStream(AsyncIterator[Any]):
    """The result of a call that returns a stream: use `async for`, and `aclose` to end it early.

    The call is also cancelled when this object is deleted, but see `StreamedCall.drop`.
    """

    def __init__(self, call: StreamedCall) -> None:
        items = call.method.result_items
        assert items is not None
        self._call = call
        self._reader = StreamReader(
            call.streams.receivers[RESULT],
            lambda data: items.decode(
                data if call.call.adapter is None else call.call.adapter.convert_result(data)
            ),
            progress=call.progress,
            flush=call.flush,
            is_over=call.is_over,
            item_error=lambda error: ProtocolError(f"{items.where}: an item does not fit: {error}"),
        )
        self._loop = asyncio.get_running_loop()
        self._was_read = False

    def __repr__(self) -> str:
        return f"<stream of {self._call.method.name}>"

    async def __anext__(self) -> Any:
        """Return the next item.

        If the remote method failed, its exception is raised after all earlier items have been read.
        """
        self._was_read = True
        try:
            return await self._reader.__anext__()
        except (StopAsyncIteration, ConfigurationError):
            raise  # After a read on the wrong loop, a cancelled call would seem complete.
        except Exception:
            self._call.cancel()
            raise

    async def some(self) -> list[Any]:
        """Wait for an item, and return a batch of items; [] if the stream has ended."""
        self._was_read = True
        return await self._reader.some()

    def ready(self) -> list[Any]:
        """Return the items that have arrived, without waiting."""
        return self._reader.ready(ITEMS_AT_ONCE_MAX)

    async def aclose(self) -> None:
        """End the stream, and notify the server. May be called again."""
        self._call.cancel()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    def __del__(self) -> None:
        # The garbage collector may run in another thread, and the loop may be closed.
        if not (self._was_read and self._call.outcome.done()):
            give_up = self._call.cancel if self._was_read else self._call.drop
            with contextlib.suppress(RuntimeError):
                self._loop.call_soon_threadsafe(give_up)


class _AwaitedStream(BatchedItems, AsyncIterator[Any]):
    """A `ResultStream` for any event loop.

    It is no generator, because a cancelled wait or the end of a loop would finish that, and the
    stream would then seem complete.
    """

    async def __anext__(self) -> Any:
        while not self._items:
            if not await self._runner.arun(self._fill()):
                raise StopAsyncIteration
        return self._items.pop()

    async def aclose(self) -> None:
        """End the stream, and notify the server. May be called again."""
        with contextlib.suppress(StubClosed):  # The stream has ended with its loop.
            await self._runner.arun(self._stream.aclose())


class BlockingStream(BlockingItems):
    """A `ResultStream` for blocking code: use `for`, and `close` to end it early."""

    def close(self) -> None:
        """End the stream, and notify the server. May be called again."""
        self._runner.run(self._stream.aclose())

    def awaited(self) -> AsyncIterator[Any]:
        """Return the stream for any event loop, in place of this one."""
        return _AwaitedStream(self._stream, self._runner, self._stub)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
