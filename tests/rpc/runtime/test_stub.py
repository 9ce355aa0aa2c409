"""Stubs: their event loop, their lifetime, copies, and how frameworks see them."""

import asyncio
import copy
import inspect
import pickle
import threading
from collections.abc import AsyncIterator, Iterator
from typing import Any, Protocol

import fastapi
import httpx
import pytest

import liferaft
from liferaft.rpc.runtime.stub import is_stub
from tests.rpc.objects import Item, connection_of
from tools.memory_network import MemoryNetwork


class Cell(Protocol):
    async def ping(self) -> int: ...


class Shop:
    async def ping(self) -> int:
        return 1

    async def rename(self, item: "Item", text: str = "") -> "Item":
        return Item(item.id, text)

    async def cell(self) -> Cell:
        return self

    async def count(self, pause: float) -> AsyncIterator[int]:
        for number in range(3):
            await asyncio.sleep(pause)
            yield number


class BlockingShop(Protocol):
    def ping(self) -> int: ...
    def count(self, pause: float) -> Iterator[int]: ...


def run(work: Any) -> Any:
    with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
        return runner.run(work)


@pytest.mark.slow
async def test_an_async_method_is_an_endpoint_for_fastapi() -> None:
    async with await liferaft.aserve(Shop(), Shop, "127.0.0.1:0") as server:
        shop = await liferaft.aconnect(Shop, server.address)
        app = fastapi.FastAPI()
        app.post("/")(shop.rename)
        async with httpx.AsyncClient(transport=httpx.ASGITransport(app)) as client:
            response = await client.post("http://shop/?text=tea", json={"id": 1, "text": ""})
        await liferaft.aclose(shop)

    assert inspect.iscoroutinefunction(shop.rename)
    assert {"id": 1, "text": "tea"} == response.json()


def test_a_stub_that_outlives_its_loop_says_so_and_can_be_closed() -> None:
    with liferaft.serve(Shop(), Shop, "127.0.0.1:0") as server:
        shop = run(liferaft.aconnect(Shop, server.address))
        with pytest.raises(liferaft.ConfigurationError, match=r"Shop\.ping.*which is closed"):
            run(shop.ping())
        run(liferaft.aclose(shop))


async def test_another_running_loop_is_refused() -> None:
    async with await liferaft.aserve(Shop(), Shop, "127.0.0.1:0") as server:
        shop = await liferaft.aconnect(Shop, server.address)
        cell, numbers = await shop.cell(), shop.count(60)
        for work in (shop.ping(), cell.ping(), anext(numbers)):
            with pytest.raises(liferaft.ConfigurationError, match="event loop"):
                await asyncio.to_thread(run, work)
        await numbers.aclose()
        with pytest.raises(liferaft.UsageError, match="event loop"):
            await asyncio.to_thread(run, server.astop())
        assert 1 == await shop.ping()
        await liferaft.aclose(shop)


@pytest.mark.looptime(noop_cycles=0)
async def test_a_deleted_stub_is_closed_after_its_streams_and_references() -> None:
    network = MemoryNetwork()
    async with await liferaft.aserve(Shop(), Shop, "memory:shop", network=network):
        tasks = asyncio.all_tasks()
        one, other = [await liferaft.aconnect(Shop, "memory:shop", network=network) for _ in "ab"]
        connections = [connection_of(one), connection_of(other)]
        cell, numbers = await one.cell(), other.count(5)
        del one, other

        assert [0, 1, 2] == [number async for number in numbers]
        assert 1 == await cell.ping()
        del cell
        await asyncio.sleep(5)

        assert [True, True] == [each.is_closed for each in connections]
        assert tasks == asyncio.all_tasks()


async def test_the_background_thread_ends_with_the_last_deleted_stub() -> None:
    def use(address: str) -> tuple[list[int], bool]:
        numbers = liferaft.connect(BlockingShop, address).count(0)
        (thread,) = [each for each in threading.enumerate() if each.name == "liferaft-loop"]
        found = list(numbers)
        del numbers
        thread.join(30)
        return found, thread.is_alive()

    async with await liferaft.aserve(Shop(), Shop, "127.0.0.1:0") as server:
        assert ([0, 1, 2], False) == await asyncio.to_thread(use, server.address)


def test_a_stub_can_be_copied_but_not_pickled() -> None:
    with liferaft.serve(Shop(), Shop, "127.0.0.1:0") as server:
        shop = liferaft.connect(BlockingShop, server.address)
        assert shop is copy.copy(shop) is copy.deepcopy(shop)
        for value in (shop, shop.ping):
            with pytest.raises(
                liferaft.InvalidArgument, match=r"cannot pickle .* pass the address"
            ):
                pickle.dumps(value)
        liferaft.close(shop)


class LoggedShop(Shop):
    async def ping(self) -> int:
        return 2

    async def log(self) -> str:
        return "log"


class Log(Protocol):
    async def log(self) -> str: ...


async def test_the_interface_selects_one_of_several_objects() -> None:
    async with await liferaft.aserve(LoggedShop(), LoggedShop, "127.0.0.1:0") as server:
        server.host(Shop(), Shop)
        by_name = await liferaft.aconnect(Shop, server.address)
        by_methods = await liferaft.aconnect(Log, server.address)
        assert (1, "log") == (await by_name.ping(), await by_methods.log())
        await liferaft.aclose(by_name)
        await liferaft.aclose(by_methods)


async def test_an_instance_of_a_stubs_class_without_a_connection_is_no_stub() -> None:
    async with await liferaft.aserve(Shop(), "127.0.0.1:0") as server:
        shop = await liferaft.aconnect(Shop, server.address)
        await liferaft.aclose(shop)

    empty = type(shop)()

    assert not is_stub(empty)
    assert not hasattr(empty, "missing")
