"""Measures the throughput of a cluster at twice its peak load.

Three nodes in separate processes receive durable writes over several connections. The calls arrive
in an open loop, and each has a deadline. The load rises until the throughput stops increasing. Then
this load and twice this load are measured alternately.

On a machine with two or more cores, the nodes share one core and the load generator has the others.
Otherwise a higher load would take CPU time from the nodes.

The commands of `Work` deliberately use CPU time.
With trivial commands, the load generator would be as busy as the cluster.
"""

import asyncio
import hashlib
import os
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from pathlib import Path
from statistics import median
from typing import Final, Protocol

import msgspec

from liferaft.api import aclose, aconnect
from liferaft.errors import Overloaded
from liferaft.ops.local_cluster import LocalCluster
from tools.bench.load import Offered, measure, offer
from tools.processes import resident_bytes

DIGESTS: Final = 200
"""The number of digests per command, which take about 0.1 ms in total on each replica."""


class Work:
    """Computes many digests for each command."""

    def __init__(self) -> None:
        self.digest = b""

    def add(self, data: bytes) -> None:
        """Update the state with `data`."""
        digest = self.digest + data
        for _ in range(DIGESTS):
            digest = hashlib.sha256(digest).digest()
        self.digest = digest


class AsyncWork(Protocol):
    """The interface of `Work` for async clients."""

    async def add(self, data: bytes) -> None:
        """Update the state with `data`."""


NODES: Final = 3
CONNECTIONS: Final = 16
DEADLINE: Final = 1.0
"""The deadline of each call in seconds. Later answers do not count."""

RISING: Final = (0.5, 0.7, 0.85, 1.0, 1.15, 1.3, 1.5)
"""The offered loads, as fractions of the throughput of the closed loop."""
CALLS_MIN: Final = 10
"""The minimum number of calls for each load, even if the closed loop completed none."""
IN_FLIGHT: Final = 256
"""Concurrent calls of the closed loop, which estimates the peak throughput."""

SATURATED: Final = 0.85
"""A load saturates the cluster if it reaches this share of the highest goodput.

Smaller differences are measurement noise.
"""

KEPT_MIN: Final = 0.8
"""The minimum goodput at twice the saturating load, as a share of the peak."""

LOAD_PRIORITY: Final = -10
"""The priority of the load generator, if the system allows it; other programs may be running."""

SETTLE: Final = 1.0
"""Seconds between two loads."""


class Round(msgspec.Struct, frozen=True):
    """The results at the saturating load and at twice this load; the leader's memory in bytes."""

    peak: Offered
    twice: Offered
    memory_bytes: int
    has_other_leader: bool

    @property
    def kept(self) -> float:
        """Goodput at twice the saturating load, as a share of the peak."""
        return self.twice.goodput / self.peak.goodput if self.peak.goodput else 0.0


class Overload(msgspec.Struct, frozen=True):
    """The results of all loads. `rising` has one entry for each offered load."""

    size_bytes: int
    is_pinned: bool
    rising: tuple[Offered, ...]
    memory_bytes: int
    rounds: tuple[Round, ...]

    @property
    def kept(self) -> float:
        """The median of `kept` over all rounds."""
        return median(each.kept for each in self.rounds)

    @property
    def is_kept(self) -> bool:
        """Whether `kept` reaches `KEPT_MIN`."""
        return self.kept >= KEPT_MIN


async def bench_overload(*, rounds: int, seconds: float, size_bytes: int) -> Overload:
    """Find the saturating load, and measure it and twice this load in each of `rounds` rounds."""
    objects = ["tools.bench.overload:Work"]
    async with LocalCluster(NODES, objects=objects) as cluster:
        await cluster.wait_leader()
        with _separate_cores([cluster.pid(node) for node in cluster.nodes]) as is_pinned:
            async with _clients(cluster.address, size_bytes) as clients:
                rising = [each async for each in _rising(clients, seconds)]
                saturating = _saturating(rising)
                leader = (await cluster.wait_leader()).node_id
                memory_bytes = resident_bytes(cluster.pid(leader))
                found = [await _round(cluster, clients, saturating, seconds) for _ in range(rounds)]
    return Overload(size_bytes, is_pinned, tuple(rising), memory_bytes, tuple(found))


async def _rising(clients: "_Clients", seconds: float) -> AsyncIterator[Offered]:
    closed = await measure(
        "", clients.put_with_backoff, in_flight=IN_FLIGHT, seconds=seconds, size_bytes=0
    )
    for share in RISING:
        await asyncio.sleep(SETTLE)
        rate = max(CALLS_MIN / seconds, share * closed.calls_per_second)
        yield await offer(clients.put, rate=rate, seconds=seconds)


def _saturating(rising: list[Offered]) -> float:
    """Return the lowest load whose goodput is close to the maximum."""
    most = max(each.goodput for each in rising)
    return next(each.rate for each in rising if each.goodput >= SATURATED * most)


async def _round(
    cluster: LocalCluster, clients: "_Clients", saturating: float, seconds: float
) -> Round:
    await asyncio.sleep(SETTLE)
    before = await cluster.wait_leader()
    peak = await offer(clients.put, rate=saturating, seconds=seconds)
    await asyncio.sleep(SETTLE)
    twice = await offer(clients.put, rate=2 * saturating, seconds=seconds)
    after = await cluster.wait_leader()
    return Round(
        peak,
        twice,
        resident_bytes(cluster.pid(after.node_id)),
        has_other_leader=before.current_term != after.current_term,
    )


class _Clients:
    """Connections that are used in rotation."""

    def __init__(self, stores: list[AsyncWork], size_bytes: int) -> None:
        self._stores = stores
        self._value = b"v" * size_bytes

    async def put(self, number: int) -> None:
        """Write a value."""
        await self._stores[number % len(self._stores)].add(self._value)

    async def put_with_backoff(self, number: int) -> None:
        """Write a value, and wait after an `Overloaded` error as a closed-loop client should."""
        try:
            await self.put(number)
        except Overloaded as error:
            await asyncio.sleep(error.retry_after or 0.0)
            raise


@asynccontextmanager
async def _clients(address: str, size_bytes: int) -> AsyncIterator[_Clients]:
    stores: list[AsyncWork] = []
    try:
        for _ in range(CONNECTIONS):
            stores.append(await aconnect(AsyncWork, address, timeout=DEADLINE))  # noqa: PERF401 - each must be closed
        yield _Clients(stores, size_bytes)
    finally:
        for store in stores:
            await aclose(store)


@contextmanager
def _separate_cores(pids: list[int]) -> Iterator[bool]:
    """Run the nodes on one core and this process on the others; yield whether this was possible."""
    cores = sorted(os.sched_getaffinity(0)) if hasattr(os, "sched_setaffinity") else []
    if len(cores) < 2:
        yield False
        return
    for pid in pids:
        for thread in Path(f"/proc/{pid}/task").iterdir():
            os.sched_setaffinity(int(thread.name), cores[:1])
    priority = os.getpriority(os.PRIO_PROCESS, 0)
    os.sched_setaffinity(0, cores[1:])
    with suppress(PermissionError):
        # Without CPU time, the generator would send calls late and the load would be too low.
        os.setpriority(os.PRIO_PROCESS, 0, LOAD_PRIORITY)
    try:
        yield True
    finally:
        os.sched_setaffinity(0, cores)
        os.setpriority(os.PRIO_PROCESS, 0, priority)
