"""An entry with many slow commands causes no election, and a crash inside it repeats none."""

import asyncio
from functools import partial
from typing import Any

from liferaft.testing.sim.settings import Settings
from liferaft.testing.simulated import SimulatedCluster
from tests.replicated.schedules.harness import machine_of, seeds, settings_of, until
from tests.support.stubs import stub_of

CALLS = 30


class Tickets:
    def __init__(self) -> None:
        self.last = 0

    def take(self) -> int:
        self.last += 1
        return self.last


def slow_stub(cluster: SimulatedCluster) -> Any:
    """Return a connected stub. From now on, `CALLS` commands take three election timeouts."""
    stub = stub_of(cluster, Tickets, timeout=60.0)
    cluster.run(stub.take())

    def charged(node_id: str, execute: Any, call: object) -> Any:
        cluster.world.machines[node_id].work(0.03)
        return execute(call)

    for node_id in cluster.nodes:
        (hosted,) = machine_of(cluster, node_id).objects.values()
        vars(hosted)["execute"] = partial(charged, node_id, hosted.execute)
    return stub


def test_a_long_entry_yields_to_heartbeats() -> None:
    with SimulatedCluster(Tickets, settings=Settings()) as cluster:
        stub = slow_stub(cluster)
        core = cluster.world.nodes[cluster.run(cluster.wait_leader())].driver.core
        term, last_index = core.current_term, core.last_index

        async def take_all() -> None:
            await asyncio.gather(*(stub.take() for _ in range(CALLS)))

        cluster.run(take_all)
        cluster.run(cluster.wait_equal)

        assert term == core.current_term
        assert core.last_index < last_index + 5


@seeds
def test_each_command_runs_once_although_the_leader_crashes_inside_their_entry(seed: int) -> None:
    with SimulatedCluster(Tickets, seed=seed, settings=settings_of(seed)) as cluster:
        stub = slow_stub(cluster)
        leader = cluster.run(cluster.wait_leader())
        machine = machine_of(cluster, leader)

        async def take_all() -> list[int]:
            calls = asyncio.gather(*(stub.take() for _ in range(CALLS)))
            await until(lambda: machine.progress, within=10.0)
            cluster.crash(leader)
            return await calls

        assert list(range(2, CALLS + 2)) == sorted(cluster.run(take_all))
        cluster.run(cluster.restart(leader))
        cluster.run(cluster.wait_equal)
        assert CALLS + 1 == cluster.replica(leader).last
