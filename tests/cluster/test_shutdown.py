"""An orderly stop leaves nothing in the log that the next start must apply."""

import asyncio

import pytest

from liferaft.recipes.kv import KeyValue
from liferaft.testing.simulated import SimulatedCluster
from tests.cluster.harness import NodeCluster
from tests.support.stubs import stub_of


@pytest.mark.slow
def test_a_node_that_was_stopped_before_the_bootstrap_can_bootstrap_its_cluster_later() -> None:
    with SimulatedCluster(KeyValue, seed=1) as cluster:
        world = cluster.world

        async def start_over() -> None:
            for node_id in cluster.nodes:
                await world.stop_cleanly(node_id)
                world.disks[node_id] = world._make_disk(node_id)
            for node_id in cluster.nodes:  # each alone, so that none can bootstrap a cluster
                await world.start(node_id)
                await asyncio.sleep(1.0)
                await world.shut_down(node_id)
            for node_id in cluster.nodes:
                await world.start(node_id)

        cluster.run(start_over)
        cluster.run(stub_of(cluster, KeyValue).put(b"k", b"v"))


@pytest.mark.looptime(noop_cycles=0)
@pytest.mark.parametrize("others", [2, 1])
async def test_a_leader_hands_over_at_once_and_stays_until_another_leads(others: int) -> None:
    """If there is only one other node, that node needs the vote of the old leader."""
    cluster = NodeCluster()
    await cluster.start()
    leader = await cluster.leader()
    await cluster.write(3)
    for name in [each for each in cluster.peers if each != leader.config.node_id][others:]:
        await cluster.stop(name)
    loop = asyncio.get_running_loop()
    began = loop.time()
    await leader.prepare_stop()
    passed, follows = loop.time() - began, leader.driver.core.leader
    await cluster.stop(leader.config.node_id)
    leads = [name for name, node in cluster.nodes.items() if node.status().role == "leader"]
    await cluster.stop()

    assert passed < leader.config.raft.election_timeout
    assert [follows] == leads


@pytest.mark.looptime(noop_cycles=0)
async def test_a_follower_or_a_single_node_stops_without_delay() -> None:
    cluster = NodeCluster()
    await cluster.start()
    leader = await cluster.leader()
    others = [node for node in cluster.nodes.values() if node is not leader]
    loop = asyncio.get_running_loop()
    times = [loop.time()]
    for node in others:
        await node.prepare_stop()
    times.append(loop.time())
    assert leader is await cluster.leader()
    await cluster.stop(*(node.config.node_id for node in others))
    times.append(loop.time())
    await leader.prepare_stop()
    times.append(loop.time())
    await cluster.stop()

    assert times[1] - times[0] < leader.config.raft.election_timeout
    assert times[3] - times[2] <= 3 * leader.config.raft.election_timeout


@pytest.mark.looptime(noop_cycles=0)
async def test_a_stopping_node_stops_its_driver_first() -> None:
    """The node leads, and is about to write information about the members to the log."""
    cluster = NodeCluster()
    await cluster.start()
    leader = await cluster.leader()
    driver, member_table = leader.driver, leader.member_table
    while member_table._writing is None:  # noqa: ASYNC110 - virtual time
        await asyncio.sleep(0.001)
    stopping = asyncio.get_running_loop().create_task(leader.stop())
    await asyncio.sleep(0)
    is_stopped = driver.is_stopped
    await stopping
    is_writing = member_table._writing is not None
    await cluster.stop()

    assert is_stopped
    assert not is_writing
