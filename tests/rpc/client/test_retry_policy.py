"""`RetryPolicy`, and that each of its users waits for as long as an overloaded server asks."""

import asyncio
from collections.abc import Awaitable, Callable
from random import Random
from typing import Any
from unittest.mock import AsyncMock

import pytest

import liferaft
from liferaft import RECIPES, NoLeader, Overloaded, PermissionDenied
from liferaft.recipes import AsyncRateLimit, AsyncSession, KeyValue
from liferaft.rpc.client.connection import ClientConnection
from liferaft.rpc.client.retry_policy import RetryPolicy
from liferaft.rpc.runtime.connection import CallRequest
from liferaft.testing.simulated import SimulatedCluster

virtual_time = pytest.mark.looptime(noop_cycles=0)


def test_the_pause_doubles_only_up_to_a_given_limit() -> None:
    growing, constant = RetryPolicy(backoff=1, backoff_max=5), RetryPolicy(backoff=1)

    assert [1, 2, 4, 5, 5] == [growing.pause(NoLeader(), n) for n in (1, 2, 3, 4, 5000)]
    assert 1 == constant.pause(NoLeader(), 3)


def test_jitter_shortens_the_backoff_but_never_the_pause_that_the_server_asks_for() -> None:
    policy = RetryPolicy(backoff=1, random=Random(1))
    own = {policy.pause(Overloaded()) for _ in range(100)}
    asked = {policy.pause(Overloaded("", 4)) for _ in range(100)}

    assert 0.5 <= min(own) < max(own) <= 1
    assert 4 <= min(asked) < max(asked) <= 6


@virtual_time
async def test_repeat_continues_through_an_outage_and_ends_at_a_permanent_error() -> None:
    clock = asyncio.get_running_loop().time
    began, call = clock(), AsyncMock(side_effect=[NoLeader, NoLeader, PermissionDenied])
    with pytest.raises(PermissionDenied):
        await RetryPolicy(backoff=1, backoff_max=10).arepeat(call)

    assert pytest.approx(3) == clock() - began


@virtual_time
async def test_a_pause_beyond_the_deadline_raises_the_error_at_once() -> None:
    clock = asyncio.get_running_loop().time
    began, call = clock(), AsyncMock(side_effect=[Overloaded("", 7), "too late"])
    with pytest.raises(Overloaded), liferaft.deadline(5):
        await RetryPolicy().arepeat(call)

    assert began == clock()


async def lock(cluster: SimulatedCluster) -> None:
    async with AsyncSession(cluster=cluster.client()) as session, session.lock("a"):
        pass


async def rate_limit(cluster: SimulatedCluster) -> None:
    async with AsyncRateLimit("a", 1, cluster=cluster.client()) as limit:
        await limit.acquire()


async def watch(cluster: SimulatedCluster) -> None:
    await anext(liferaft.watch(cluster.stub(KeyValue).status))


@pytest.mark.slow
@pytest.mark.parametrize("use", [lock, rate_limit, watch])
def test_helpers_and_watches_wait_for_retry_after(
    use: Callable[[SimulatedCluster], Awaitable[None]], monkeypatch: pytest.MonkeyPatch
) -> None:
    times: list[float] = []
    call = ClientConnection.call

    def refuse_first(connection: ClientConnection, request: CallRequest) -> Any:
        times.append(cluster.now)
        if len(times) == 1:
            raise Overloaded("busy", retry_after=7)
        return call(connection, request)

    with SimulatedCluster(RECIPES, size=1, checks_class=False) as cluster:
        cluster.run(cluster.wait_leader)
        monkeypatch.setattr(ClientConnection, "call", refuse_first)
        cluster.run(use(cluster))

    assert pytest.approx(7) == times[1] - times[0]
