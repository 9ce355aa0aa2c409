"""Large calls and results over slow connections, in virtual time."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import Protocol

import pytest

import liferaft
from liferaft.errors import DeadlineExceeded
from liferaft.rpc.server.server import Limits
from liferaft.transport.base import BYTES_PER_SECOND_MIN, Network
from liferaft.transport.leaky import Leak, LeakyNetwork
from tools.memory_network import MemoryNetwork

pytestmark = pytest.mark.looptime(noop_cycles=0)

SIZE = 8_000_000


ITEMS = 3
ITEM_SIZE = 4_000_000


class Store(Protocol):
    async def put(self, data: bytes) -> int: ...
    async def get(self, size: int) -> bytes: ...
    async def put_all(self, items: AsyncIterator[bytes]) -> int: ...
    def get_all(self, count: int, size: int) -> AsyncIterator[bytes]: ...


class StoreObject:
    def __init__(self) -> None:
        self.count_of_calls = 0

    async def put(self, data: bytes) -> int:
        self.count_of_calls += 1
        return len(data)

    async def get(self, size: int) -> bytes:
        self.count_of_calls += 1
        return bytes(size)

    async def put_all(self, items: AsyncIterator[bytes]) -> int:
        return sum([len(item) async for item in items])

    async def get_all(self, count: int, size: int) -> AsyncIterator[bytes]:
        for _ in range(count):
            yield bytes(size)


@contextlib.asynccontextmanager
async def store_at(
    inside: Network, network: Network, limits: Limits | None = None
) -> AsyncIterator[tuple[Store, StoreObject]]:
    store = StoreObject()
    async with await liferaft.aserve(store, Store, "memory:a", network=inside, limits=limits):
        stub = await liferaft.aconnect(Store, "memory:a", network=network, timeout=600)
        try:
            yield stub, store
        finally:
            await liferaft.aclose(stub)


@pytest.mark.parametrize("rate", [4_000_000, 500_000, 140_000])
async def test_a_large_value_is_sent_once_and_at_the_full_speed_of_a_slow_connection(
    rate: int,
) -> None:
    leak = Leak(bytes_per_second=rate)
    inside = MemoryNetwork()
    network = LeakyNetwork(inside, seed=1, outgoing=leak, incoming=leak)
    loop = asyncio.get_running_loop()
    async with store_at(inside, network) as (stub, store):
        (transport,) = network.transports
        began_at = loop.time()
        assert SIZE == await stub.put(bytes(SIZE))
        put_at = loop.time()
        assert SIZE == len(await stub.get(SIZE))

        assert SIZE / rate <= put_at - began_at < SIZE / rate + 1
        assert SIZE / rate <= loop.time() - put_at < SIZE / rate + 1
        assert (transport,) == network.transports, "the connection must stay open"
        assert 2 == store.count_of_calls


async def large_items() -> AsyncIterator[bytes]:
    for _ in range(ITEMS):
        yield bytes(ITEM_SIZE)


@pytest.mark.parametrize("rate", [4_000_000, 1_000_000, 300_000])
async def test_large_items_of_streams_cross_a_slow_connection(rate: int) -> None:
    leak = Leak(bytes_per_second=rate)
    inside = MemoryNetwork()
    network = LeakyNetwork(inside, seed=1, outgoing=leak, incoming=leak)
    loop = asyncio.get_running_loop()
    least = ITEMS * ITEM_SIZE / rate
    async with store_at(inside, network) as (stub, _):
        (transport,) = network.transports
        began_at = loop.time()
        assert ITEMS * ITEM_SIZE == await stub.put_all(large_items())
        put_at = loop.time()
        got = [len(item) async for item in stub.get_all(ITEMS, ITEM_SIZE)]

        assert [ITEM_SIZE] * ITEMS == got
        assert least <= put_at - began_at < 4 * least
        assert least <= loop.time() - put_at < 4 * least
        assert (transport,) == network.transports, "the connection must stay open"


async def test_a_server_keeps_a_connection_while_a_large_call_is_arriving() -> None:
    leak = Leak(bytes_per_second=SIZE / 20)
    inside = MemoryNetwork()
    slow = LeakyNetwork(inside, seed=1, incoming=leak)
    async with store_at(slow, inside, Limits(silence_max=6.0)) as (stub, _):
        (transport,) = slow.transports
        assert SIZE == await stub.put(bytes(SIZE))
        assert (transport,) == slow.transports


async def test_a_dead_server_is_detected_after_a_large_call_was_sent() -> None:
    inside = MemoryNetwork()
    network = LeakyNetwork(inside, seed=1, outgoing=Leak(bytes_per_second=1_000_000))
    async with store_at(inside, network) as (stub, _):
        (transport,) = network.transports
        assert SIZE == await stub.put(bytes(SIZE))
        network.cut_all()
        with pytest.raises(DeadlineExceeded), liferaft.deadline(5):
            await stub.get(1)

        assert transport.is_closed


async def test_a_dead_server_is_detected_while_a_large_call_is_being_sent() -> None:
    inside = MemoryNetwork()
    network = LeakyNetwork(inside, seed=1)
    async with store_at(inside, network) as (stub, _):
        (transport,) = network.transports
        network.cut_all()
        with pytest.raises(DeadlineExceeded), liferaft.deadline(SIZE / BYTES_PER_SECOND_MIN + 10):
            await stub.put(bytes(SIZE))

        assert transport.is_closed
