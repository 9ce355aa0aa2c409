"""A snapshot of a cluster that has run no command leaves the constructors in charge."""

import pytest

import liferaft
from liferaft.cluster.divergence import Verdict
from liferaft.replicated.command import CommandKind
from liferaft.replicated.machine import ReplicatedMachine
from liferaft.rpc.wire.codec import encode
from liferaft.testing.sim.settings import Settings
from liferaft.testing.simulated import SimulatedCluster
from tests.cli.commands.test_wal_entries import internal
from tests.support.stubs import stub_of
from tools.sim.restore import restore


class Till:
    def __init__(self) -> None:
        self.sum: int = 5

    def sell(self, price: int) -> int:
        self.sum += price
        return self.sum

    @liferaft.query
    def total(self) -> int:
        return self.sum


def to_cents(till):
    till.sum *= 100


class CentTill(Till):
    liferaft_version = 2
    liferaft_migrations = {2: to_cents}  # noqa: RUF012

    def __init__(self) -> None:
        self.sum = 700


@pytest.fixture
def cluster():
    with SimulatedCluster({"Till": Till}, settings=Settings()) as cluster:
        cluster.run(cluster.wait_leader)
        cluster.sleep(1.0)
        yield cluster


def restart(cluster, make):
    for node_id in cluster.nodes:
        cluster.run(cluster.world.shut_down(node_id))
    cluster.world._objects = lambda: {"Till": make()}
    for node_id in cluster.nodes:
        cluster.run(cluster.restart(node_id))


def sums(cluster):
    cluster.sleep(1.0)
    return [node.machine.objects["Till"].instance.sum for node in cluster.world.nodes.values()]


@pytest.mark.slow
@pytest.mark.parametrize("has_session", [False, True])
def test_a_node_with_a_snapshot_starts_from_the_new_constructor(cluster, has_session):
    if has_session:
        cluster.run(stub_of(cluster, Till).total())
        cluster.sleep(1.0)
    cluster.run(cluster.world.nodes["n1"].driver.take_snapshot())
    restart(cluster, CentTill)

    assert 701 == cluster.run(stub_of(cluster, Till).sell(1))
    assert [701, 701, 701] == sums(cluster)


@pytest.mark.slow
@pytest.mark.parametrize("has_session", [False, True])
def test_a_restored_cluster_starts_from_the_new_constructor(cluster, has_session):
    if has_session:
        cluster.run(stub_of(cluster, Till).total())
        cluster.sleep(1.0)
    cluster.run(cluster.world.nodes["n1"].driver.take_snapshot())
    disk = cluster.world.disks["n1"]
    backup = disk.content(max(path for path in disk.paths() if path.endswith(".snapshot")))
    cluster.world._objects = lambda: {"Till": CentTill()}
    cluster.run(restore(cluster.world, backup))

    assert 701 == cluster.run(stub_of(cluster, Till).sell(1))
    assert [701, 701, 701] == sums(cluster)


def test_a_node_that_must_copy_an_initial_state_gets_its_values():
    right = ReplicatedMachine({"Till": Till()}, node_id="n1")
    verdict = encode(Verdict(("n1",), "n2 differs"))
    right.apply(internal(CommandKind.VERDICT, verdict))
    till = Till()
    till.sum = 6
    ReplicatedMachine({"Till": till}, node_id="n2").prepare(right.snapshot()).install()

    assert 5 == till.sum


@pytest.mark.slow
def test_a_command_that_changes_nothing_ends_the_initial_state(cluster):
    cluster.run(stub_of(cluster, Till).sell(0))
    restart(cluster, CentTill)

    assert 501 == cluster.run(stub_of(cluster, Till).sell(1))
