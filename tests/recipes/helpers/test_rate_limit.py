"""`AsyncRateLimit` in virtual time."""

import asyncio

import pytest

from liferaft.recipes import AsyncRateLimit, NotGranted
from liferaft.testing.simulated import SimulatedCluster
from tests.recipes.harness import commands, simulated

rate_limiter = simulated("RateLimiter")


@pytest.mark.slow
@rate_limiter
async def test_four_processes_share_one_limit_with_few_writes(cluster: SimulatedCluster) -> None:
    async def count_permits() -> int:
        permits, end = 0, cluster.now + 5
        async with AsyncRateLimit("api", 1000, cluster=cluster.client()) as limit:
            while cluster.now < end:
                await asyncio.sleep(0.001)
                permits += await limit.allow()
                leader.wall_error += 60
        return permits

    leader = cluster.world.machines[await cluster.wait_leader()].clock
    permits = sum(await asyncio.gather(*(count_permits() for _ in range(4))))

    assert 5500 <= permits <= 6000
    assert commands(cluster) < permits / 10


@rate_limiter
async def test_a_low_limit_is_exact_for_each_key(cluster: SimulatedCluster) -> None:
    async with AsyncRateLimit("login", 3, per=60, cluster=cluster.client()) as limit:
        assert [True] * 3 + [False] == [await limit.allow("ann") for _ in range(4)]
        assert await limit.allow("bob")
        for timeout in (0, 5):
            with pytest.raises(NotGranted):
                await limit.acquire("ann", timeout=timeout)
        began = cluster.now
        await limit.acquire("ann")

        assert 15 == round(cluster.now - began)
        assert ["ann"] == list(limit._shares)
