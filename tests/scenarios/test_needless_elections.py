"""No node campaigns while the leader runs, although one frame in twenty is lost.

To run this for an hour: `python -m tests.scenarios.test_needless_elections 3600`.
"""

import asyncio
import contextlib
import sys
import time

import pytest

from liferaft.errors import LiferaftError
from liferaft.raft.config import PROFILES
from liferaft.recipes.todo import TodoList
from liferaft.testing.sim.environment.network import Conditions
from liferaft.testing.sim.settings import Settings
from liferaft.testing.simulated import SimulatedCluster
from tests.support.stubs import stub_of

LOSS = 0.05
SECONDS = 120.0


def terms_of(profile: str, seconds: float, *, loss: float = LOSS, seed: int = 1) -> tuple[int, int]:
    """Return the numbers of new terms and of executed commands of a cluster under load."""
    settings = Settings(raft=PROFILES[profile])
    with SimulatedCluster(TodoList, seed=seed, settings=settings) as cluster:

        async def scene() -> tuple[int, int]:
            await cluster.wait_leader()
            todo = stub_of(cluster, TodoList)
            await todo.add("the first")
            cluster.world.network.set_conditions(Conditions(loss=loss))
            before = max(core.current_term for core in cluster.world.cores().values())
            count = 0
            while cluster.now < seconds:
                with contextlib.suppress(LiferaftError):
                    await todo.complete(1)
                    count += 1
                await asyncio.sleep(0.1)
            after = max(core.current_term for core in cluster.world.cores().values())
            return after - before, count

        return cluster.run(scene)


@pytest.mark.slow
@pytest.mark.parametrize("profile", ["default", "lan"])
def test_a_loaded_cluster_keeps_its_leader_while_frames_are_lost(profile: str) -> None:
    terms, count = terms_of(profile, SECONDS)

    assert terms == 0
    assert count > SECONDS


@pytest.mark.slow
def test_a_cluster_with_much_higher_loss_changes_its_leader() -> None:
    """This shows that the test above can fail."""
    terms, _ = terms_of("lan", 30.0, loss=0.7)

    assert terms > 0


if __name__ == "__main__":
    for each in ("default", "lan"):
        began = time.perf_counter()
        found, commands = terms_of(each, float(sys.argv[1]))
        took = time.perf_counter() - began
        print(  # noqa: T201
            f"{each}: {found} needless elections, {commands} commands, {took:.0f} s of work"
        )
