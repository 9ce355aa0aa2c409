"""How log time advances. Neither a wrong wall clock nor a pause may end a lease."""

import asyncio

import pytest

import liferaft
from liferaft.replicated.log_time import LeaderClock, LogTime
from liferaft.replicated.machine import ReplicatedMachine
from liferaft.replicated.sessions import SESSION_IDLE_MAX
from liferaft.testing.sim.settings import Settings
from liferaft.testing.simulated import SimulatedCluster
from tests.cluster.upgrades.test_coordinator import administer
from tests.replicated.lease_lock import Held, LeaseLock, LockTaken
from tests.replicated.schedules.harness import until
from tests.support.stubs import stub_of
from tools.sim.dictionary import Dictionary

YEAR = 365 * 86_400.0


class Clocks:
    """Both clocks as commands see them."""

    def __init__(self) -> None:
        self._reads: int = 0

    def read(self) -> tuple[float, float]:
        self._reads += 1
        return liferaft.monotonic(), liferaft.now()


# Accumulating log time.


def test_time_is_added_within_a_term_only() -> None:
    log_time = LogTime()
    for term, reading in ((1, 500), (1, 700), (2, 90_000), (2, 90_001), (5, 10), (5, 13)):
        log_time.advance(term, reading)

    assert 200 + 1 + 3 == log_time.now


def test_a_reading_that_goes_back_neither_takes_time_away_nor_counts_it_twice() -> None:
    log_time = LogTime()
    for reading in (100, 200, 150, 180, 210):
        log_time.advance(1, reading)

    assert 110 == log_time.now


# Reading the leader's clock.


def test_a_leaders_clock_runs_with_the_clock_of_the_loop() -> None:
    clock = LeaderClock(pause_max=0.3, now=1000.0)

    assert [100_000, 350_000] == [clock.read(1000.1), clock.read(1000.35)]


def test_a_pause_counts_for_an_election_timeout_at_most() -> None:
    """The limit also applies to the first command after the pause."""
    clock = LeaderClock(pause_max=0.3, now=1000.0)
    clock.read(1000.1)

    assert [400_000, 500_000] == [clock.read(1060.0), clock.read(1060.1)]


# In a cluster.


@pytest.mark.slow
def test_a_leader_whose_wall_clock_is_a_year_ahead_ends_no_lease_and_no_session() -> None:
    with SimulatedCluster({"lock": LeaseLock, "clocks": Clocks}, seed=1) as cluster:
        lock, idle = stub_of(cluster, LeaseLock, "lock"), stub_of(cluster, Clocks, "clocks")
        _, before = cluster.run(idle.read())
        held = cluster.run(lock.acquire("ann", 30.0))
        leader = cluster.run(cluster.wait_leader)
        clock = cluster.world.machines[leader].clock
        clock.wall_error = YEAR
        other = stub_of(cluster, LeaseLock, "lock")
        with pytest.raises(LockTaken):
            cluster.run(other.acquire("bob", 2.0))
        _, ahead = cluster.run(stub_of(cluster, Clocks, "clocks").read())
        clock.wall_error = 0.0
        cluster.run(lock.renew(held.token, 2.0))
        _, after = cluster.run(idle.read())
        cluster.sleep(2.5)

        # A lease for 2 s ends after 2 s, regardless of the wall clock.
        assert 2 == cluster.run(other.acquire("bob", 2.0)).token
        assert ahead - before > YEAR
        assert 0 <= after - before < 10


@pytest.mark.parametrize("size", [1, 3])
def test_after_a_pause_of_all_nodes_a_lease_can_still_be_renewed(size: int) -> None:
    """etcd issue 15247: the renewal waits in the socket, and arrives right after the pause."""
    with SimulatedCluster({"lock": LeaseLock}, size=size, seed=2) as cluster:
        lock = stub_of(cluster, LeaseLock, "lock", timeout=100.0)
        held = cluster.run(lock.acquire("ann", 10.0))

        async def renew_during_a_pause() -> Held:
            for node_id in cluster.nodes:
                cluster.pause(node_id)
            renewal = asyncio.ensure_future(lock.renew(held.token, 10.0))
            await asyncio.sleep(60.0)
            for node_id in cluster.nodes:
                cluster.resume(node_id)
            renewed: Held = await renewal
            return renewed

        assert held.token == cluster.run(renew_during_a_pause).token


@pytest.mark.slow
def test_after_a_pause_of_all_nodes_every_client_session_is_known() -> None:
    with SimulatedCluster(Dictionary, size=1, seed=4) as cluster:
        store = stub_of(cluster, Dictionary)
        cluster.run(store.put(b"k", b"1"))
        cluster.pause("n1")
        cluster.sleep(2 * SESSION_IDLE_MAX)
        cluster.resume("n1")
        cluster.run(stub_of(cluster, Dictionary).put(b"k", b"2"))

        machine = cluster.world.nodes["n1"].machine
        assert isinstance(machine, ReplicatedMachine)
        assert 2 == len(machine.sessions)


@pytest.mark.slow
def test_idle_time_counts_although_the_leader_dies() -> None:
    """Without time entries the lease of 120 s would last for 180 s."""
    with SimulatedCluster({"lock": LeaseLock}, seed=3) as cluster:
        held = cluster.run(stub_of(cluster, LeaseLock, "lock").acquire("ann", 120.0))
        taken_at = cluster.now
        cluster.sleep(60.0)
        cluster.kill(cluster.run(cluster.wait_leader))
        other = stub_of(cluster, LeaseLock, "lock")
        with pytest.raises(LockTaken):
            cluster.run(other.acquire("bob", 10.0))
        cluster.sleep(taken_at + 120.0 + 5.0 + 2.0 - cluster.now)

        assert held.token < cluster.run(other.acquire("bob", 10.0)).token


@pytest.mark.slow
def test_idle_time_counts_for_a_class_that_reads_log_time_without_timers() -> None:
    with SimulatedCluster(Clocks, seed=3) as cluster:
        before, _ = cluster.run(stub_of(cluster, Clocks).read())
        cluster.sleep(12.0)
        cluster.kill(cluster.run(cluster.wait_leader))
        after, _ = cluster.run(stub_of(cluster, Clocks).read())

        assert after - before >= 12.0 - 5.0


@pytest.mark.parametrize("change", ["transfer", "priority", "stop", "stop of all"])
@pytest.mark.slow
def test_an_orderly_change_of_the_leader_loses_at_most_an_election_timeout(change: str) -> None:
    async def lead_elsewhere() -> None:
        node = cluster.world.nodes[leader]
        if change == "transfer":
            await node.driver.transfer(None)
        elif change == "priority":
            await cluster.restart(other)
        else:
            await cluster.world.shut_down(leader)

    with SimulatedCluster(Clocks, settings=Settings()) as cluster:
        clocks, leader = stub_of(cluster, Clocks), cluster.run(cluster.wait_leader)
        other, last = sorted(set(cluster.nodes) - {leader})
        cluster.run(clocks.read())
        if change == "priority":
            cluster.kill(other)
            administer(cluster, lambda admin: admin.prioritize(other, 1))
        cluster.sleep(40.0)
        before, _ = cluster.run(clocks.read())
        cluster.sleep(4.0)
        for node_id in (other, last) if change == "stop of all" else ():
            cluster.run(cluster.world.shut_down(node_id))
        context = cluster.world.machines[leader].context
        cluster.run(lambda: asyncio.create_task(lead_elsewhere(), context=context))
        for node_id in cluster.down:
            cluster.run(cluster.restart(node_id))
        if change == "priority":
            cluster.run(until(lambda: cluster.leader == other, within=0.9))
        after, _ = cluster.run(clocks.read())

    assert after - before >= 4.0 - 0.3


@pytest.mark.slow
def test_a_short_lease_ends_although_each_leader_crashes_after_two_seconds() -> None:
    with SimulatedCluster({"lock": LeaseLock}, settings=Settings()) as cluster:
        cluster.run(stub_of(cluster, LeaseLock, "lock").acquire("ann", 8.0))
        for _ in range(8):
            leader = cluster.run(cluster.wait_leader)
            cluster.sleep(2.0)
            cluster.kill(leader)
            cluster.run(cluster.restart(leader))

        assert cluster.run(stub_of(cluster, LeaseLock, "lock").held()) is None


@pytest.mark.slow
def test_a_cluster_that_needs_no_log_time_writes_no_time_entries() -> None:
    with SimulatedCluster(Dictionary, seed=3) as cluster:
        cluster.run(stub_of(cluster, Dictionary).put(b"k", b"v"))
        cluster.sleep(10.0)  # the nodes write their identities to the log
        cores = cluster.world.cores()
        before = max(core.last_index for core in cores.values())
        cluster.sleep(60.0)

        assert before == max(core.last_index for core in cores.values())
