"""Large calls and results over slow connections, in virtual time."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import Protocol

import pytest

import liferaft
from liferaft.errors import DeadlineExceeded
from liferaft.rpc.protocol.retransmission import BYTES_PER_SECOND_MIN
from liferaft.rpc.server.limits import Limits
from liferaft.rpc.transport.base import Network
from liferaft.rpc.transport.leaky import Leak, LeakyNetwork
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


@pytest.mark.parametrize("rate", [30_000, 1_024])
async def test_a_value_that_fits_into_the_buffers_crosses_a_very_slow_connection(rate: int) -> None:
    """The client's sending never pauses, so only the server can tell that the call arrives."""
    inside = MemoryNetwork()
    slow = LeakyNetwork(inside, seed=1, incoming=Leak(bytes_per_second=rate))
    loop = asyncio.get_running_loop()
    async with store_at(slow, inside) as (stub, _):
        began_at = loop.time()
        assert 200_000 == await stub.put(bytes(200_000))
        assert 1 == await stub.put(b"x")

        assert loop.time() - began_at < 1.1 * 200_000 / rate + 1, "no copy was sent"


async def test_a_client_keeps_its_connection_while_its_own_leak_delays_a_call() -> None:
    inside = MemoryNetwork()
    network = LeakyNetwork(inside, seed=1, outgoing=Leak(bytes_per_second=10_000))
    async with store_at(inside, network) as (stub, _):
        assert 200_000 == await stub.put(bytes(200_000))


@pytest.mark.parametrize("is_upload", [True, False])
async def test_the_chunks_of_a_stream_are_not_repeated_while_they_are_on_their_way(
    is_upload: bool,
) -> None:
    leak = Leak(bytes_per_second=20_000)
    inside = MemoryNetwork()
    slow = LeakyNetwork(inside, seed=1, incoming=leak)
    loop = asyncio.get_running_loop()

    async def items() -> AsyncIterator[bytes]:
        for _ in range(30):
            yield bytes(50_000)

    async with store_at(*((slow, inside) if is_upload else (inside, slow))) as (stub, _):
        began_at = loop.time()
        if is_upload:
            size = await stub.put_all(items())
        else:
            size = sum([len(item) async for item in stub.get_all(30, 50_000)])

        assert 1_500_000 == size
        assert loop.time() - began_at < 85, "the items alone need 75 s"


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
