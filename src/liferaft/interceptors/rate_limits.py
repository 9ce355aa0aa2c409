"""`rate_limit`: refuse calls above a rate, with one shared token bucket or one per key.

Calls are refused before any work is done, and are never delayed. The error contains the time after
which the client may try again.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from typing import Any, Final

from liferaft.errors import ConfigurationError, Overloaded
from liferaft.rpc.runtime.interception import Interceptor, Invocation, Proceed

KEYS_MAX: Final = 10_000
"""Limit for the number of buckets. Above the limit, the least recently used bucket is removed. If
the key of a removed bucket appears again, the key gets a new, full bucket."""


class _Bucket:
    """A token bucket."""

    __slots__ = ("at", "tokens")

    def __init__(self, tokens: float, at: float) -> None:
        self.tokens = tokens
        self.at = at


def rate_limit(
    per_second: float,
    *,
    burst: float | None = None,
    key: Callable[[Invocation], str] | None = None,
) -> Interceptor:
    """Return an interceptor that allows `per_second` calls per second, in bursts up to `burst`.

    `burst` is by default `per_second`, and at least 1. With `key`, for example
    `lambda call: call.peer`, each value that `key` returns has a separate limit. Calls above the
    limit raise `Overloaded` with `retry_after`. Raises `ConfigurationError` unless `per_second` is
    above 0.
    """
    if not per_second > 0:
        raise ConfigurationError(f"per_second is {per_second}: it must be above 0")
    size = max(1.0, per_second if burst is None else burst)
    buckets: OrderedDict[str, _Bucket] = OrderedDict()

    async def intercept(invocation: Invocation, proceed: Proceed) -> Any:
        now = asyncio.get_running_loop().time()
        name = "" if key is None else key(invocation)
        bucket = buckets.get(name)
        if bucket is None:
            bucket = buckets[name] = _Bucket(size, now)
            if len(buckets) > KEYS_MAX:
                buckets.popitem(last=False)
        buckets.move_to_end(name)
        bucket.tokens = min(size, bucket.tokens + (now - bucket.at) * per_second)
        bucket.at = now
        if bucket.tokens < 1:
            raise Overloaded(
                f"the limit is {per_second:g} calls per second", (1 - bucket.tokens) / per_second
            )
        bucket.tokens -= 1
        return await proceed(invocation)

    return intercept
