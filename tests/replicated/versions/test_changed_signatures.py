"""While a signature changes, all nodes read each entry in the same way, also in a replay."""

import asyncio
from collections.abc import Iterator
from typing import Any, ClassVar
from unittest import mock

import msgspec
import pytest

import liferaft
from liferaft.errors import (
    DeadlineExceeded,
    InterfaceMismatch,
    InvalidArgument,
    NoLeader,
)
from liferaft.rpc.runtime.connection import CallRequest
from liferaft.rpc.runtime.stub import core_of
from liferaft.testing.sim.settings import Settings
from liferaft.testing.simulated import SimulatedCluster
from tests.replicated.schedules.harness import machine_of
from tests.replicated.tills import deploy
from tests.rpc.modules import module_of
from tests.support.stubs import stub_of


class Till:
    def __init__(self) -> None:
        self.sales: list[tuple[int, int, int]] = []

    def sell(self, price: int, count: int = 1) -> int:
        self.sales.append((price, count, 0))
        return len(self.sales)

    def narrow(self, price: int) -> None:
        self.sales.append((price, 0, 0))

    @liferaft.query
    def sold(self, first: int = 0) -> list[tuple[int, int, int]]:
        return self.sales[first:]


class Newer:
    liferaft_version = 2
    liferaft_migrations: ClassVar[dict[int, None]] = {2: None}

    def __init__(self) -> None:
        self.sales: list[tuple[int, int, int]] = []

    def sell(self, count: int = 5, price: int = 0, rebate: int = 0) -> int:
        self.sales.append((price, count, rebate))
        return len(self.sales)

    def narrow(self, price: int | None) -> None:
        self.sales.append((price or 0, 0, 0))

    @liferaft.query
    def sold(self, last: int = 99, first: int = 0) -> list[tuple[int, int, int]]:
        return self.sales[first:last]


class Edited(Newer):
    liferaft_version = 1
    liferaft_migrations: ClassVar = {}


@pytest.fixture
def cluster() -> Iterator[SimulatedCluster]:
    with SimulatedCluster(Till, settings=Settings()) as simulated:
        simulated.run(stub_of(simulated, Till).sell(100, 2))
        yield simulated


def by_name(stub: Any, **arguments: int) -> Any:
    """Call `sell` with a map of arguments, as a client with another interface may."""
    connection = core_of(stub).connection
    encoded = msgspec.Raw(msgspec.msgpack.encode(arguments))
    return connection.call(CallRequest(connection.interface.methods["sell"], encoded))


def states(cluster: SimulatedCluster) -> list[Any]:
    cluster.sleep(2.0)
    return [
        cluster.run(stub_of(cluster, Till, reads="stale", nodes=[each]).sold())
        for each in cluster.nodes
    ]


@pytest.mark.slow
def test_old_and_new_clients_are_served_during_an_upgrade(cluster: SimulatedCluster) -> None:
    cluster.run(deploy(cluster, Newer, "n1"))
    old = stub_of(cluster, Till, timeout=30)
    new = stub_of(cluster, Newer, timeout=30)
    cluster.run(old.sell(200))
    cluster.run(new.sell(price=300, count=3))
    cluster.run(by_name(old, price=400))
    with pytest.raises(InterfaceMismatch, match=r"sell\(rebate\) is set"):
        cluster.run(new.sell(rebate=1))
    with pytest.raises(InvalidArgument):
        cluster.run(new.narrow(None))

    cluster.run(deploy(cluster, Newer, "n2", "n3"))
    cluster.sleep(3.0)
    cluster.run(new.sell(rebate=1))
    cluster.run(old.sell(500))

    before = [(100, 2, 0), (200, 1, 0), (300, 3, 0), (400, 1, 0)]
    assert 3 * [[*before, (0, 5, 1), (500, 1, 0)]] == states(cluster)


def test_a_leader_whose_class_is_not_active_refuses_no_arguments(cluster: SimulatedCluster) -> None:
    """The active class may have the parameter."""
    till = stub_of(cluster, Till, timeout=1.0)
    cluster.run(till.sold())
    gate = machine_of(cluster, cluster.run(cluster.wait_leader)).versions
    with (
        mock.patch.object(gate, "is_inactive", new=True),
        pytest.raises((NoLeader, DeadlineExceeded)),
    ):
        cluster.run(by_name(till, price=1, rebate=1))


@pytest.mark.slow
def test_an_edit_without_a_new_version_can_change_signatures(cluster: SimulatedCluster) -> None:
    cluster.run(deploy(cluster, Edited, *cluster.nodes))
    cluster.run(stub_of(cluster, Edited, timeout=30).sell(rebate=1))
    cluster.run(stub_of(cluster, Till).sell(200))

    assert 3 * [[(100, 2, 0), (0, 5, 1), (200, 1, 0)]] == states(cluster)


def accept_after_a_crash(cluster: SimulatedCluster, cls: type) -> None:
    """Let `cls` execute the whole log, as `--accept-changed-code` does."""
    cluster.run(cluster.wait_equal)
    cluster.kill(*cluster.nodes)
    cluster.run(deploy(cluster, cls, *cluster.nodes))
    machine_of(cluster, "n1").accepts_changed_code = True


@pytest.mark.slow
def test_an_accepted_class_reads_the_entries_of_the_old_one_by_name(
    cluster: SimulatedCluster,
) -> None:
    cluster.run(by_name(stub_of(cluster, Till), price=200))
    accept_after_a_crash(cluster, Edited)
    cluster.run(stub_of(cluster, Till, timeout=30).sell(300))

    assert 3 * [[(100, 2, 0), (200, 1, 0), (300, 1, 0)]] == states(cluster)


def test_a_batch_of_calls_by_name_is_checked_before_it_enters_the_log(
    cluster: SimulatedCluster,
) -> None:
    till = stub_of(cluster, Till)
    cluster.run(till.sold())
    leader = cluster.world.nodes[cluster.run(cluster.wait_leader)]
    before = leader.driver.applied_index

    async def burst() -> list[Any]:
        calls = [by_name(till, price=1, rebate=1) for _ in range(5)]
        return await asyncio.gather(*calls, return_exceptions=True)

    assert 5 * [InterfaceMismatch] == list(map(type, cluster.run(burst)))
    assert before == leader.driver.applied_index


@pytest.mark.slow
def test_a_field_that_a_client_left_out_has_the_default_of_the_active_class() -> None:
    source = """
        class Sale(msgspec.Struct, omit_defaults=True):
            count: int = {0}
        class Till:
            def __init__(self) -> None:
                self.sum = 0
            def sell(self, sale: Sale) -> None:
                self.sum += sale.count
    """
    old, new = module_of(source.format(1)), module_of(source.format(2))
    with SimulatedCluster(old.Till, settings=Settings()) as cluster:
        cluster.run(stub_of(cluster, old.Till).sell(old.Sale()))
        accept_after_a_crash(cluster, new.Till)
        cluster.run(stub_of(cluster, old.Till, timeout=30).sell(old.Sale()))
        cluster.sleep(2.0)

        hosted = [machine_of(cluster, each).objects["Till"] for each in cluster.nodes]
        assert [2, 2, 2] == [vars(each.instance)["sum"] for each in hosted]


def test_a_watch_of_an_old_client_gets_its_arguments_by_name() -> None:
    with SimulatedCluster({"Till": Newer}) as cluster:
        till = stub_of(cluster, Till)
        for price in (1, 2):
            cluster.run(till.sell(price))

        assert [(2, 1, 0)] == cluster.run(anext(liferaft.watch(till.sold, 1)))
