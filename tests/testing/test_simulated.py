"""`simulated_cluster`: clusters on a virtual clock in a user's test."""

import asyncio
from typing import Any, Protocol

import pytest

import liferaft
from examples.bank.bank import Bank, InsufficientFunds
from liferaft.errors import ConfigurationError, InvariantViolated, NoLeader
from liferaft.recipes.todo import Todo, TodoList
from liferaft.testing.sim.checks import replicas
from liferaft.testing.simulated import SimulatedCluster, SimulatedClusterFactory
from tests.support.stubs import stub_of
from tests.testing.sim.banks import NondeterministicBank
from tools.sim.dictionary import Dictionary


class AsyncBank(Protocol):
    """The bank's interface for clients on an event loop."""

    async def deposit(self, account: str, amount: int) -> int: ...

    @liferaft.raises(InsufficientFunds)
    async def transfer(self, source: str, target: str, amount: int) -> None: ...

    async def balances(self) -> dict[str, int]: ...


@pytest.mark.slow
def test_a_scenario_with_a_crash_of_the_leader(simulated_cluster: SimulatedClusterFactory) -> None:
    cluster = simulated_cluster(Bank, size=5, seed=7)

    async def story() -> dict[str, int]:
        bank: AsyncBank = stub_of(cluster, AsyncBank)
        await bank.deposit("alice", 100)
        leader = await cluster.wait_leader()
        cluster.crash(leader)
        await bank.transfer("alice", "bob", 30)
        await cluster.restart(leader)
        await cluster.wait_equal()
        return await bank.balances()

    assert {"alice": 70, "bob": 30} == cluster.run(story)
    assert 1 == len(set(cluster.digests().values()))
    assert {"alice": 70, "bob": 30} == cluster.replica("n5").accounts


def test_a_scenario_can_run_step_by_step(simulated_cluster: SimulatedClusterFactory) -> None:
    cluster = simulated_cluster(Bank)
    bank = stub_of(cluster, Bank)

    assert 5 == cluster.run(bank.deposit("alice", 5))
    with pytest.raises(InsufficientFunds):
        cluster.run(bank.transfer("alice", "bob", 6))
    cluster.kill(*cluster.nodes)
    assert ["n1", "n2", "n3"] == cluster.down
    for node_id in cluster.nodes:
        cluster.run(cluster.restart(node_id))
    assert {"alice": 5} == cluster.run(bank.balances())


def test_sleep_ends_at_the_first_moment_at_which_its_condition_holds() -> None:
    with SimulatedCluster(Bank) as cluster:
        cluster.sleep(60, until=lambda: cluster.leader is not None)
        elected_at = cluster.now
    with SimulatedCluster(Bank) as cluster:
        cluster.sleep(elected_at - cluster.now - 1e-6)
        assert cluster.leader is None
        cluster.sleep(2e-6)
        assert cluster.leader is not None


@pytest.mark.parametrize("chosen", [0, 1])
def test_the_node_that_times_out_first_is_elected(
    simulated_cluster: SimulatedClusterFactory, chosen: int
) -> None:
    cluster = simulated_cluster(Bank)
    cluster.sleep(2)
    old = cluster.run(cluster.wait_leader)
    followers = [each for each in cluster.nodes if each != old]
    node_id = followers[chosen]
    cluster.kill(old)
    # Until the election timeout has passed, a follower refuses to vote. Neither may win meanwhile.
    reconnect = cluster.world.network.cut(*zip(followers, reversed(followers), strict=True))
    cluster.sleep(0.3)
    reconnect()
    cluster.time_out(node_id)

    assert node_id == cluster.run(cluster.wait_leader)


@pytest.mark.slow
def test_time_passes_only_inside_of_run(simulated_cluster: SimulatedClusterFactory) -> None:
    cluster = simulated_cluster(Bank)
    before = cluster.now
    cluster.sleep(60.0)

    assert 60.0 == pytest.approx(cluster.now - before)


@pytest.mark.slow
def test_the_same_seed_reproduces_the_run() -> None:
    def story(seed: int) -> tuple[str, float]:
        with SimulatedCluster(Bank, seed=seed) as cluster:
            bank = stub_of(cluster, Bank)
            cluster.run(bank.deposit("alice", 1))
            return cluster.run(cluster.wait_leader), cluster.now

    assert story(1) == story(1)
    assert story(1)[1] != story(2)[1]


def test_the_majority_elects_a_new_leader_during_a_partition(
    simulated_cluster: SimulatedClusterFactory,
) -> None:
    cluster = simulated_cluster(Bank)
    old = cluster.run(cluster.wait_leader)
    cluster.partition([old])
    cluster.sleep(5.0)
    new = cluster.leader
    cluster.heal()

    assert new is not None
    assert old != new
    assert cluster.run(cluster.wait_equal)


def test_there_is_no_leader_without_a_majority(simulated_cluster: SimulatedClusterFactory) -> None:
    cluster = simulated_cluster(Bank)
    cluster.partition(["n1"], ["n2"])
    cluster.sleep(5.0)

    with pytest.raises(NoLeader, match="after 2 virtual seconds"):
        cluster.run(cluster.wait_leader(timeout=2.0))
    with pytest.raises(NoLeader):
        # A node delays the refusal for a second, because a leader may be elected meanwhile.
        cluster.run(stub_of(cluster, Bank, timeout=3.0).balances())


def test_a_paused_leader_is_replaced(simulated_cluster: SimulatedClusterFactory) -> None:
    cluster = simulated_cluster(Bank)
    old = cluster.run(cluster.wait_leader)
    cluster.pause(old)
    cluster.sleep(5.0)
    new = cluster.leader
    cluster.resume(old)
    cluster.run(cluster.wait_equal)

    assert old != new


def test_a_cluster_can_serve_several_objects(
    simulated_cluster: SimulatedClusterFactory,
) -> None:
    cluster = simulated_cluster({"Bank": Bank, "one": Dictionary, "two": Dictionary})
    one, two = stub_of(cluster, Dictionary, "one"), stub_of(cluster, Dictionary, "two")
    cluster.run(one.put(b"k", b"v"))

    assert (b"v", None) == (cluster.run(one.get(b"k")), cluster.run(two.get(b"k")))
    assert {} == cluster.run(stub_of(cluster, Bank).balances())
    with pytest.raises(ConfigurationError, match="pass the name of the object"):
        stub_of(cluster, Dictionary)


def test_different_replicas_are_reported(simulated_cluster: SimulatedClusterFactory) -> None:
    cluster = simulated_cluster(NondeterministicBank)

    async def deposit() -> None:
        await stub_of(cluster, NondeterministicBank).deposit("alice", 1)
        await cluster.wait_equal()

    with pytest.raises(InvariantViolated, match=r"equal replicas: .* after the command"):
        cluster.run(deposit)
    cluster.world.violations.clear()


def test_a_violated_property_is_raised_instead_of_its_consequences(
    simulated_cluster: SimulatedClusterFactory,
) -> None:
    cluster = simulated_cluster(Bank)

    async def story() -> None:
        cluster.world.violate(InvariantViolated("election safety: two lead"))
        raise ValueError("a consequence")

    with pytest.raises(InvariantViolated, match="election safety"):
        cluster.run(story)
    cluster.world.violations.clear()


def test_an_exception_in_the_background_is_raised(
    simulated_cluster: SimulatedClusterFactory,
) -> None:
    cluster = simulated_cluster(Bank)

    async def story() -> None:
        asyncio.get_running_loop().call_soon(int, "missing")
        await asyncio.sleep(0.1)

    with pytest.raises(liferaft.LiferaftError, match=r"unhandled exception: .*ValueError"):
        cluster.run(story)
    cluster.check()


@pytest.mark.parametrize(
    ("wrong", "message"),
    [
        (lambda cluster: cluster.crash("n9"), "there is no node 'n9'"),
        (lambda cluster: cluster.crash("n1", "n9"), "there is no node 'n9'"),
        (lambda cluster: cluster.partition(["n1"], ["n1"]), "in more than one group"),
        (lambda cluster: cluster.cut("n1"), r"call `partition\(\['n1'\]\)`"),
        (lambda cluster: cluster.replica("n4"), "there is no node 'n4'"),
    ],
)
def test_invalid_requests_raise_and_change_nothing(
    wrong: Any, message: str, simulated_cluster: SimulatedClusterFactory
) -> None:
    cluster = simulated_cluster(Bank)

    with pytest.raises(ConfigurationError, match=message):
        wrong(cluster)
    assert [] == cluster.down


def test_a_stopped_node_cannot_crash(simulated_cluster: SimulatedClusterFactory) -> None:
    cluster = simulated_cluster(Bank)
    cluster.crash("n1")

    with pytest.raises(liferaft.UsageError, match="n1 is not running"):
        cluster.crash("n1")
    with pytest.raises(liferaft.UsageError, match="n1 is not running"):
        cluster.time_out("n1")


def test_sleep_raises_a_violated_property(simulated_cluster: SimulatedClusterFactory) -> None:
    cluster = simulated_cluster(Bank)
    cluster.loop.call_later(1, cluster.world.violate, InvariantViolated("election safety: two"))

    with pytest.raises(InvariantViolated, match="election safety"):
        cluster.sleep(2)
    cluster.world.violations.clear()


def test_sleep_is_refused_inside_of_run(simulated_cluster: SimulatedClusterFactory) -> None:
    cluster = simulated_cluster(Bank)

    async def story() -> None:
        cluster.sleep(1)

    with pytest.raises(ConfigurationError, match="has its own event loop"):
        cluster.run(story)


@pytest.mark.parametrize("size", [0, 16])
def test_a_cluster_size_out_of_range_is_refused(size: int) -> None:
    with pytest.raises(ConfigurationError, match=f"a cluster of {size} nodes"):
        SimulatedCluster(Bank, size=size)


async def test_an_async_test_is_refused_with_advice() -> None:
    with pytest.raises(ConfigurationError, match="has its own event loop"):
        SimulatedCluster(Bank).__enter__()


@pytest.mark.slow
def test_a_leader_that_loses_its_disk_does_not_come_back_under_its_name() -> None:
    with SimulatedCluster(TodoList, seed=3) as cluster:
        todo = stub_of(cluster, Todo)
        cluster.run(todo.add("buy milk", by="me"))
        cluster.sleep(5.0)
        leader = cluster.run(cluster.wait_leader)
        cluster.lose_disk(leader)
        cluster.run(cluster.restart(leader))
        cluster.sleep(20.0)

        assert [leader] == cluster.down
        assert ["buy milk"] == [item.text for item in cluster.run(todo.items())]


class Tickets:
    def __init__(self) -> None:
        self.last = 0

    def issue(self) -> None:
        self.last = id(self)


@pytest.mark.parametrize("fault", ["none", "cut off follower", "crashed leader", "large state"])
def test_replicas_that_differ_through_the_last_call_fail_the_test(
    fault: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    if fault == "large state":
        monkeypatch.setattr(replicas, "CHECKED_BYTES_MAX", 0)

    def users_test() -> None:
        with SimulatedCluster(Tickets) as cluster:
            leader = cluster.run(cluster.wait_leader())
            if fault == "cut off follower":
                cluster.partition([min(set(cluster.nodes) - {leader})])
            cluster.run(stub_of(cluster, Tickets).issue())
            if fault == "crashed leader":
                cluster.crash(leader)

    with pytest.raises(InvariantViolated, match=r"Tickets\.last differs"):
        users_test()
