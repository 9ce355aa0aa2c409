"""`Joiner`: sends the requests of one iteration of the event loop to the cluster as one call.

A call of the cluster costs several times as much as one further item of it. The number of calls in
flight is limited too, so a flood of requests waits in the front, and not in the leader's queue
ahead of the renewals of leases.
"""

import asyncio
import contextvars
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractContextManager
from itertools import zip_longest
from typing import Final, Generic, TypeVar

from msgspec import Struct

from liferaft.rpc.context.deadline import deadline
from liferaft_etcd.errors import TIMED_OUT, EtcdError

ItemT = TypeVar("ItemT")
ResultT = TypeVar("ResultT")

CALLS_MAX: Final = 4
CALL_BYTES_MAX: Final = 256 * 1024
"""A call takes no further item after this many bytes."""
SPREAD_MAX: Final = 1.0
"""The items of a call share the deadline of the first, so they arrive within this many seconds."""


class _Waiting(Struct, Generic[ItemT, ResultT], frozen=True):
    item: ItemT
    size_bytes: int
    end: float
    result: asyncio.Future[ResultT]


class Joiner(Generic[ItemT, ResultT]):
    """Executes items together.

    Args:
        together: executes several items. It may return fewer results, or None for an item. These
            items must be unexecuted, and go to `alone`, so that each gets its own error.
        alone: executes one item.
        timeout: seconds after which an item fails.
        items_max: the limit for the items of `together`.
    """

    def __init__(
        self,
        together: Callable[[list[ItemT]], Awaitable[Sequence[ResultT | Exception | None]]],
        alone: Callable[[ItemT], Awaitable[ResultT]],
        *,
        timeout: float,
        items_max: int,
    ) -> None:
        self._together = together
        self._alone = alone
        self._timeout = timeout
        self._items_max = items_max
        self._loop = asyncio.get_running_loop()
        # A call must not inherit the deadline of the request that happens to start it.
        self._context = contextvars.copy_context()
        self._queue: deque[_Waiting[ItemT, ResultT]] = deque()
        self._tasks: set[asyncio.Task[None]] = set()
        self._is_scheduled = False

    def submit(self, item: ItemT, size_bytes: int = 0) -> asyncio.Future[ResultT]:
        """Return the future result of an item. If it is cancelled early, the item is dropped."""
        result: asyncio.Future[ResultT] = self._loop.create_future()
        self._queue.append(_Waiting(item, size_bytes, self._loop.time() + self._timeout, result))
        if not self._is_scheduled:
            self._is_scheduled = True
            self._loop.call_soon(self._start, context=self._context)
        return result

    def _start(self) -> None:
        self._is_scheduled = False
        while len(self._tasks) < CALLS_MAX and (batch := self._next_batch()):
            task = self._loop.create_task(self._execute(batch))
            self._tasks.add(task)
            task.add_done_callback(self._ended)

    def _ended(self, task: asyncio.Task[None]) -> None:
        self._tasks.remove(task)
        if not task.cancelled():  # Otherwise the event loop is ending.
            self._start()

    def _next_batch(self) -> list[_Waiting[ItemT, ResultT]]:
        queue = self._queue
        batch: list[_Waiting[ItemT, ResultT]] = []
        size_bytes = 0
        while queue and len(batch) < self._items_max and size_bytes < CALL_BYTES_MAX:
            if batch and queue[0].end > batch[0].end + SPREAD_MAX:
                break
            if not (waiting := queue.popleft()).result.done():
                batch.append(waiting)
                size_bytes += waiting.size_bytes
        return batch

    async def _execute(self, batch: list[_Waiting[ItemT, ResultT]]) -> None:
        outcomes: Sequence[ResultT | Exception | None] = ()
        if len(batch) > 1:
            try:
                with self._deadline(batch[0].end):
                    outcomes = await self._together([each.item for each in batch])
            except Exception as error:  # noqa: BLE001 - each future raises it
                outcomes = [error] * len(batch)
        left = []
        for waiting, outcome in zip_longest(batch, outcomes):
            if outcome is None:
                left.append(waiting)
            else:
                _settle(waiting.result, outcome)
        for waiting in left:
            try:
                with self._deadline(waiting.end):
                    _settle(waiting.result, await self._alone(waiting.item))
            except Exception as error:  # noqa: BLE001 - the future raises it
                _settle(waiting.result, error)

    def _deadline(self, end: float) -> AbstractContextManager[None]:
        if (seconds := end - self._loop.time()) <= 0:
            raise EtcdError(*TIMED_OUT)
        return deadline(seconds)


def _settle(future: asyncio.Future[ResultT], outcome: ResultT | Exception) -> None:
    if future.done():
        return
    if isinstance(outcome, Exception):
        future.set_exception(outcome)
    else:
        future.set_result(outcome)
