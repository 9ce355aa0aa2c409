"""The server's side of a call with streams.

`ServedStreams` gives the method an iterator for each stream argument. `run_streaming` calls a
method whose result is a stream, and sends its items.
"""

import asyncio
import contextlib
import functools
from collections.abc import AsyncIterator, Callable
from typing import Any

from liferaft.errors import ConnectionLost
from liferaft.rpc.protocol.dispatch import Request
from liferaft.rpc.protocol.stream_delivery import CHUNK_BYTES, RESULT, CallStreams, Sender
from liferaft.rpc.runtime.bridge import LoopRunner
from liferaft.rpc.runtime.object_lock import STALL_MAX, Ticket
from liferaft.rpc.runtime.streams import (
    BlockingItems,
    Progress,
    ReadAhead,
    StreamReader,
    Waiting,
    send_all,
)
from liferaft.rpc.runtime.threads import CallThread, OwnedIterator, ThreadIterator, open_stream
from liferaft.rpc.runtime.workers import CALL, Job, Workers
from liferaft.rpc.schema.interface import ItemCodec, MethodSignature
from liferaft.rpc.wire.frames import Chunk, Credit


class ServedStreams:
    """The server's side of the streams of a running call. Used only on the server's loop.

    Async methods receive and return async iterators. Blocking methods get iterators that
    wait in the method's own thread. An iterator that a blocking method returns is read in the
    thread that called the method, a few items at a time.

    `request` returns the newest copy of the call, whose connection carries the stream's frames.
    Each stream buffers at most `window` bytes. `is_called_back` is True on a client that serves a
    call of its server. `waiting` encloses each wait of the method for its client.
    """

    def __init__(
        self,
        signature: MethodSignature,
        *,
        request: Callable[[], Request],
        window: int,
        waiting: Waiting,
        is_called_back: bool = False,
    ) -> None:
        has_result = signature.result_items is not None
        self._streams = CallStreams(
            sending=(RESULT,) if has_result else (),
            receiving=signature.argument_items,
            window=window,
        )
        self._signature = signature
        self._sign = -1 if is_called_back else 1
        self._request = request
        self._loop = asyncio.get_running_loop()
        self._progress = Progress(waiting)
        self._timer: asyncio.TimerHandle | None = None
        self._is_flush_due = False
        self._has_ended = False
        self._failure: BaseException | None = None

    def take(self, frame: Chunk | Credit) -> None:
        """Process a frame of the client; raises `ProtocolError`."""
        self._streams.take(frame)
        self._progress.wake()
        self._flush_soon()

    def fail(self, reason: BaseException) -> None:
        """Raise `reason` in everything that waits for an item, because the call ends early."""
        if self._failure is None:  # The job knows the first reason, and would log another.
            self._failure = reason
        self._progress.wake()

    def end(self, reason: BaseException | None) -> None:
        """Release all buffers, because the call has ended: early, if there is a `reason`."""
        if self._timer is not None:
            self._timer.cancel()
        self._has_ended = True
        self._streams.close()
        self.fail(reason or ConnectionLost("the call that the stream belongs to has ended"))

    async def wait_for_first_item(self) -> None:
        """Wait until each argument stream has an item or has ended, but at most for `STALL_MAX`."""
        receivers = self._streams.receivers.values()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(STALL_MAX):
                while not all(each.is_ready or each.is_at_end for each in receivers):
                    await self._progress.wait()

    def arguments(self, values: tuple[Any, ...], *, is_blocking: bool) -> tuple[Any, ...]:
        """Return the method's arguments with iterators in place of streams."""
        filled = list(values)
        runner = LoopRunner(self._loop)
        for place, items in self._signature.argument_items.items():
            reader = self._reader(place, items)
            filled[place - 1] = BlockingReader(reader, runner) if is_blocking else reader
        return tuple(filled)

    @property
    def result_codec(self) -> ItemCodec:
        """The codec for the items of the result, which must be a stream."""
        assert self._signature.result_items is not None
        return self._signature.result_items

    async def send_result(self, items: AsyncIterator[Any], ticket: Ticket | None) -> None:
        """Send the items of the result, and return when the client has received all of them."""
        sender = self._streams.senders[RESULT]
        codec = self.result_codec
        frame_bytes_max = self._request().frame_bytes_max
        # A client that has dropped the stream waits for a chunk before it cancels the call.
        sender.announce()
        self._flush_soon()
        try:
            await send_all(
                items,
                lambda item: codec.checked(codec.encode(item), frame_bytes_max),
                sender,
                progress=self._progress,
                flush=self._flush_soon,
            )
        except (asyncio.CancelledError, GeneratorExit):
            raise
        except BaseException:
            await self._drain(sender, ticket)
            raise
        await self._drain(sender, ticket)
        if self._failure is not None:
            raise self._failure  # The method has caught it, but the client may lack items.

    async def _drain(self, sender: Sender, ticket: Ticket | None) -> None:
        if ticket is not None:
            # The iterator is closed, or its thread has a hold of its own to close it.
            ticket.release(CALL)
        while not sender.is_drained and self._failure is None:
            self._flush_soon()
            await self._progress.wait()

    def _reader(self, place: int, items: ItemCodec) -> StreamReader:
        return StreamReader(
            self._streams.receivers[place],
            items.admit,
            progress=self._progress,
            flush=self._flush_soon,
            is_over=self._is_over,
            item_error=items.refusal,
        )

    def _is_over(self) -> bool:
        if self._failure is not None:
            raise self._failure
        return False

    def _flush_soon(self) -> None:
        """Schedule sending for the next loop iteration, so that small items share a frame."""
        if not self._is_flush_due:
            self._is_flush_due = True
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        self._is_flush_due = False
        if self._has_ended:
            return
        request = self._request()
        number = self._sign * request.call.number
        now = self._loop.time()
        for frame in self._streams.frames(number, now, is_congested=request.is_congested):
            request.push(frame)
        if self._timer is not None:
            self._timer.cancel()
        due = self._streams.due()
        self._timer = None if due is None else self._loop.call_at(due, self._flush)


class BlockingReader(BlockingItems):
    """The iterator that a blocking method gets for a stream argument; `next` blocks."""

    def __aiter__(self) -> StreamReader:
        """Support `async for`, in case the method is an `async def` inside a plain decorator."""
        reader: StreamReader = self._stream
        return reader

    def close(self) -> None:
        """Stop reading, and notify the client."""
        self._runner.call_soon(self._stream.close)


async def run_streaming(
    streams: ServedStreams,
    call: Callable[[], Any],
    *,
    job: Job,
    is_blocking: bool,
    workers: Workers,
) -> None:
    """Call a method that returns a stream, and send the stream, as the task of `job`."""
    with contextlib.ExitStack() as stack:

        @functools.cache
        def thread() -> CallThread:
            return stack.enter_context(contextlib.closing(workers.thread_for(job, is_stream=True)))

        items = await open_stream(call, thread() if is_blocking else None)
        if isinstance(items, OwnedIterator):
            source = ThreadIterator(items, thread())
            items = ReadAhead(source, streams.result_codec, lambda: CHUNK_BYTES)
        await streams.send_result(items, job.ticket)
