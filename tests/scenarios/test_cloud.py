"""A cluster with default settings on slow networks and disks, with stalls and pauses."""

import asyncio
from collections.abc import Iterator
from random import Random
from typing import Any

import pytest

import liferaft
from liferaft.cluster.admin.service import AdminService
from liferaft.errors import Overloaded
from liferaft.raft.config import RaftConfig
from liferaft.testing.sim.environment.network import Conditions
from liferaft.testing.sim.settings import Settings
from liferaft.testing.simulated import SimulatedCluster
from tools.sim.faults.conditions import Cloud, lasting

DEFAULTS = Settings(segment_bytes=1024 * 1024)
WORST = Cloud(round_trip=0.3, sync=0.4)


class Journal:
    def __init__(self) -> None:
        self.numbers: list[int] = []
        self.data: bytes = b""

    def add(self, number: int) -> None:
        self.numbers.append(number)

    @liferaft.query
    def count(self) -> int:
        return len(self.numbers)

    def store(self, data: bytes) -> None:
        self.data = data


@pytest.fixture
def cluster() -> Iterator[SimulatedCluster]:
    with SimulatedCluster(Journal, settings=DEFAULTS, checks_class=False) as started:
        started.run(started.wait_leader)
        yield started


def connected(cluster: SimulatedCluster, timeout: float = 10.0) -> Any:
    journal: Any = cluster.stub(Journal, timeout=timeout)
    cluster.run(journal.store(b""))
    return journal


def leader_of(cluster: SimulatedCluster) -> str:
    assert cluster.leader is not None
    return cluster.leader


async def write(journal: Any, *, count: int, per_second: int) -> list[object]:
    """Make calls without waiting for their replies, and return their outcomes."""
    calls: list[asyncio.Future[object]] = []
    for number in range(count):
        calls.append(asyncio.ensure_future(journal.add(number)))
        if number % 10 == 0:
            await asyncio.sleep(10 / per_second)
    return await asyncio.gather(*calls, return_exceptions=True)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fault", "cloud", "seconds_max"),
    [("kill", Cloud(), 0.15), ("crash", Cloud(), 2.5), ("kill", WORST, 12), ("crash", WORST, 12)],
)
def test_writes_continue_after_the_end_of_the_leader(
    cluster: SimulatedCluster, fault: str, cloud: Cloud, seconds_max: float
) -> None:
    journal = connected(cluster, timeout=30)

    async def fail_over() -> float:
        async with lasting(cluster.world, cloud):
            await journal.add(1)
            began = cluster.now
            getattr(cluster, fault)(cluster.leader)
            await journal.add(2)
            return cluster.now - began

    assert cluster.run(fail_over) < seconds_max


@pytest.mark.slow
def test_short_pauses_of_the_leader_cause_no_election(cluster: SimulatedCluster) -> None:
    leader = leader_of(cluster)
    for _ in range(5):
        cluster.sleep(1)
        cluster.pause(leader)
        cluster.sleep(0.6)
        cluster.resume(leader)

    assert 1 == cluster.world.safety.elections


@pytest.mark.slow
def test_a_write_that_waits_for_ten_slow_syncs_causes_no_election(
    cluster: SimulatedCluster,
) -> None:
    journal = connected(cluster)

    async def stall() -> None:
        async with lasting(cluster.world, Cloud(sync=10 * WORST.sync)):
            await journal.add(1)

    cluster.run(stall)
    assert 1 == cluster.world.safety.elections


@pytest.mark.slow
def test_a_transfer_succeeds_on_slow_networks_and_disks(cluster: SimulatedCluster) -> None:
    journal = connected(cluster, timeout=30)
    leader = leader_of(cluster)
    node = cluster.world.nodes[leader]
    admin = AdminService(node, connect=node.connect_admin)

    async def transfer() -> None:
        async with lasting(cluster.world, WORST):
            writing = asyncio.ensure_future(write(journal, count=50, per_second=50))
            await asyncio.sleep(1)
            context = cluster.world.machines[leader].context
            await asyncio.create_task(admin.transfer(""), context=context)
            assert cluster.leader not in (None, leader)
            await writing

    cluster.run(transfer)


@pytest.mark.slow
@pytest.mark.parametrize("timeout", [3.0, 1e18])
def test_commands_wait_in_order_while_all_disks_stall(
    cluster: SimulatedCluster, timeout: float
) -> None:
    journal = connected(cluster, timeout)

    async def stall() -> list[object]:
        async with lasting(cluster.world, Cloud(sync=2)):
            writing = asyncio.ensure_future(write(journal, count=600, per_second=200))
            await asyncio.sleep(0.1)
        return await writing

    began = cluster.now
    assert {None} == set(cluster.run(stall))
    assert cluster.now - began < 3.5
    assert list(range(600)) == cluster.replica(leader_of(cluster)).numbers
    assert cluster.world.nodes[leader_of(cluster)].query_counts.refused_commands


@pytest.mark.slow
@pytest.mark.parametrize("ends_leader", [False, True])
def test_waiting_commands_delay_no_query_and_run_once_unless_cancelled(
    cluster: SimulatedCluster, *, ends_leader: bool
) -> None:
    journal = connected(cluster)

    async def stall() -> list[object]:
        async with lasting(cluster.world, Cloud(sync=2)):
            writing = asyncio.ensure_future(write(journal, count=200, per_second=200))
            await asyncio.sleep(1)
        cancelled = asyncio.ensure_future(journal.add(-1))
        with liferaft.deadline(0.1):
            assert 0 == await journal.count()
        cancelled.cancel()
        if ends_leader:
            cluster.kill(leader_of(cluster))
        return await writing

    assert {None} == set(cluster.run(stall))
    cluster.sleep(1)
    assert list(range(200)) == sorted(cluster.replica(leader_of(cluster)).numbers)


@pytest.mark.slow
def test_deferred_commands_that_expire_do_not_delay_the_others(cluster: SimulatedCluster) -> None:
    journal = connected(cluster)

    async def add(number: int) -> None:
        with liferaft.deadline(0.3 if number % 2 else 10):
            await journal.add(number)

    async def stall() -> list[object]:
        async with lasting(cluster.world, Cloud(sync=1)):
            first = asyncio.ensure_future(write(journal, count=100, per_second=1000))
            await asyncio.sleep(0.3)
        return await asyncio.gather(first, *map(add, range(200)), return_exceptions=True)

    began = cluster.now
    assert 100 == cluster.run(stall).count(None)
    assert cluster.now - began < 2


@pytest.mark.slow
def test_a_slow_commit_is_no_overload(cluster: SimulatedCluster) -> None:
    journal = connected(cluster)

    async def load() -> list[object]:
        async with lasting(cluster.world, WORST):
            return await write(journal, count=2000, per_second=300)

    assert {None} == set(cluster.run(load))


@pytest.mark.slow
@pytest.mark.parametrize("is_lossy", [False, True])
def test_under_lasting_overload_a_refused_command_was_not_executed(*, is_lossy: bool) -> None:
    narrow = Settings(raft=RaftConfig(append_bytes_max=256, inflight_messages_max=1))
    with SimulatedCluster(Journal, settings=narrow, checks_class=False) as cluster:
        journal = connected(cluster, timeout=2)

        async def load() -> list[object]:
            async with lasting(cluster.world, Cloud(round_trip=0.02, sync=0.02)):
                if is_lossy:
                    bad = Conditions(loss=0.02, duplicate=0.2, reorder=0.2, delay_max=0.02)
                    cluster.world.network.set_conditions(bad)
                return await write(journal, count=1500, per_second=300)

        outcomes = dict(enumerate(cluster.run(load)))
        cluster.sleep(2)
        executed = cluster.replica(leader_of(cluster)).numbers

    refused = {number for number, each in outcomes.items() if isinstance(each, Overloaded)}
    answered = [number for number, each in outcomes.items() if each is None]
    assert refused
    assert refused.isdisjoint(executed)
    assert len(executed) == len({*executed, *answered})
    assert is_lossy or (executed, 1500) == (answered, len(answered) + len(refused))


@pytest.mark.slow
def test_a_distant_follower_fetches_several_pieces_in_each_round_trip() -> None:
    settings = Settings(raft=RaftConfig(keep_entries=1))
    with SimulatedCluster(Journal, settings=settings, checks_class=False) as cluster:
        journal = connected(cluster)
        leader = leader_of(cluster)
        follower = next(each for each in cluster.nodes if each != leader)
        cluster.kill(follower)

        async def catch_up() -> float:
            await journal.store(Random(0).randbytes(20_000_000))
            await write(journal, count=30, per_second=30)
            taking = cluster.world.nodes[leader].driver.take_snapshot()
            await asyncio.create_task(taking, context=cluster.world.machines[leader].context)
            async with lasting(cluster.world, Cloud(round_trip=0.3)):
                began = cluster.now
                await cluster.restart(follower)
                await cluster.wait_equal()
                return cluster.now - began

        # One piece at a time would need 39 round trips for the file alone.
        assert cluster.run(catch_up) < 25 * 0.3
        assert cluster.world.nodes[follower].store.newest is not None
