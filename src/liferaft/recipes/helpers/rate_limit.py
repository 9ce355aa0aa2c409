"""`RateLimit` and `AsyncRateLimit`: the helpers of `RateLimiter`.

A helper takes a share of permits from the cluster, and uses it without further calls. It doubles
its share while it uses each one up, and otherwise asks for as many permits as it has used. So a
busy process makes few calls, and an idle one wastes no permits.

The helper tells the cluster within which time it will use a share. After that time it gives the
rest back with its next call, even if that is the whole share because the reply came late.
"""

import asyncio
import math
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from typing_extensions import override

from liferaft.recipes.errors import NotGranted, check_duration, check_name
from liferaft.recipes.helpers.base import AsyncHelper, Cluster, persist
from liferaft.recipes.helpers.blocking import Blocking, blocking
from liferaft.recipes.limiter import RateLimiter, Share, check_window
from liferaft.rpc.runtime.typed_calls import acall
from liferaft.system.durations import Duration, seconds_of

SHARE_SECONDS: Final = 1.0
SHARE_PERIODS: Final = 0.04
"""A share lapses after the shorter of these times. Its permits count for that much longer."""

SHARE_PART: Final = 0.1
"""The largest share, as a part of the permits of one second and of the limit."""

DELAY_SECONDS: Final = 0.1
DELAY_PERIODS: Final = 0.02
"""A reply may always take the shorter of these times. The helper allows more on a slow network."""


@dataclass
class _Share:
    granted: int = 0
    left: int = 0
    slot: float = 0.0
    ends: float = -math.inf
    empty_until: float = -math.inf
    taking: asyncio.Lock = field(default_factory=asyncio.Lock)


class AsyncRateLimit(AsyncHelper[RateLimiter]):
    """A rate limit for asyncio, which all processes with the same `name` share.

    In any `per` seconds, all processes together get at most `limit` permits for each key.

    The helper connects at its first call. Its methods can also raise the errors of any remote call,
    such as `Unreachable` or `CommandTimedOut`: see docs/explanation/delivery.md.

    Args:
        name: the name of the limit, of 1 to 256 characters.
        limit: the number of permits in `per` seconds; at least 1.
        per: the period in seconds; at least 0.001.
        cluster: the addresses of the nodes, or a `liferaft.Client`; by default the configured ones.

    Raises:
        BadInput: if an argument is out of range.
        ConfigurationError: if a setting of the client is invalid.
    """

    def __init__(
        self, name: str, limit: int, *, per: Duration = 1.0, cluster: Cluster = ""
    ) -> None:
        check_name("the name of the limit", name)
        per = check_duration("per", per, 0.001)
        check_window(limit, per)
        super().__init__(RateLimiter, cluster)
        self._name = name
        self._limit = limit
        self._per = per
        self._share_max = max(1, int(SHARE_PART * min(limit / per, limit)))
        self._share_seconds = min(SHARE_SECONDS, SHARE_PERIODS * per)
        self._delay_min = min(DELAY_SECONDS, DELAY_PERIODS * per)
        self._delay = self._delay_min
        self._shares: dict[str, _Share] = {}
        self._cleaned_at = -math.inf

    @override
    def _reset(self) -> None:
        super()._reset()
        # After a fork, both processes would use the same permits.
        self._shares = {}

    async def allow(self, key: str = "") -> bool:
        """Use a permit if one is available now.

        Args:
            key: each key, such as a user's name, has its own permits.

        Returns:
            Whether a permit was available.

        Raises:
            BadInput: if the name and the key together have more than 255 characters.
            LimitReached: if the cluster has too many keys or recent grants of rate limits.
        """
        return not await self._try(key)

    async def acquire(self, key: str = "", *, timeout: Duration | None = None) -> None:
        """Wait for a permit, and use it.

        Args:
            key: each key, such as a user's name, has its own permits.
            timeout: seconds to wait. With 0 the call does not wait. With None it waits without a
                limit, also through outages.

        Raises:
            NotGranted: if there is no permit within `timeout`.
            BadInput: if `timeout` is negative, or the key is too long, as in `allow`.
            LimitReached: if the cluster has too many keys or recent grants of rate limits.
        """
        timeout = seconds_of(timeout)
        async with self._waiting_for(f"a permit of {self._name!r}", timeout):
            process = self._client.process
            end = math.inf if timeout is None else process.monotonic() + timeout
            # `persist` would wait through an outage, which a timeout of 0 forbids.
            while wait := await (
                persist(partial(self._try, key)) if timeout != 0 else self._try(key)
            ):
                # A test's clock jumps, so the timeout must also hold on that clock.
                if (left := end - process.monotonic()) <= 0:
                    raise NotGranted(f"{self._name!r} has no permit for the next {wait:.3g} s")
                await process.delay(min(wait, left))

    async def _try(self, key: str) -> float:
        """Use a permit and return 0, or return the seconds after which to try again."""
        stub = await self._connected()
        clock = self._client.process.monotonic
        self._forget_idle_keys()
        share = self._shares.get(key) or self._shares.setdefault(key, _Share())
        # Concurrent requests wait for one call, and then use its share. Otherwise each would write
        # to the log, and overwrite the permits of the others.
        async with share.taking:
            while not (share.left and clock() < share.ends):
                if (wait := share.empty_until - clock()) > 0:
                    return wait
                await self._take(stub, key, share)
            share.left -= 1
            return 0.0

    async def _take(self, stub: RateLimiter, key: str, share: _Share) -> None:
        """Replace a share that is used up or has lapsed."""
        clock = self._client.process.monotonic
        began = clock()
        used = share.granted - share.left
        wanted = min(self._share_max, max(1, 2 * used if began < share.ends else used))
        within = self._delay + (self._share_seconds if wanted > 1 else 0.0)
        unused = Share(share.left, slot=share.slot) if share.left else None
        # A failed call may have been executed, and permits must not be given back twice.
        share.granted = 0
        share.left = 0
        name = f"{self._name}\0{key}" if key else self._name
        taken = await acall(stub.take, name, self._limit, self._per, wanted, within, unused)
        # Count from before the call, so that a late reply cannot extend the share.
        share.granted = taken.permits
        share.left = taken.permits
        share.slot = taken.slot
        share.ends = began + within
        if not taken.permits:
            # Until then, refused requests cause no writes.
            share.empty_until = clock() + max(taken.wait, 0.001)
        # The delay grows in steps, so that one reply after an outage blocks no permits for long.
        needed = min(2 * (clock() - began), 4 * self._delay)
        self._delay = max(self._delay_min, 0.8 * self._delay, needed)

    def _forget_idle_keys(self) -> None:
        # Keys such as user names have no bound, so their shares must not stay for ever. The scan
        # visits all keys, and therefore runs only now and then.
        now = self._client.process.monotonic()
        if now > self._cleaned_at + 10 * SHARE_SECONDS:
            self._cleaned_at = now
            self._shares = {
                key: share
                for key, share in self._shares.items()
                if now < max(share.ends, share.empty_until) or share.taking.locked()
            }


class RateLimit(Blocking[AsyncRateLimit]):
    """A rate limit for blocking code, which all processes with the same `name` share.

    In any `per` seconds, all processes together get at most `limit` permits for each key.

    The helper connects at its first call. Its methods can also raise the errors of any remote call,
    such as `Unreachable` or `CommandTimedOut`: see docs/explanation/delivery.md.

    Args:
        name: the name of the limit, of 1 to 256 characters.
        limit: the number of permits in `per` seconds; at least 1.
        per: the period in seconds; at least 0.001.
        cluster: the addresses of the nodes, or a `liferaft.Client`; by default the configured ones.

    Raises:
        BadInput: if an argument is out of range.
        ConfigurationError: if a setting of the client is invalid.
    """

    def __init__(
        self, name: str, limit: int, *, per: Duration = 1.0, cluster: Cluster = ""
    ) -> None:
        super().__init__(partial(AsyncRateLimit, name, limit, per=per, cluster=cluster))

    allow = blocking(AsyncRateLimit.allow)
    acquire = blocking(AsyncRateLimit.acquire)
