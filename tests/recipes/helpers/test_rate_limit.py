"""`AsyncRateLimit` in virtual time."""

import asyncio
from typing import Any

import pytest

import liferaft
from liferaft.recipes import AsyncRateLimit, NotGranted
from liferaft.testing.simulated import SimulatedCluster
from tests.recipes.harness import commands, simulated

rate_limiter = simulated("RateLimiter")


def shortest_span(times: list[float], count: int) -> float:
    return min(last - first for first, last in zip(times, times[count - 1 :], strict=False))


@pytest.mark.slow
@pytest.mark.parametrize(("permits", "per"), [(1000, 1), (10, 0.5)])
@rate_limiter
async def test_four_processes_use_the_limit_and_no_period_has_more(
    cluster: SimulatedCluster, permits: int, per: float
) -> None:
    async def use() -> None:
        async with AsyncRateLimit("api", permits, per=per, cluster=cluster.client()) as limit:
            while cluster.now < end:
                await asyncio.sleep(per / permits)
                if await limit.allow():
                    times.append(cluster.now)
                leader.wall_error += 60

    times: list[float] = []
    leader, end = cluster.world.machines[await cluster.wait_leader()].clock, cluster.now + 5
    await asyncio.gather(*(use() for _ in range(4)))

    assert shortest_span(times, permits + 1) >= per
    assert len(times) >= 0.9 * 5 * permits / per
    assert commands(cluster) < 700


@pytest.mark.slow
@rate_limiter
async def test_a_late_reply_neither_exceeds_the_limit_nor_loses_a_permit(
    cluster: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def delayed(*arguments: Any) -> Any:
        monkeypatch.undo()
        result = await liferaft.acall(*arguments)
        await asyncio.sleep(3)
        return result

    async with AsyncRateLimit("api", 1, per=5, cluster=cluster.client()) as limit:
        monkeypatch.setattr("liferaft.recipes.helpers.rate_limit.acall", delayed)
        assert await limit.allow()
        began = cluster.now
        await limit.acquire()

        assert 5 <= cluster.now - began < 5.5


@pytest.mark.slow
@rate_limiter
async def test_one_process_gets_the_whole_limit_although_its_shares_lapse(
    cluster: SimulatedCluster,
) -> None:
    async with AsyncRateLimit("api", 400, per=10, cluster=cluster.client()) as limit:
        for _ in range(10):
            assert all([await limit.allow() for _ in range(40)])
            await asyncio.sleep(0.6)

        assert not await limit.allow()


@pytest.mark.slow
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

        assert 55 == round(cluster.now - began)
        assert ["ann"] == list(limit._shares)


@rate_limiter
async def test_unused_permits_are_given_back_once_although_the_reply_is_lost(
    cluster: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def lose_reply(*arguments: Any) -> None:
        given_back.append(arguments[-1])
        raise liferaft.OutcomeUnknown("the reply was lost")

    given_back: list[object] = []
    async with AsyncRateLimit("api", 1000, cluster=cluster.client()) as limit:
        for _ in range(4):
            assert await limit.allow()
        await asyncio.sleep(0.2)
        monkeypatch.setattr("liferaft.recipes.helpers.rate_limit.acall", lose_reply)
        for _ in range(2):
            with pytest.raises(liferaft.OutcomeUnknown):
                await limit.allow()

    assert [True, False] == [each is not None for each in given_back]
