"""Reads a remote file in pieces, with several calls in flight."""

import asyncio
import math
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable
from contextlib import aclosing
from itertools import islice
from typing import Final, TypeVar

from liferaft.errors import DeadlineExceeded
from liferaft.rpc.context.deadline import deadline

RequestT = TypeVar("RequestT")
ResultT = TypeVar("ResultT")

PIECE_BYTES: Final = 512 * 1024
"""The size of a piece. A larger one would occupy the connection and the event loop for long."""

PIECES_IN_FLIGHT_MAX: Final = 16
"""These 8 MiB in each round trip are 28 MB/s at 300 ms."""

PIECE_SECONDS_MAX: Final = 20.0
"""The longest wait for the next piece. At 1 Mbit/s, a piece of blobs with 1 MiB takes 8 s."""

Read = Callable[[int, int], Awaitable[bytes | None]]
"""Returns the bytes of a file by their offset and length, or None if the file is gone."""


async def download(read: Read, start: int, end: int) -> AsyncGenerator[bytes, None]:
    """Yield the bytes from `start` to `end` in order. End early if the file is gone.

    Raises the errors of `pipelined`.
    """
    answers = pipelined(lambda offset: read(offset, PIECE_BYTES), range(start, end, PIECE_BYTES))
    async with aclosing(answers):
        async for offset, piece in answers:
            if piece is None or len(piece) != min(PIECE_BYTES, end - offset):
                return
            yield piece


async def pipelined(
    call: Callable[[RequestT], Awaitable[ResultT]], requests: Iterable[RequestT]
) -> AsyncGenerator[tuple[RequestT, ResultT], None]:
    """Yield each request for a piece with its result, in order.

    Raises `DeadlineExceeded` if no further piece arrives, and the errors of `call`.
    """
    rest = iter(requests)
    in_flight: deque[tuple[RequestT, asyncio.Future[ResultT]]] = deque()
    window = 1  # It grows with each piece, so that a slow link is not flooded at once.
    try:
        while True:
            # A call has no deadline of its own, because it also waits for the pieces before it.
            with deadline(math.inf):
                for request in islice(rest, window - len(in_flight)):
                    in_flight.append((request, asyncio.ensure_future(call(request))))
            if not in_flight:
                return
            request, first = in_flight[0]
            await asyncio.wait([first], timeout=PIECE_SECONDS_MAX)
            if not first.done():
                raise DeadlineExceeded(f"no piece of the file arrived for {PIECE_SECONDS_MAX:g} s")
            in_flight.popleft()
            window = min(window + 1, PIECES_IN_FLIGHT_MAX)
            yield request, first.result()
    finally:
        for _, future in in_flight:
            future.cancel()
        await asyncio.gather(*(future for _, future in in_flight), return_exceptions=True)
