"""Measures the time without writes after the leader's process was killed.

A client writes continuously, with a few concurrent calls, to three nodes in separate processes. The
result is the time from the kill to the first acknowledged write that began after it.
"""

import asyncio
import time

import msgspec

from liferaft.api import aclose, aconnect
from liferaft.errors import LiferaftError
from liferaft.ops.processes import LocalCluster
from liferaft.recipes.kv import AsyncKeyValue

NODES = 3
LANES = 4
SETTLED_SECONDS = 1.0
"""Seconds of undisturbed writes before each kill."""

GAP_MAX = 30.0


class Failover(msgspec.Struct, frozen=True):
    """The gaps in seconds, in ascending order, and the timing profile of the cluster."""

    profile: str
    gaps: tuple[float, ...]

    @property
    def median(self) -> float:
        """The median gap."""
        return self.gaps[len(self.gaps) // 2]


async def bench_failover(*, rounds: int, profile: str) -> Failover:
    """Kill the leader `rounds` times, and return the gaps.

    Raises `LiferaftError` if no write succeeds for `GAP_MAX` seconds.
    """
    options = ["--profile", profile]
    objects = ["liferaft.recipes.kv:KeyValue"]
    async with LocalCluster(NODES, objects=objects, options=options) as cluster:
        await cluster.wait_leader()
        store = await aconnect(AsyncKeyValue, cluster.address, timeout=GAP_MAX)
        writer = _Writer(store)
        lanes = [asyncio.create_task(writer.write_on(lane)) for lane in range(LANES)]
        try:
            gaps = [await _one_round(cluster, writer) for _ in range(rounds)]
        finally:
            for lane in lanes:
                lane.cancel()
            await asyncio.gather(*lanes, return_exceptions=True)
            await aclose(store)
    return Failover(profile, tuple(sorted(gaps)))


async def _one_round(cluster: LocalCluster, writer: "_Writer") -> float:
    await asyncio.sleep(SETTLED_SECONDS)
    leader = (await cluster.wait_leader()).node_id
    killed_at = time.perf_counter()
    acknowledged = writer.next_begun_after(killed_at)
    await cluster.kill(leader)
    try:
        async with asyncio.timeout(GAP_MAX):
            gap = await acknowledged - killed_at
    except TimeoutError:
        raise LiferaftError(f"nothing was written for {GAP_MAX:g} s after a kill") from None
    await cluster.start(leader)
    return gap


class _Writer:
    """Writes continuously, and reports when a write succeeds that began after a given time."""

    def __init__(self, store: AsyncKeyValue) -> None:
        self._store = store
        self._after = float("inf")
        self._acknowledged: asyncio.Future[float] | None = None

    def next_begun_after(self, moment: float) -> "asyncio.Future[float]":
        """Return a future for the time of the first success of a write begun after `moment`."""
        self._after = moment
        self._acknowledged = asyncio.get_running_loop().create_future()
        return self._acknowledged

    async def write_on(self, lane: int) -> None:
        """Write until cancelled, and continue after failed writes."""
        key = b"lane %d" % lane
        number = 0
        while True:
            number += 1
            began = time.perf_counter()
            try:
                await self._store.put(key, b"%d" % number)
            except LiferaftError:
                continue
            waiting = self._acknowledged
            if waiting is not None and not waiting.done() and began > self._after:
                waiting.set_result(time.perf_counter())
