"""`Counters` and `AsyncCounters`: the helpers of `Counter`, and the shortest ones."""

from functools import partial

from liferaft.recipes.counter import Counter
from liferaft.recipes.helpers.base import AsyncHelper, Cluster
from liferaft.recipes.helpers.blocking import Blocking, blocking
from liferaft.rpc.runtime.typed_calls import acall


class AsyncCounters(AsyncHelper[Counter]):
    """Named counters for asyncio.

    The helper connects at its first call. Its methods can also raise the errors of any remote call,
    such as `Unreachable` or `CommandTimedOut`: see docs/explanation/delivery.md.

    Args:
        cluster: the addresses of the nodes, or a `liferaft.Client`; by default the configured ones.

    Raises:
        ConfigurationError: if a setting of the client is invalid.
    """

    def __init__(self, cluster: Cluster = "") -> None:
        super().__init__(Counter, cluster)

    async def add(self, name: str, amount: int = 1) -> int:
        """Add to a counter.

        A call that returns has counted exactly once, even if the stub had to resend it. If you call
        `add` again after `OutcomeUnknown`, both calls may count.

        Args:
            name: the name of the counter, of 1 to 256 characters.
            amount: the number to add; it may be negative.

        Returns:
            The new value.

        Raises:
            BadInput: if the name is invalid, or the new value is not a signed 64-bit integer.
            QuotaExceeded: if the quota has no room for another counter.
        """
        return await acall((await self._connected()).add, name, amount)

    async def get(self, name: str) -> int:
        """Read a counter.

        Args:
            name: the name of the counter.

        Returns:
            Its value, which begins at 0.

        Raises:
            BadInput: if the name is empty, or has more than 256 characters.
        """
        return await acall((await self._connected()).get, name)

    async def set(self, name: str, value: int) -> int:
        """Set a counter.

        Args:
            name: the name of the counter, of 1 to 256 characters.
            value: the new value, a signed 64-bit integer.

        Returns:
            The previous value.

        Raises:
            BadInput: if the name or the value is out of range.
            QuotaExceeded: if the quota has no room for another counter.
        """
        return await acall((await self._connected()).set, name, value)


class Counters(Blocking[AsyncCounters]):
    """Named counters for blocking code.

    The helper connects at its first call. Its methods can also raise the errors of any remote call,
    such as `Unreachable` or `CommandTimedOut`: see docs/explanation/delivery.md.

    Args:
        cluster: the addresses of the nodes, or a `liferaft.Client`; by default the configured ones.

    Raises:
        ConfigurationError: if a setting of the client is invalid.
    """

    def __init__(self, cluster: Cluster = "") -> None:
        super().__init__(partial(AsyncCounters, cluster))

    add = blocking(AsyncCounters.add)
    get = blocking(AsyncCounters.get)
    set = blocking(AsyncCounters.set)
