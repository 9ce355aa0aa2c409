"""The time without writes after the leader fails, in virtual time."""

import asyncio

import pytest

from liferaft.errors import NoLeader
from liferaft.recipes.todo import TodoList
from liferaft.testing.simulated import SimulatedCluster
from tests.support.stubs import stub_of

SEEDS = 31


def gap(seed: int, *, is_reset: bool) -> float:
    """Return the seconds from the end of the leader to the next write that is acknowledged.

    With `is_reset`, only the leader's process ends, and the system resets the client's connection.
    Without it, the whole machine fails, and the connection stays open but silent.
    """
    with SimulatedCluster(TodoList, seed=seed) as cluster:

        async def scene() -> float:
            leader = await cluster.wait_leader()
            todo = stub_of(cluster, TodoList)
            await todo.add("before")
            await asyncio.sleep(1)
            if is_reset:
                cluster.kill(leader)
            else:
                cluster.crash(leader)
            killed_at = cluster.now
            await todo.add("after")
            return cluster.now - killed_at

        return cluster.run(scene)


@pytest.mark.slow
@pytest.mark.parametrize("is_reset", [True, False])
def test_writes_resume_as_soon_as_a_leader_is_elected(is_reset: bool) -> None:
    """Followers begin at once after a kill, and otherwise after 1.01 s of silence.

    The client finds the new leader at once. If its connection was not reset, it does so by asking
    the other nodes.
    """
    gaps = sorted(gap(seed, is_reset=is_reset) for seed in range(SEEDS))

    least, median, most = (0.01, 0.08, 0.2) if is_reset else (0.95, 1.1, 1.2)
    assert least < gaps[0]
    assert gaps[len(gaps) // 2] < median, gaps
    assert sum(each > most for each in gaps) <= 1, f"votes are seldom split: {gaps}"


def test_a_client_that_starts_during_the_silence_is_not_sent_to_the_frozen_leader() -> None:
    with SimulatedCluster(TodoList) as cluster:
        leader = cluster.run(cluster.wait_leader())
        cluster.sleep(0.5)
        cluster.pause(leader)
        paused_at = cluster.now
        cluster.sleep(0.3)
        followers = [each for each in cluster.nodes if each != leader]
        cluster.run(stub_of(cluster, TodoList, nodes=followers).add("after"))
        cluster.resume(leader)

        assert cluster.now - paused_at < 1.15


def test_a_node_without_a_leader_tells_a_new_client_soon() -> None:
    with SimulatedCluster(TodoList) as cluster:
        survivor = cluster.run(cluster.wait_leader())
        cluster.kill(*(each for each in cluster.nodes if each != survivor))
        cluster.sleep(3)

        with pytest.raises(NoLeader):
            cluster.run(stub_of(cluster, TodoList, nodes=[survivor], timeout=0.75).add("milk"))


@pytest.mark.parametrize(("seconds", "elections"), [(0.6, 0), (0.9, 0), (1.2, 1)])
def test_only_a_pause_above_the_timeout_causes_an_election(seconds: float, elections: int) -> None:
    with SimulatedCluster(TodoList) as cluster:
        leader = cluster.run(cluster.wait_leader())
        cluster.sleep(0.5)
        before = cluster.world.safety.elections
        cluster.pause(leader)
        cluster.sleep(seconds)
        cluster.resume(leader)
        cluster.sleep(1)

        assert elections == cluster.world.safety.elections - before


@pytest.mark.slow
def test_failover_stays_fast_after_many_leader_changes() -> None:
    with SimulatedCluster(TodoList, seed=3) as cluster:

        async def scene() -> list[float]:
            todo = stub_of(cluster, TodoList)
            gaps = []
            for _ in range(8):
                leader = await cluster.wait_leader()
                await todo.add("before")
                await asyncio.sleep(2)
                term = cluster.world.nodes[leader].status().current_term
                cluster.world.network.reset_connections(leader)
                cluster.kill(leader)
                killed_at = cluster.now
                await todo.add("after")
                # About one election in 200 ends with a split vote, and needs another timeout.
                new_term = max(node.status().current_term for node in cluster.world.nodes.values())
                assert new_term <= term + 2
                gaps.append((cluster.now - killed_at) / (new_term - term))
                await cluster.restart(leader)
            return gaps

        gaps = cluster.run(scene)

        assert max(gaps) < 0.65, gaps


def after_outage(seed: int) -> float:
    """Return the delay between the election and the next write, after a six-second outage."""
    with SimulatedCluster(TodoList, size=5, seed=seed) as cluster:

        async def scene() -> float:
            leader = await cluster.wait_leader()
            todo = stub_of(cluster, TodoList, timeout=60.0)
            await todo.add("before")
            others = [node for node in cluster.nodes if node != leader]
            cluster.kill(leader, *others[:2])
            write = asyncio.ensure_future(todo.add("after"))
            await asyncio.sleep(6)
            await cluster.restart(others[0])
            await cluster.wait_leader()
            elected_at = cluster.now
            await write
            return cluster.now - elected_at

        return cluster.run(scene)


@pytest.mark.slow
def test_writes_resume_at_once_when_a_majority_returns_after_a_long_outage() -> None:
    """The client follows a redirect at once, even to a node that refused it for seconds."""
    waits = [after_outage(seed) for seed in range(25)]

    assert max(waits) < 0.1, waits
