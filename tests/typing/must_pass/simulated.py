"""A stub of a simulated cluster has the type of its interface."""

from typing import Protocol, assert_type

import liferaft
from liferaft.testing import SimulatedCluster


class Counter:
    def add(self, amount: int) -> int:
        return amount


class AwaitedCounter(Protocol):
    async def add(self, amount: int) -> int: ...


def use(cluster: SimulatedCluster) -> None:
    counter = cluster.stub(Counter)
    assert_type(cluster.run(liferaft.acall(counter.add, 5)), int)
    assert_type(cluster.run(cluster.stub(AwaitedCounter).add(5)), int)
