"""A change of the code changes no acknowledged result, in whatever order the nodes restart."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from itertools import pairwise

import pytest

from liferaft.cluster.engine.snapshots import SnapshotPolicy
from liferaft.raft.config import RaftConfig
from liferaft.testing.sim.settings import Settings
from liferaft.testing.simulated import SimulatedCluster
from tests.replicated.schedules.harness import seeds, until
from tests.replicated.tills import Edited, Second, Till, deploy
from tests.support.stubs import stub_of


@contextlib.asynccontextmanager
async def load(cluster: SimulatedCluster) -> AsyncIterator[list[int]]:
    """Sell for 1 during the block and once after it, and collect the sums. No call may fail."""
    sums: list[int] = []
    draw, done = cluster.world.random("load"), asyncio.Event()

    async def sell() -> None:
        till = stub_of(cluster, Till, timeout=120.0)
        while not done.is_set():
            sums.append(await till.sell(1))
            await asyncio.sleep(draw.choice((0.0, 0.0, 0.1)))
        sums.append(await till.sell(1))

    async with asyncio.TaskGroup() as clients:
        clients.create_task(sell())
        # The first session brings the active code. Two such entries overload the smallest queue.
        await until(lambda: sums, within=30.0)
        clients.create_task(sell())
        await until(lambda: len(sums) > 3, within=30.0)
        yield sums
        done.set()
    await cluster.wait_equal(timeout=60.0)


def sales_without_fee(cluster: SimulatedCluster, sums: list[int]) -> int:
    """Check that each sale counted once, and that the fee began at one entry on all nodes."""
    charges = [after - before for before, after in pairwise([0, *sorted(sums)])]
    assert {1, 11} == set(charges)
    assert sorted(charges) == charges
    assert {max(sums)} == {cluster.replica(node_id).sum for node_id in cluster.nodes}
    return charges.count(1)


@pytest.mark.slow
@seeds
def test_nodes_stop_in_any_order_under_load_and_start_with_edited_code(seed: int) -> None:
    """Some seeds start a node before the next one stops. Every fourth seed kills the nodes."""
    with SimulatedCluster(Till, seed=seed) as cluster:
        draw, world = cluster.world.random("schedule"), cluster.world
        is_killed = seed % 4 == 3
        steps = draw.sample(cluster.nodes, 3) + draw.sample(cluster.nodes, 3)
        if seed % 4 == 2:
            draw.shuffle(steps)

        def is_refusing() -> bool:
            return all("other code" in str(node.status().problems) for node in world.nodes.values())

        async def schedule() -> list[int]:
            async with load(cluster) as sums:
                for node_id in steps:
                    await asyncio.sleep(draw.choice((0.0, 0.02, 0.2)))
                    if node_id in cluster.down:
                        await deploy(cluster, Edited, node_id)
                    elif is_killed:
                        cluster.kill(node_id)
                    else:
                        await world.shut_down(node_id)
                count = len(sums) + 2  # Each client may still get one reply of the old code.
                await until(lambda: len(sums) > count or is_refusing(), within=60.0)
                if is_killed and is_refusing():
                    helper = draw.choice(cluster.nodes)
                    await deploy(cluster, Till, helper)
                    await until(lambda: len(sums) > count, within=60.0)
                    await deploy(cluster, Edited, helper)
            return sums

        assert sales_without_fee(cluster, cluster.run(schedule)) > 3


@pytest.mark.slow
@seeds
def test_a_follower_that_missed_an_upgrade_gets_the_migrated_state(seed: int) -> None:
    settings = Settings(
        raft=RaftConfig(keep_entries=1),
        snapshots=SnapshotPolicy(entries=20, ratio=0.0),
        compare_interval=1.0,
    )
    with SimulatedCluster(Till, seed=seed, settings=settings) as cluster:
        world = cluster.world
        old, *new = world.random("schedule").sample(cluster.nodes, 3)

        async def schedule() -> list[int]:
            async with load(cluster) as sums:
                cluster.crash(old)
                await deploy(cluster, Second, *new)
                logs = [core.state.log for core in world.cores().values()]
                last = max(log.last_index for log in logs)
                await until(lambda: all(log.base_index > last for log in logs), within=60.0)
                await deploy(cluster, Second, old)
                await until(lambda: cluster.replica(old).upgrades, within=60.0)
            return sums

        count = sales_without_fee(cluster, cluster.run(schedule))
        assert [(2, count)] == cluster.replica(old).upgrades
