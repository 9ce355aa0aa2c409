"""`Counters` and `AsyncCounters`: the helpers of `Counter`, and the shortest ones."""

from functools import partial

from liferaft.recipes.counter import Counter
from liferaft.recipes.helpers.base import AsyncHelper, Cluster
from liferaft.recipes.helpers.blocking import Blocking, blocking
from liferaft.rpc.runtime.typed_calls import acall


class AsyncCounters(AsyncHelper[Counter]):
    """Named counters for asyncio. `cluster` is the nodes' addresses or a `liferaft.Client`."""

    def __init__(self, cluster: Cluster = "") -> None:
        super().__init__(Counter, cluster)

    async def add(self, name: str, amount: int = 1) -> int:
        """Add to a counter exactly once, and return its new value."""
        return await acall((await self._connected()).add, name, amount)

    async def get(self, name: str) -> int:
        """Return the value of a counter, which begins at 0."""
        return await acall((await self._connected()).get, name)

    async def set(self, name: str, value: int) -> int:
        """Set a counter, and return its previous value."""
        return await acall((await self._connected()).set, name, value)


class Counters(Blocking[AsyncCounters]):
    """Named counters for blocking code. It has the methods of `AsyncCounters`."""

    def __init__(self, cluster: Cluster = "") -> None:
        super().__init__(partial(AsyncCounters, cluster))

    add = blocking(AsyncCounters.add)
    get = blocking(AsyncCounters.get)
    set = blocking(AsyncCounters.set)
