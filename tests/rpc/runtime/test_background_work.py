"""Work that a method has started loses the method's deadline when the method ends in time."""

import asyncio
import contextlib
import contextvars
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

import httpx
import pytest

import liferaft
from liferaft.http.gateway import Gateway
from liferaft.rpc.context import cancellation
from liferaft.rpc.context.deadline import time_left
from liferaft.rpc.runtime.workers import Job
from liferaft.testing import SimulatedCluster
from tests.actors.harness import simulated

contexts: list[contextvars.Context] = []
"""A task, a timer and `asyncio.to_thread` each get such a copy."""


@pytest.fixture(autouse=True)
def no_contexts() -> None:
    contexts.clear()


def start_work() -> None:
    assert time_left() is not None
    contexts.append(contextvars.copy_context())


def times_left() -> list[float | None]:
    return [each.run(time_left) for each in contexts]


class Starter:
    def blocking(self) -> None:
        start_work()

    async def awaited(self) -> None:
        start_work()

    def deferred(self) -> Awaitable[None]:
        start_work()
        return self.awaited()

    async def failing(self) -> None:
        start_work()
        raise KeyError

    async def cancelling(self) -> None:
        start_work()
        raise asyncio.CancelledError

    async def limited(self) -> None:
        with liferaft.deadline(1000):
            start_work()

    async def items(self) -> AsyncIterator[int]:
        start_work()
        yield 1

    async def call_back(self, function: Callable[[], Awaitable[None]]) -> None:
        await function()

    async def endless(self) -> None:
        start_work()
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.Event().wait()


@pytest.fixture
async def starter() -> AsyncIterator[Any]:
    async with (
        await liferaft.aserve(Starter(), "127.0.0.1:0") as server,
        await liferaft.aconnect(Starter, server.address) as stub,  # type: ignore[attr-defined]
    ):
        yield stub


@pytest.mark.parametrize("method", ["blocking", "awaited", "deferred", "failing", "cancelling"])
async def test_a_method_that_ends_in_time_lifts_its_deadline(starter: Any, method: str) -> None:
    with contextlib.suppress(KeyError, liferaft.LiferaftError):
        await getattr(starter, method)()

    assert {None} == set(times_left())


async def test_a_stream_lifts_its_deadline(starter: Any) -> None:
    with liferaft.deadline(60):
        assert [1] == [each async for each in starter.items()]

    assert [None] == times_left()


async def test_a_callback_lifts_its_deadline(starter: Any) -> None:
    await starter.call_back(Starter().awaited)

    assert [None] == times_left()


async def test_the_deadline_of_a_block_in_the_method_stays(starter: Any) -> None:
    await starter.limited()

    assert [pytest.approx(1000, abs=100)] == times_left()


async def test_the_deadline_of_a_cancelled_method_stays(starter: Any) -> None:
    call = asyncio.create_task(starter.endless())
    while not contexts:  # noqa: ASYNC110 - the test's timeout ends this
        await asyncio.sleep(0.01)
    call.cancel()
    await starter.awaited()  # The object is serial, so the first method has ended.

    assert times_left()[0] is not None


@pytest.mark.parametrize("method", ["blocking", "awaited", "failing"])
async def test_the_gateway_lifts_the_deadline_of_a_local_method(method: str) -> None:
    class Plain:
        blocking, awaited, failing = Starter.blocking, Starter.awaited, Starter.failing

    gateway = Gateway()
    gateway.host(Plain(), Plain, name="Starter")
    transport = httpx.ASGITransport(gateway)
    async with httpx.AsyncClient(transport=transport, base_url="http://127.0.0.1") as client:
        await client.post(f"/Starter/{method}")
    gateway.close()

    assert [None] == times_left()


async def test_the_gateway_keeps_the_deadline_of_a_cancelled_method() -> None:
    class Plain:
        async def endless(self) -> None:
            start_work()
            await asyncio.Event().wait()

    gateway = Gateway()
    gateway.host(Plain(), Plain, name="Starter")
    transport = httpx.ASGITransport(gateway)
    async with httpx.AsyncClient(transport=transport, base_url="http://127.0.0.1") as client:
        request = asyncio.create_task(client.post("/Starter/endless"))
        while not contexts:  # noqa: ASYNC110 - the test's timeout ends this
            await asyncio.sleep(0.01)
        request.cancel()
        await asyncio.wait([request])
    gateway.close()

    assert [None] != times_left()


@pytest.mark.slow
@simulated
async def test_the_query_of_an_actor_lifts_its_deadline(cluster: SimulatedCluster) -> None:
    class Reader:
        @liferaft.query
        def blocking(self) -> None:
            start_work()

        @liferaft.query
        async def awaited(self) -> None:
            start_work()

    cluster.worker([Reader])
    reader = liferaft.Actors(Reader)["a"]
    await liferaft.acall(reader.blocking)
    await reader.awaited()

    assert [None, None] == times_left()


def test_work_does_not_see_the_cancellation_of_a_later_call_in_the_same_job() -> None:
    job, context = Job(print, None), contextvars.Context()
    context.run(cancellation.executing, job)
    work = context.copy()
    context.run(cancellation.end, job)
    job.interruption = asyncio.CancelledError()

    assert not work.run(liferaft.cancelled)
