"""The errors of a client whose object is not served."""

from typing import Protocol
from unittest.mock import AsyncMock, Mock

import pytest

import liferaft
from liferaft.recipes.counter import Counter
from liferaft.recipes.kv import KeyValue
from tools.memory_network import MemoryNetwork


class Cart:
    def add(self, item: str) -> None: ...


class Declared(Protocol):
    def add(self, item: str) -> None: ...


@pytest.mark.parametrize(
    ("interface", "advice"),
    [
        (Cart, f"`liferaft serve {__name__}:Cart` or `liferaft up {__name__}:Cart`"),
        (Declared, "`liferaft serve module:Class` or `liferaft up module:Class`"),
        (KeyValue, "Start a cluster with `liferaft up`"),
    ],
)
async def test_the_advice_fits_the_class(interface: type[object], advice: str) -> None:
    with pytest.raises(liferaft.Unreachable, match=advice):
        liferaft.connect(interface, "memory:a", network=MemoryNetwork(), timeout=0.01)
    with pytest.raises(liferaft.Unreachable, match=advice):
        await liferaft.aconnect(interface, "memory:a", network=MemoryNetwork(), timeout=0.01)


async def test_a_recipe_with_a_method_of_the_same_name_is_not_taken_for_the_class() -> None:
    class Other:
        def nothing(self) -> None: ...

    network = MemoryNetwork()
    async with liferaft.CalleeStub(Counter(), "memory:a", network=network) as server:
        server.host(Other())
        with pytest.raises(liferaft.NoSuchObject, match="there is no object 'Cart'"):
            await liferaft.aconnect(Cart, "memory:a", network=network)


@pytest.mark.looptime
async def test_a_stub_that_stops_connecting_says_why(caplog: pytest.LogCaptureFixture) -> None:
    network = Mock(MemoryNetwork, connect=AsyncMock(side_effect=RuntimeError("a bug")))
    with pytest.raises(liferaft.Unreachable):
        await liferaft.aconnect(Cart, "memory:a", network=network)

    assert "the Cart stub stops connecting: RuntimeError('a bug')" in caplog.text
