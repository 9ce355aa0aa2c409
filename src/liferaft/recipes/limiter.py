"""`RateLimiter`: token buckets that many processes share. `RateLimit` is its helper.

A bucket is stored as one number: the log time at which it is full again (the generic cell rate
algorithm of ITU-T I.371). So no wall clock can refill or block it. A full bucket is not stored.

A write to the log for each request would be too slow. So a client takes a *share* of several
permits, and uses them within a second.
"""

from typing import Final

from msgspec import Struct

from liferaft import after, monotonic, raises
from liferaft.recipes.errors import (
    SECONDS_MAX,
    BadInput,
    LimitReached,
    check_name,
    check_range,
    check_room,
)

BUCKETS_MAX: Final = 100_000
"""The buckets that are not full."""

RATE_MAX: Final = 10**6
BURST_MAX: Final = 10**9


class Share(Struct, frozen=True):
    """The granted permits, and the seconds until the bucket has another one."""

    permits: int
    wait: float


class RateLimiter:
    """Named token buckets."""

    liferaft_version = 1

    def __init__(self) -> None:
        self._full_at: dict[str, float] = {}

    @raises(BadInput, LimitReached)
    def take(self, name: str, rate: float, burst: int, wanted: int = 1) -> Share:
        """Take up to `wanted` permits from a bucket of size `burst` that gains `rate` a second."""
        check_name("the name of the limit", name)
        check_bucket(rate, burst)
        check_range("wanted", wanted, 1, BURST_MAX)
        if name not in self._full_at:
            check_room("buckets in use", len(self._full_at), BUCKETS_MAX)
        now = monotonic()
        # The bucket is at most empty, even if an earlier call had a much lower rate.
        missing = min(burst, max(0.0, self._full_at.get(name, now) - now) * rate)
        # The small addend keeps a rounding error from withholding a permit.
        permits = max(0, min(wanted, int(burst - missing + 1e-3)))
        missing += permits
        # A full bucket equals a new one, so names that are no longer used cost no memory.
        after(missing / rate, self._forget, name)
        self._full_at[name] = now + missing / rate
        return Share(permits, max(0.0, missing + 1 - burst) / rate)

    def _forget(self, name: str) -> None:
        del self._full_at[name]


def check_bucket(rate: float, burst: int) -> None:
    """Raise `BadInput` unless a bucket can have this size, and this rate per second."""
    check_range("burst", burst, 1, BURST_MAX)
    check_range("the rate per second", rate, burst / SECONDS_MAX, RATE_MAX)
