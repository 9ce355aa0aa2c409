"""Measures the cost of pending timers, and of many timers that are due at once, on three nodes."""

import asyncio
import statistics
import time
from typing import Final, Protocol

import msgspec

import liferaft
from liferaft.ops.local_cluster import LocalCluster
from tools.processes import resident_bytes

BATCH: Final = 500
"""The number of timers that one command sets. Setting all at once would block the event loop."""

ROUNDS: Final = 3
LANES: Final = 64
DAY: Final = 86_400.0


class Sessions:
    """The replicated object: each number has a timer."""

    def __init__(self) -> None:
        self._ended: int = 0

    def log_time(self) -> float:
        """Return log time; this is the command whose rate is measured."""
        return liferaft.monotonic()

    def arm(self, first: int, stop: int, due: float | None) -> None:
        """Set a range of timers to a log time, or cancel them."""
        for number in range(first, stop):
            if due is None:
                liferaft.cancel_timer(self._end, number)
            else:
                liferaft.after(due - liferaft.monotonic(), self._end, number)

    def ended(self) -> int:
        """Return how many timers have run. As a command, it waits for all due timers."""
        return self._ended

    def _end(self, number: int) -> None:
        del number
        self._ended += 1


class _Stub(Protocol):
    async def log_time(self) -> float: ...
    async def arm(self, first: int, stop: int, due: float | None) -> None: ...
    async def ended(self) -> int: ...


class TimerCosts(msgspec.Struct, frozen=True):
    """The results. Rates are means in commands per second, and memory is the first leader's."""

    rate_without: float
    rate_with: float
    memory_bytes: tuple[int, ...]
    """Without timers, with all timers armed, and after each round of moving all of them."""
    moves_per_second: float
    longest_wait: float
    """The longest duration of a command, in seconds, while the due timers ran."""
    elections: int


async def bench_timers(*, pending: int, due: int, seconds: float) -> TimerCosts:
    """Measure with `pending` timers, then let `due` timers run in one entry."""
    async with LocalCluster(3, objects=[f"{__name__}:Sessions"]) as cluster:
        leader = await cluster.wait_leader()
        pid = cluster.pid(leader.node_id)
        stub = await liferaft.aconnect(_Stub, cluster.address)
        try:
            without = [await _rate(stub, seconds)]
            memory = [resident_bytes(pid)]
            began = time.perf_counter()
            for number in range(1 + ROUNDS):
                await _arm(stub, pending, DAY + number)
                memory.append(resident_bytes(pid))
            moves_per_second = (1 + ROUNDS) * pending / (time.perf_counter() - began)
            with_timers = [await _rate(stub, seconds) for _ in range(2)]
            # Measure without timers before and after, in case the speed of the machine drifts.
            await _arm(stub, pending, None)
            without.append(await _rate(stub, seconds))
            await _arm(stub, due, await stub.log_time() + 2.0 + 3 * due / moves_per_second)
            longest_wait, ended = 0.0, 0
            while ended < due:
                began = time.perf_counter()
                ended = await stub.ended()
                longest_wait = max(longest_wait, time.perf_counter() - began)
        finally:
            await liferaft.aclose(stub)
        elections = (await cluster.wait_leader()).current_term - leader.current_term
    rates = statistics.mean(without), statistics.mean(with_timers)
    return TimerCosts(*rates, tuple(memory), moves_per_second, longest_wait, elections)


async def _arm(stub: _Stub, count: int, due: float | None) -> None:
    for first in range(0, count, BATCH):
        await stub.arm(first, min(count, first + BATCH), due)


async def _rate(stub: _Stub, seconds: float) -> float:
    began = time.perf_counter()

    async def lane() -> int:
        count = 0
        while time.perf_counter() < began + seconds:
            await stub.log_time()
            count += 1
        return count

    counts = await asyncio.gather(*(lane() for _ in range(LANES)))
    return sum(counts) / (time.perf_counter() - began)
