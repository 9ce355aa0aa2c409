"""Load generators, and the statistics of their calls.

`closed_loop` runs a fixed number of concurrent calls, each repeated when it is answered.
"""

import asyncio
import logging
import math
import time
from collections.abc import Awaitable, Callable
from typing import Final

import msgspec

PERCENTILES: Final = (0.5, 0.99)
CLOSED_WARM_UP: Final = 0.15
"""Seconds at the beginning of a closed loop that are not measured."""

_log: Final = logging.getLogger(__name__)


class Measurement(msgspec.Struct, frozen=True):
    """The result of a load.

    Latencies are in seconds per call; `calls` does not include `errors`.
    """

    name: str
    in_flight: int
    size_bytes: int
    seconds: float
    calls: int
    errors: int
    calls_per_second: float
    p50: float | None
    p99: float | None


async def measure(
    name: str,
    call: Callable[[int], Awaitable[object]],
    *,
    in_flight: int,
    seconds: float,
    size_bytes: int,
) -> Measurement:
    """Keep `in_flight` calls in flight for `seconds` after a warm-up, and return the result."""
    calls = await closed_loop(call, in_flight, CLOSED_WARM_UP + seconds)
    return measurement_of(name, calls, in_flight, size_bytes, seconds)


class Calls(msgspec.Struct):
    """The times at which the successful calls of a client began and ended."""

    began: list[float] = []
    ended: list[float] = []
    errors: int = 0


async def closed_loop(
    call: Callable[[int], Awaitable[object]],
    in_flight: int,
    seconds: float,
    calls_max: float = math.inf,
) -> Calls:
    """Keep `in_flight` calls in flight. `call` gets a number that increases with every call.

    Failed calls are counted, and the error of the first one is logged.
    """
    clock = time.perf_counter  # uvloop's clock has a resolution of a millisecond
    end = clock() + seconds
    calls = Calls()
    number = 0

    async def one_lane() -> None:
        nonlocal number
        while (began := clock()) < end and number < calls_max:
            number += 1
            try:
                await call(number)
            except Exception as error:  # noqa: BLE001 - the load continues after a failure
                if not calls.errors:
                    _log.warning("A call of the load failed: %r", error)
                calls.errors += 1
                continue
            calls.ended.append(clock())
            calls.began.append(began)

    await asyncio.gather(*(one_lane() for _ in range(in_flight)))
    return calls


def measurement_of(
    name: str, calls: Calls, in_flight: int, size_bytes: int, seconds: float
) -> Measurement:
    """Summarize the calls that ended within `seconds` after the warm-up."""
    start = min(calls.began, default=0) + CLOSED_WARM_UP
    latencies = [
        ended - began
        for began, ended in zip(calls.began, calls.ended, strict=True)
        if start <= ended < start + seconds
    ]
    return summary(name, in_flight, size_bytes, seconds, latencies, errors=calls.errors)


def summary(
    name: str,
    in_flight: int,
    size_bytes: int,
    seconds: float,
    latencies: list[float],
    *,
    errors: int,
) -> Measurement:
    """Return the measurement for calls with these latencies."""
    latencies.sort()
    p50, p99 = (percentile(latencies, share) for share in PERCENTILES)
    return Measurement(
        name=name,
        in_flight=in_flight,
        size_bytes=size_bytes,
        seconds=seconds,
        calls=len(latencies),
        errors=errors,
        calls_per_second=len(latencies) / seconds,
        p50=p50,
        p99=p99,
    )


def percentile(ascending: list[float], share: float) -> float | None:
    """Return the value at the quantile `share` of a sorted list, or None if the list is empty."""
    if not ascending:
        return None
    return ascending[min(int(len(ascending) * share), len(ascending) - 1)]
