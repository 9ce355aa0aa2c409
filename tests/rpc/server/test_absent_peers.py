"""A client that has left is forgotten soon, and a server that is only busy is not left."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest

import liferaft
from liferaft.errors import ConfigurationError, NoSuchObject
from liferaft.rpc.transport.address import parse_address
from liferaft.rpc.transport.leaky import Leak, LeakyNetwork
from tests.rpc.objects import connection_of
from tests.support.outcomes import raises_lost_result
from tools.memory_network import MemoryNetwork

pytestmark = pytest.mark.looptime(noop_cycles=0)

SILENT = Leak(loss=1.0)


class Handle:
    async def touch(self) -> None: ...


class Archive:
    def __init__(self) -> None:
        self.started = 0
        self.closed_at: float | None = None

    async def open(self, seconds: float = 0.0) -> Handle:
        await asyncio.sleep(seconds)
        return Handle()

    async def pages(self) -> AsyncIterator[bytes]:
        try:
            while True:
                yield bytes(10_000)
        finally:
            self.closed_at = asyncio.get_running_loop().time()

    async def work(self, seconds: float) -> int:
        self.started += 1
        await asyncio.sleep(seconds)
        return self.started

    @liferaft.idempotent
    async def pure(self, seconds: float) -> int:
        return await self.work(seconds)


def disconnect(network: LeakyNetwork) -> None:
    """Close the socket without a goodbye, and keep the client from connecting again."""
    network.cut_all()
    network.transports[-1]._transport.abort()


@pytest.mark.parametrize(("has_goodbye", "within"), [(True, 0.1), (False, 4.5)])
async def test_the_stream_of_a_client_that_has_left_is_closed_and_blocks_no_other(
    *, has_goodbye: bool, within: float
) -> None:
    inside, archive, loop = MemoryNetwork(), Archive(), asyncio.get_running_loop()
    outside = LeakyNetwork(inside, seed=1)
    async with await liferaft.aserve(archive, "memory:a", network=inside):
        stub = await liferaft.aconnect(Archive, "memory:a", network=outside)
        pages = stub.pages()
        await anext(pages)
        left_at = loop.time()
        if has_goodbye:
            await liferaft.aclose(stub)
        else:
            disconnect(outside)
        other = await liferaft.aconnect(Archive, "memory:a", network=inside)

        assert 1 == await other.work(0)
        await asyncio.sleep(within)
        assert archive.closed_at is not None
        assert archive.closed_at - left_at <= within
        await asyncio.gather(liferaft.aclose(other), liferaft.aclose(stub))


@pytest.mark.parametrize("away", [2.0, 20.0])
async def test_a_client_that_returns_gets_its_reply_but_loses_old_references(away: float) -> None:
    inside, archive = MemoryNetwork(), Archive()
    outside = LeakyNetwork(inside, seed=1)
    async with await liferaft.aserve(archive, "memory:a", network=inside):
        stub = await liferaft.aconnect(Archive, "memory:a", network=outside, timeout=60)
        handle, call = await stub.open(), asyncio.ensure_future(stub.work(1.0))
        await asyncio.sleep(0.5)
        disconnect(outside)
        await asyncio.sleep(away)
        outside.heal_all()

        assert (1, 1) == (await call, archive.started)
        (outcome,) = await asyncio.gather(handle.touch(), return_exceptions=True)
        assert isinstance(outcome, NoSuchObject) == (away > 5)
        await liferaft.aclose(stub)


async def test_an_executed_call_whose_reference_was_released_is_not_reported_as_refused() -> None:
    inside = MemoryNetwork()
    outside = LeakyNetwork(inside, seed=1)
    async with await liferaft.aserve(Archive(), "memory:a", network=inside):
        stub = await liferaft.aconnect(Archive, "memory:a", network=outside, timeout=60)
        call = asyncio.ensure_future(stub.open(6.0))
        await asyncio.sleep(0.5)
        disconnect(outside)
        await asyncio.sleep(8)
        outside.heal_all()

        with raises_lost_result(match="was executed"):
            await call
        await liferaft.aclose(stub)


@pytest.mark.parametrize("balance", ["failover", "round-robin"])
@pytest.mark.parametrize("method", ["work", "pure"])
async def test_a_call_stays_with_a_silent_server_that_accepts_connections(
    balance: Any, method: str
) -> None:
    inside, archives = MemoryNetwork(), [Archive(), Archive()]
    frozen = [LeakyNetwork(inside, seed=1) for _ in archives]
    async with (
        await liferaft.aserve(archives[0], "memory:a", network=frozen[0]),
        await liferaft.aserve(archives[1], "memory:b", network=frozen[1]),
    ):
        stub = await liferaft.aconnect(
            Archive, "memory:a,memory:b", network=inside, timeout=30, balance=balance
        )
        call = asyncio.ensure_future(getattr(stub, method)(1.0))
        await asyncio.sleep(0.1)
        (busy,) = (net for net, each in zip(frozen, archives, strict=True) if each.started)
        busy.set(outgoing=SILENT, incoming=SILENT)
        await asyncio.sleep(12)
        busy.set(outgoing=Leak(), incoming=Leak())

        assert (1, 1) == (await call, sum(each.started for each in archives))
        await liferaft.aclose(stub)


async def test_a_machine_that_accepts_no_connection_any_more_is_left() -> None:
    inside, loop = MemoryNetwork(), asyncio.get_running_loop()
    outside = LeakyNetwork(inside, seed=1)
    async with (
        await liferaft.aserve(Archive(), "memory:a", network=inside),
        await liferaft.aserve(Archive(), "memory:b", network=inside),
    ):
        stub = await liferaft.aconnect(Archive, "memory:a,memory:b", network=outside, timeout=None)
        call = asyncio.ensure_future(stub.work(1.0))
        await asyncio.sleep(0.1)
        outside.cut(parse_address("memory:a"))

        with raises_lost_result(match="another one answers"):
            await call
        assert loop.time() < 10
        assert "memory:b" == str(connection_of(stub)._book.current)
        await liferaft.aclose(stub)


@pytest.mark.parametrize("size_bytes", [0, 2**32])
def test_the_size_limit_must_fit_into_the_header_of_a_frame(size_bytes: int) -> None:
    with pytest.raises(ConfigurationError, match=f"frame_bytes_max is {size_bytes}"):
        liferaft.Limits(frame_bytes_max=size_bytes)
