"""The background task in docs/guides/remote-objects/deadlines-and-cancellation.md."""

import asyncio
import contextvars
import logging
from collections.abc import Awaitable, Callable

import liferaft

logger = logging.getLogger(__name__)


class Ticker:
    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[None]] = set()

    async def subscribe(self, on_tick: Callable[[int], Awaitable[None]]) -> None:
        task = asyncio.create_task(self._tick(on_tick), context=contextvars.Context())
        self._tasks.add(task)  # asyncio does not keep a task alive by itself
        task.add_done_callback(self._tasks.discard)

    async def _tick(self, on_tick: Callable[[int], Awaitable[None]]) -> None:
        try:
            for number in range(3):
                await asyncio.sleep(0.05)
                await on_tick(number)
        except liferaft.LiferaftError:
            logger.exception("could not notify the subscriber")


async def test_a_task_calls_the_client_after_its_method_has_returned() -> None:
    ticks: asyncio.Queue[int] = asyncio.Queue()
    served = Ticker()
    async with (
        liferaft.aserve(served, "127.0.0.1:0") as server,
        liferaft.aconnect(Ticker, server.address) as ticker,
    ):
        await ticker.subscribe(ticks.put)
        await asyncio.gather(*served._tasks)

    assert [0, 1, 2] == [ticks.get_nowait() for _ in range(3)]
