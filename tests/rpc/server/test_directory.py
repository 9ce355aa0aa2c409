"""A client without the interface requests it from the server, over any network."""

from typing import Any, Protocol

import pytest

import liferaft
from liferaft.errors import InterfaceMismatch, NoSuchObject, ProtocolError
from liferaft.rpc.server.directory import read_description
from liferaft.rpc.transport.leaky import Leak, LeakyNetwork
from tests.rpc.objects import Counter, CounterObject
from tools.memory_network import MemoryNetwork


async def test_a_stub_made_from_a_description_works_like_one_made_from_the_class() -> None:
    network = MemoryNetwork()
    async with await liferaft.aserve(CounterObject(), Counter, "memory:host", network=network):
        description = await liferaft.adescribe("memory:host", network=network)
        interface = liferaft.interface_class(description)
        stub: Any = await liferaft.aconnect(interface, "memory:host", network=network)

        assert [1, 6] == [await stub.increment(), await stub.increment(by=5)]
        with pytest.raises(Exception, match="no milk") as caught:
            await stub.find("milk")
        assert ("NotFound", "milk", 1) == (
            type(caught.value).__name__,
            caught.value.key,  # type: ignore[attr-defined]
            caught.value.tries,  # type: ignore[attr-defined]
        )
        await liferaft.aclose(stub)


@pytest.mark.looptime
async def test_a_description_arrives_complete_despite_lost_and_duplicated_frames() -> None:
    inner = MemoryNetwork()
    leak = Leak(loss=0.3, duplicate=0.3, delay_max=0.05)
    network = LeakyNetwork(inner, outgoing=leak, incoming=leak, seed=3)
    async with await liferaft.aserve(CounterObject(), Counter, "memory:host", network=inner):
        description = await liferaft.adescribe("memory:host", network=network, timeout=60)

    assert "Counter" == description.object
    assert 6 == len(description.methods)


async def test_each_object_of_a_server_is_described_by_its_name() -> None:
    network = MemoryNetwork()
    async with await liferaft.aserve(
        CounterObject(), Counter, "memory:host", network=network
    ) as server:
        server.host(CounterObject(), Counter, name="second")

        second = await liferaft.adescribe("memory:host", name="second", network=network)
        assert "second" == second.object
        with pytest.raises(NoSuchObject, match="it has Counter, second"):
            await liferaft.adescribe("memory:host", name="third", network=network)
        with pytest.raises(NoSuchObject, match="choose one"):
            await liferaft.adescribe("memory:host", network=network)


async def test_a_stub_from_an_outdated_description_reports_the_mismatch() -> None:
    network = MemoryNetwork()
    async with await liferaft.aserve(CounterObject(), Counter, "memory:host", network=network):
        description = await liferaft.adescribe("memory:host", network=network)
    interface = liferaft.interface_class(description)

    class Newer(Protocol):
        async def increment(self, by: str) -> int: ...
        async def value(self) -> int: ...
        async def hang(self) -> None: ...
        async def find(self, key: str) -> None: ...
        async def fail(self, text: str) -> None: ...
        async def poke(self) -> None: ...

    async with await liferaft.aserve(CounterObject(), Newer, "memory:host", network=network):
        stub: Any = await liferaft.aconnect(interface, "memory:host", network=network)
        with pytest.raises(InterfaceMismatch, match=r"increment\(by\) has another type"):
            await stub.increment(1)
        await liferaft.aclose(stub)


def test_an_unreadable_description_is_reported_as_an_error_of_the_server() -> None:
    with pytest.raises(ProtocolError, match="cannot be read"):
        read_description({"object": 3})


def test_a_blocking_client_can_request_a_description() -> None:
    with liferaft.serve(CounterObject(), Counter, "127.0.0.1:0") as server:
        assert "Counter" == liferaft.describe(server.address).interface
