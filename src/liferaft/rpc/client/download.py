"""Reads a remote file in pieces, with several calls in flight."""

import asyncio
import math
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable
from typing import Final

from liferaft.errors import DeadlineExceeded
from liferaft.rpc.context.deadline import deadline

PIECE_BYTES: Final = 512 * 1024
"""The size of a piece. A larger one would occupy the connection and the event loop for long."""

PIECES_IN_FLIGHT_MAX: Final = 16
"""These 8 MiB in each round trip are 28 MB/s at 300 ms."""

PIECE_SECONDS_MAX: Final = 10.0
"""The longest wait for the next piece. At 1 Mbit/s, a piece takes 4 s."""

Read = Callable[[int, int], Awaitable[bytes | None]]
"""Returns the bytes of a file by their offset and length, or None if the file is gone."""


async def download(read: Read, start: int, end: int) -> AsyncGenerator[bytes, None]:
    """Yield the bytes from `start` to `end` in order. End early if the file is gone.

    Raises `DeadlineExceeded` if no further piece arrives, and the errors of `read`.
    """
    offsets = deque(range(start, end, PIECE_BYTES))
    in_flight: deque[asyncio.Future[bytes | None]] = deque()
    window = 1  # It grows with each piece, so that a slow link is not flooded at once.
    try:
        while offsets or in_flight:
            # A call has no deadline of its own, because it also waits for the pieces before it.
            with deadline(math.inf):
                while offsets and len(in_flight) < window:
                    in_flight.append(asyncio.ensure_future(read(offsets.popleft(), PIECE_BYTES)))
            await asyncio.wait([in_flight[0]], timeout=PIECE_SECONDS_MAX)
            if not in_flight[0].done():
                raise DeadlineExceeded(f"no piece of the file arrived for {PIECE_SECONDS_MAX:g} s")
            piece = in_flight.popleft().result()
            if piece is None or len(piece) != min(PIECE_BYTES, end - start):
                return
            start += len(piece)
            window = min(window + 1, PIECES_IN_FLIGHT_MAX)
            yield piece
    finally:
        for call in in_flight:
            call.cancel()
        await asyncio.gather(*in_flight, return_exceptions=True)
