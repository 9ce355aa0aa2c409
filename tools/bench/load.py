"""Load generators, and the statistics of their calls.

`closed_loop` runs a fixed number of concurrent calls, each repeated when it is answered.
`offer` runs an open loop: it sends calls at a fixed rate, even if earlier calls have no answer yet.

A closed loop waits for answers and therefore cannot overload a server. Latency is measured from the
time at which a call should have been sent, so a slow load generator does not hide waiting time.
"""

import asyncio
import math
import time
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

import msgspec

from liferaft.errors import LiferaftError, Overloaded

PERCENTILES: Final = (0.5, 0.99)
CLOSED_WARM_UP: Final = 0.15
"""Seconds at the beginning of a closed loop that are not measured."""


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
    return measurement_of(name, [calls], in_flight, size_bytes, seconds)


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
    """Keep `in_flight` calls in flight. `call` gets a number that increases with every call."""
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
            except Exception:  # noqa: BLE001 - the figure of interest is how many failed
                calls.errors += 1
                continue
            calls.ended.append(clock())
            calls.began.append(began)

    await asyncio.gather(*(one_lane() for _ in range(in_flight)))
    return calls


def measurement_of(
    name: str, clients: Sequence[Calls], in_flight: int, size_bytes: int, seconds: float
) -> Measurement:
    """Summarize the calls that ended within `seconds` after the warm-up of the first client."""
    start = min((min(each.began) for each in clients if each.began), default=0) + CLOSED_WARM_UP
    latencies = [
        ended - began
        for each in clients
        for began, ended in zip(each.began, each.ended, strict=True)
        if start <= ended < start + seconds
    ]
    errors = sum(each.errors for each in clients)
    return summary(name, in_flight, size_bytes, seconds, latencies, errors=errors)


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


TICK: Final = 0.001
"""Seconds between checks for calls that are due. uvloop's timers have no finer resolution."""

WARM_UP: Final = 1.0
"""Seconds of unmeasured load at the beginning, so that queues can fill."""


class Offered(msgspec.Struct, frozen=True):
    """The results of calls at a fixed rate. Latencies are in seconds from each call's due time.

    `calls` calls were made in `seconds`, at `rate` per second. Of these, `answered` succeeded in
    time, `refused` were rejected as overload, `late` missed their deadline, and `failed` had
    another error. `lateness` is the 99th percentile of the delay before a call was sent, and `busy`
    the share of one core that the load generator used. If either is high, the load generator is the
    bottleneck, not the server.
    """

    rate: float
    seconds: float
    calls: int
    answered: int
    refused: int
    late: int
    failed: int
    p50: float | None
    p99: float | None
    refused_p50: float | None
    refused_p99: float | None
    lateness: float
    busy: float

    @property
    def goodput(self) -> float:
        """Calls answered in time, per second."""
        return self.answered / self.seconds

    @property
    def refused_share(self) -> float:
        """The share of the calls that were refused as overload."""
        return self.refused / self.calls if self.calls else 0.0


async def offer(
    call: Callable[[int], Awaitable[object]], *, rate: float, seconds: float
) -> Offered:
    """Make `rate` calls per second for `seconds` after a warm-up, and return the results.

    `call` gets a number that increases with every call. It must have a deadline, because this
    function returns when all calls have ended.
    """
    load = _Load(call)
    begun = time.perf_counter()
    await load.arrive(rate, begun, WARM_UP, is_counted=False)
    used = time.process_time()
    await load.arrive(rate, begun + WARM_UP, seconds, is_counted=True)
    busy = (time.process_time() - used) / seconds
    await load.wait_ended()
    return load.outcome(rate=rate, seconds=seconds, busy=busy)


class _Load:
    """The calls in flight, and the results of the measured ones."""

    def __init__(self, call: Callable[[int], Awaitable[object]]) -> None:
        self._call = call
        self._number = 0
        self._in_flight: set[asyncio.Task[None]] = set()
        self._answered: list[float] = []
        self._refused: list[float] = []
        self._lateness: list[float] = []
        self._late = 0
        self._failed = 0

    async def arrive(self, rate: float, start: float, seconds: float, *, is_counted: bool) -> None:
        """Begin the calls that are due from `start` on, each at its due time."""
        made, total = 0, int(rate * seconds)
        while made < total:
            now = time.perf_counter()
            due = min(total, int((now - start) * rate))
            for number in range(made, due):
                self._begin(start + number / rate, is_counted=is_counted)
            made = due
            await asyncio.sleep(TICK)

    async def wait_ended(self) -> None:
        """Wait until no call is in flight."""
        while self._in_flight:
            await asyncio.wait(self._in_flight)

    def _begin(self, due: float, *, is_counted: bool) -> None:
        self._number += 1
        if is_counted:
            self._lateness.append(time.perf_counter() - due)
        task = asyncio.ensure_future(self._one(self._number, due, is_counted=is_counted))
        self._in_flight.add(task)
        task.add_done_callback(self._in_flight.discard)

    async def _one(self, number: int, due: float, *, is_counted: bool) -> None:
        try:
            await self._call(number)
        except Overloaded:
            if is_counted:
                self._refused.append(time.perf_counter() - due)
        except TimeoutError:
            self._late += is_counted
        except LiferaftError:
            self._failed += is_counted
        else:
            if is_counted:
                self._answered.append(time.perf_counter() - due)

    def outcome(self, *, rate: float, seconds: float, busy: float) -> Offered:
        """Return the results of the measured calls."""
        answered, refused = sorted(self._answered), sorted(self._refused)
        return Offered(
            rate=rate,
            seconds=seconds,
            calls=len(self._lateness),
            answered=len(answered),
            refused=len(refused),
            late=self._late,
            failed=self._failed,
            p50=percentile(answered, 0.5),
            p99=percentile(answered, 0.99),
            refused_p50=percentile(refused, 0.5),
            refused_p99=percentile(refused, 0.99),
            lateness=percentile(sorted(self._lateness), 0.99) or 0.0,
            busy=busy,
        )
