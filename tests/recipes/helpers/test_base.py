"""The first connection of the helpers, in virtual time."""

import asyncio
import os
from collections.abc import Awaitable, Callable
from typing import Any

import pytest
from typing_extensions import override

import liferaft
from liferaft.recipes import (
    AsyncCron,
    AsyncJobs,
    AsyncRateLimit,
    AsyncSession,
    AsyncStore,
)
from liferaft.recipes.helpers.base import AsyncHelper

pytestmark = pytest.mark.looptime


class Absent(liferaft.Client):
    """A client whose attempts to connect fail at their deadline."""

    def __init__(self, error: type[Exception] = liferaft.Unreachable) -> None:
        super().__init__("nodes.example:7000", config=os.devnull)
        self.error, self.attempts = error, 0

    @override
    async def aconnect(self, interface: Any, name: str = "") -> Any:
        self.attempts += 1
        if issubclass(self.error, liferaft.Unreachable | liferaft.NoLeader):
            await asyncio.sleep(liferaft.time_left() or 0)
        raise self.error("no answer")


async def nothing(_: object) -> None:
    pass


async def seconds_until(error: type[Exception], call: Awaitable[object]) -> int:
    clock = asyncio.get_running_loop().time
    began = clock()
    with pytest.raises(error):
        await call
    return round(clock() - began)


@pytest.mark.parametrize(
    ("make", "call"),
    [
        (AsyncSession, lambda session: session.lock("a").__aenter__()),
        (AsyncSession, lambda session: session.lead("a", nothing)),
        (AsyncSession, lambda session: session.register("a")),
        (AsyncSession, lambda session: session.barrier("a", 2)),
        (AsyncSession, lambda session: anext(session.watch("a"))),
        (AsyncStore, lambda store: anext(store.watch("a"))),
        (lambda at: AsyncJobs("a", cluster=at), lambda jobs: jobs.work(nothing, concurrency=9)),
        (lambda at: AsyncCron("a", "@daily", cluster=at), lambda cron: cron.run(nothing)),
        (lambda at: AsyncRateLimit("a", 1, cluster=at), lambda limit: limit.acquire()),
    ],
)
@pytest.mark.parametrize("error", [liferaft.Unreachable, liferaft.NoLeader])
@pytest.mark.usefixtures("wait_notices")
async def test_a_call_without_a_limit_waits_for_the_cluster_until_close(
    make: Callable[[liferaft.Client], AsyncHelper[Any]],
    call: Callable[[Any], Awaitable[object]],
    error: type[Exception],
    caplog: pytest.LogCaptureFixture,
) -> None:
    client = Absent(error)
    async with make(client) as helper:
        waiting = asyncio.ensure_future(call(helper))
        await asyncio.sleep(105)
        assert not waiting.done()

    assert 0 == await seconds_until(liferaft.StubClosed, waiting)
    assert caplog.messages[0].startswith("waiting for the cluster at nodes.example:7000")
    assert ["still waiting for the cluster at nodes.example:7000: no answer"] == caplog.messages[1:]
    assert 11 == client.attempts


async def test_concurrent_calls_each_wait_for_their_own_time() -> None:
    async def within_deadline() -> None:
        with liferaft.deadline(5):
            await session.register("a")

    async with AsyncSession(Absent()) as session, AsyncJobs("a", cluster=Absent()) as jobs:
        unlimited = asyncio.create_task(session.register("a"))
        await asyncio.sleep(12)
        calls = [
            session.register("a", timeout=2),
            within_deadline(),
            session.members("a"),
            session.register("a", timeout=0),
            session.register("a", timeout=45),
            jobs.take(timeout=25).__aenter__(),
        ]
        waits = await asyncio.gather(*(seconds_until(liferaft.Unreachable, each) for each in calls))

        assert [2, 5, 10, 10, 45, 25] == waits
        assert unlimited.cancel()


@pytest.mark.parametrize(
    ("error", "seconds"),
    [(liferaft.Unauthenticated, 0), (liferaft.NoSuchObject, 0), (liferaft.TlsFailed, 10)],
)
async def test_a_wrong_configuration_ends_the_wait(error: type[Exception], seconds: int) -> None:
    async with AsyncSession(Absent(error)) as session:
        assert seconds == await seconds_until(error, session.register("a"))
