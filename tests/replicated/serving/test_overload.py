"""Overload of a whole cluster: commands wait in their stubs, and no client is blocked.

The settings make the cluster slow: one small message at a time to each follower, and slow disks. So
it can apply a few hundred commands per second.
"""

import asyncio
from typing import Any

import pytest

from liferaft.errors import LiferaftError, Overloaded
from liferaft.raft.config import RaftConfig
from liferaft.testing.sim.settings import Settings
from liferaft.testing.simulated import SimulatedCluster
from tools.sim.dictionary import Dictionary

SLOW = Settings(
    raft=RaftConfig(append_bytes_max=512, inflight_messages_max=1), segment_bytes=1024 * 1024
)
GREEDY_CALLS = 1_500
"""Open calls, for which the cluster needs several seconds."""

SETTLED = 4.0
"""Seconds until the first burst is applied; the speed is unknown before."""

WAIT_MAX = 0.3
"""The default of a node."""


class Greedy:
    """Keeps thousands of calls open, regardless of their results."""

    def __init__(self, store: Any) -> None:
        self._store = store
        self.done = 0
        self.refused_after: list[float] = []
        self.hints: list[float | None] = []
        self._lanes = [asyncio.create_task(self._call_on()) for _ in range(GREEDY_CALLS)]

    async def _call_on(self) -> None:
        loop = asyncio.get_running_loop()
        while True:
            began = loop.time()
            try:
                await self._store.put(b"greedy", b"v" * 64)
                self.done += 1
            except Overloaded as error:
                self.refused_after.append(loop.time() - began)
                self.hints.append(error.retry_after)
                await asyncio.sleep(error.retry_after or 0.0)
            except LiferaftError:
                await asyncio.sleep(0.1)

    async def stop(self) -> None:
        for lane in self._lanes:
            lane.cancel()
        await asyncio.gather(*self._lanes, return_exceptions=True)


async def latencies_beside(cluster: SimulatedCluster, greedy: Greedy) -> list[float]:
    """Return the response times of a client that makes one call at a time."""
    del greedy  # it keeps running in the background
    loop = asyncio.get_running_loop()
    modest: Any = cluster.stub(Dictionary)
    await asyncio.sleep(SETTLED)
    latencies = []
    for number in range(10):
        began = loop.time()
        await modest.put(b"modest", b"%d" % number)
        latencies.append(loop.time() - began)
    return latencies


@pytest.mark.slow
def test_a_client_with_one_call_is_served_despite_thousands_of_others() -> None:
    """None of its calls is refused, and each takes at most twice the permitted waiting time."""
    with SimulatedCluster(Dictionary, settings=SLOW) as cluster:

        async def story() -> tuple[list[float], int]:
            greedy = Greedy(cluster.stub(Dictionary))
            latencies = await latencies_beside(cluster, greedy)
            await greedy.stop()
            return latencies, greedy.done

        latencies, done = cluster.run(story)

    assert max(latencies) < 2 * WAIT_MAX
    assert done > GREEDY_CALLS  # the cluster still makes progress


@pytest.mark.slow
def test_commands_fail_only_near_their_deadline() -> None:
    with SimulatedCluster(Dictionary, settings=SLOW) as cluster:

        async def story() -> tuple[list[float], list[float | None]]:
            greedy = Greedy(cluster.stub(Dictionary, timeout=1.2))
            await asyncio.sleep(SETTLED)
            await greedy.stop()
            return greedy.refused_after, greedy.hints

        refused_after, hints = cluster.run(story)

    assert 0.4 <= min(refused_after) <= max(refused_after) < 1.21
    assert all(hint is not None and hint > 0 for hint in hints)


@pytest.mark.slow
def test_a_call_that_would_miss_its_deadline_is_refused() -> None:
    """The client would give up before, and the command would delay others."""
    with SimulatedCluster(Dictionary, settings=SLOW) as cluster:

        async def story() -> None:
            greedy = Greedy(cluster.stub(Dictionary))
            hasty: Any = cluster.stub(Dictionary, timeout=WAIT_MAX / 4)
            await asyncio.sleep(SETTLED)
            with pytest.raises(Overloaded):
                await hasty.put(b"hasty", b"")
            await greedy.stop()

        cluster.run(story)
