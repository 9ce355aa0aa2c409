"""Operations on the nodes of a simulated world.

Only a minority of disks is damaged at a time, and only data that other nodes hold is lost.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from liferaft.raft.types import NodeId
from liferaft.recipes.todo import TodoList
from liferaft.testing.sim.environment.loop import running_loop
from liferaft.testing.sim.settings import Settings
from liferaft.testing.sim.world import World
from liferaft.testing.simulated import SimulatedCluster


def run_scenario(scenario: Callable[[World, NodeId], Awaitable[None]], *, nodes: int = 3) -> None:
    """Run `scenario` with a simulated world and its leader, after the first commit."""
    with SimulatedCluster(TodoList, size=nodes, seed=1, settings=Settings()) as cluster:
        while cluster.world.safety.committed_index == 0:
            assert cluster.now < 20.0
            cluster.sleep(0.05)
        assert cluster.leader is not None
        cluster.run(scenario(cluster.world, cluster.leader))


def test_a_leader_transfers_leadership_before_it_shuts_down() -> None:
    async def scenario(world: World, leader: NodeId) -> None:
        began = running_loop().true_time
        was_stopped = await world.shut_down(leader)
        took = running_loop().true_time - began

        assert was_stopped
        assert leader not in world.nodes
        assert world.leader() not in (None, leader)
        assert took < world.settings.raft.election_timeout

    run_scenario(scenario)


def test_a_crash_during_shutdown_does_not_count_as_an_orderly_stop() -> None:
    async def scenario(world: World, leader: NodeId) -> None:
        stopping = asyncio.create_task(world.shut_down(leader))
        await asyncio.sleep(0.0005)
        world.crash(leader)

        assert not await stopping
        assert not await world.shut_down(leader), "nothing runs there any more"

    run_scenario(scenario)


def test_a_crash_during_the_last_snapshot_does_not_cancel_the_fault_that_stops_the_node() -> None:
    with SimulatedCluster(TodoList, seed=1, settings=Settings()) as cluster:
        stopping = shut_down_until_the_snapshot(cluster, "n1")

        async def crash() -> None:
            cluster.world.crash("n1")
            await asyncio.wait([stopping])

        cluster.run(crash())

    assert not stopping.cancelled()
    assert not stopping.result()


def test_a_shutdown_can_be_cancelled_during_the_last_snapshot() -> None:
    with SimulatedCluster(TodoList, seed=1, settings=Settings()) as cluster:
        stopping = shut_down_until_the_snapshot(cluster, "n1")
        stopping.cancel()
        cluster.run(asyncio.wait([stopping]))

        assert stopping.cancelled()
        assert "n1" in cluster.world.nodes


def test_an_error_while_a_node_prepares_to_stop_reaches_the_caller(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def fail() -> None:
        raise RuntimeError("a bug in the shutdown")

    async def scenario(world: World, leader: NodeId) -> None:
        monkeypatch.setattr(world.nodes[leader], "prepare_stop", fail)

        with pytest.raises(RuntimeError, match="a bug in the shutdown"):
            await world.shut_down(leader)

    run_scenario(scenario)


def shut_down_until_the_snapshot(cluster: SimulatedCluster, node_id: NodeId) -> asyncio.Task[bool]:
    """Begin to shut down a node, and return that task while the node writes its last snapshot."""
    todo: Any = cluster.stub(TodoList)

    async def begin() -> asyncio.Task[bool]:
        await todo.add("milk")  # A node takes no snapshot before the first command.
        stopping = asyncio.create_task(cluster.world.shut_down(node_id))
        while not any(".snapshot" in path for path in cluster.world.disks[node_id].paths()):
            assert not stopping.done()
            await asyncio.sleep(0.0001)
        return stopping

    return cluster.run(begin())


def followers(world: World, leader: NodeId) -> list[NodeId]:
    return [node_id for node_id in world.node_ids if node_id != leader]


@pytest.mark.slow
def test_a_majority_of_disks_stays_undamaged() -> None:
    async def scenario(world: World, leader: NodeId) -> None:
        one, other, third, _ = followers(world, leader)
        world.damage.add(one, lambda: None)
        assert not world.damage.can_damage(one), "it is damaged already"
        assert world.damage.can_damage(other)
        world.damage.add(other, lambda: None)

        assert [one, other] == world.damage.damaged
        assert not world.damage.can_damage(third), "of five only two may be"
        world.damage.repair(one)
        assert world.damage.can_damage(third)

    run_scenario(scenario, nodes=5)


def test_damage_is_undone_in_reverse_order() -> None:
    async def scenario(world: World, leader: NodeId) -> None:
        undone: list[int] = []
        world.damage.add(leader, lambda: undone.append(1))
        world.damage.add(leader, lambda: undone.append(2), lambda: undone.append(3))
        world.damage.repair(leader)
        world.damage.repair(leader)

        assert [3, 2, 1] == undone

    run_scenario(scenario)


def test_a_follower_may_lose_its_data_if_the_other_nodes_have_all_entries() -> None:
    async def scenario(world: World, leader: NodeId) -> None:
        one, other = followers(world, leader)
        await _all_stored(world)

        assert not world.damage.can_lose_data(leader)
        assert world.damage.can_lose_data(one)
        assert world.damage.can_lose_data(other), "the previously wiped node has caught up"

    run_scenario(scenario)


def test_no_node_may_lose_its_data_while_another_is_down_or_damaged() -> None:
    async def scenario(world: World, leader: NodeId) -> None:
        one, other = followers(world, leader)
        await _all_stored(world)
        world.damage.add(other, lambda: None)
        assert not world.damage.can_lose_data(one)
        world.damage.repair(other)
        world.crash(other)

        assert not world.damage.can_lose_data(one)

    run_scenario(scenario)


async def _all_stored(world: World) -> None:
    """Wait until every node has stored all of the leader's entries and knows them as committed."""
    async with asyncio.timeout(20.0):
        while any(  # noqa: ASYNC110 - virtual time
            core.commit_index != core.last_index
            or core.state.log.stable_index != world.safety.committed_index
            for core in world.cores().values()
        ):
            await asyncio.sleep(0.05)
