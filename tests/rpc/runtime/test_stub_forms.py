"""One class gives blocking and async stubs, with methods, properties, streams and references."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from typing import Any, Protocol
from unittest import mock

import pytest

import liferaft
from liferaft import acall
from liferaft.errors import UsageError
from liferaft.rpc.schema.interface import Interface, describe
from liferaft.testing.simulated import SimulatedCluster
from tests.rpc.modules import module_of
from tests.support.stubs import stub_of


class Valve:
    async def flow(self) -> int:
        return 3

    def name(self) -> str:
        return "valve"


class Heating(Protocol):
    @liferaft.raises(ValueError)
    def check(self, degrees: float) -> None: ...


class Heater(Heating):
    def __init__(self) -> None:
        self._target = 20.0

    @property
    def target(self) -> float:
        """The wanted temperature."""
        return self._target

    @target.setter
    def target(self, degrees: float) -> None:
        self._target = degrees

    @property
    def is_on(self) -> bool:
        return self._target > 0

    def check(self, degrees: float) -> None:
        raise ValueError(degrees)


class Plant(Heater):
    def valve(self) -> Valve:
        return Valve()

    async def add(self, one: int, other: int = 1) -> int:
        return one + other

    def double(self, numbers: Iterator[int]) -> Iterator[int]:
        return (2 * each for each in numbers)

    async def triple(self, numbers: AsyncIterator[int]) -> AsyncIterator[int]:
        async for each in numbers:
            yield 3 * each


@pytest.fixture
def served() -> Plant:
    return Plant()


@pytest.fixture
def address(served: Plant) -> Iterator[str]:
    with liferaft.serve(served, "127.0.0.1:0") as server:
        yield server.address


@pytest.fixture
def plant(address: str) -> Iterator[Any]:
    stub: Any = liferaft.connect(Plant, address)
    with stub:
        yield stub


async def one_and_two() -> AsyncIterator[int]:
    yield 1
    yield 2


def test_every_method_of_a_blocking_stub_blocks(plant: Any) -> None:
    valve = plant.valve()

    assert (3, 3, "valve") == (plant.add(2), valve.flow(), valve.name())
    assert ([2, 4], [3, 6]) == (list(plant.double([1, 2])), list(plant.triple([1, 2])))


async def test_every_method_of_an_async_stub_is_awaited(address: str) -> None:
    plant: Any = await liferaft.aconnect(Plant, address)
    async with plant:
        valve = await plant.valve()

        assert (3, 3, "valve") == (await plant.add(2), await valve.flow(), await valve.name())
        assert [2, 4] == [each async for each in plant.double(one_and_two())]
        assert [3, 6] == [each async for each in plant.triple([1, 2])]
        assert 20.0 == await plant.target
        with pytest.raises(UsageError, match=r"acall\(setattr, stub, 'target', value\)"):
            plant.target = 1.0


@pytest.mark.parametrize("is_async", [True, False])
async def test_acall_takes_both_forms_of_stubs(address: str, *, is_async: bool) -> None:
    plant = await (
        liferaft.aconnect(Plant, address)
        if is_async
        else asyncio.to_thread(liferaft.connect, Plant, address)
    )
    valve = await acall(plant.valve)
    await acall(setattr, plant, "target", 5.0)

    assert (7, "valve") == (await acall(plant.add, 2, other=5), await acall(valve.name))
    assert [2, 4] == [each async for each in await acall(plant.double, iter([1, 2]))]
    assert 5.0 == await acall(getattr, plant, "target")
    with pytest.raises(ValueError, match="99"):
        await acall(plant.check, 99.0)
    await liferaft.aclose(plant)


def test_a_property_is_read_and_set_on_the_server(plant: Any, served: Plant) -> None:
    plant.target = 0.0

    assert (0.0, 0.0, False) == (served.target, plant.target, plant.is_on)
    for name in ("is_on", "taget"):
        with pytest.raises(AttributeError):
            setattr(plant, name, 1.0)


def test_a_replicated_property_is_a_query_and_its_setter_a_command() -> None:
    with SimulatedCluster(Heater) as cluster:
        cluster.run(acall(setattr, stub_of(cluster, Heater), "target", 5.0))
        cluster.run(cluster.wait_equal)

        assert 5.0 == cluster.run(stub_of(cluster, Heater, reads="stale").target)


def test_a_description_has_the_properties_and_marks_the_queries(address: str) -> None:
    described = liferaft.describe(address)
    plant: Any = liferaft.connect(liferaft.interface_class(described), address)
    with plant:
        plant.target += 2.0

    assert 22.0 == liferaft.connect(Plant, address).target
    assert ["target", "is_on"] == [each.name for each in described.methods if each.is_query]


def test_the_class_from_a_description_marks_a_query() -> None:
    shop = module_of("class Shop:\n @liferaft.query\n def size(self) -> int: ...").Shop()
    with liferaft.serve(shop, "127.0.0.1:0") as server:
        made = liferaft.interface_class(liferaft.describe(server.address))

    assert describe("Shop", Interface.of(made)).methods[0].is_query


@pytest.mark.parametrize("is_served", [True, False])
def test_one_method_of_a_stub_or_a_served_object_can_be_patched(
    plant: Any, served: Plant, *, is_served: bool
) -> None:
    before = plant.add(1)
    with mock.patch.object(served if is_served else plant, "add", return_value=99):
        during = plant.add(1), plant.target

    assert (2, (99, 20.0), 2) == (before, during, plant.add(1))
