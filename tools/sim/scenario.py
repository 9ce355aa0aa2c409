"""`Scenario`: the base class for the workload of one recipe."""

import asyncio
import random as random_module
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Iterator
from contextlib import AsyncExitStack, contextmanager, suppress
from contextvars import Context
from typing import ClassVar

from liferaft.errors import QuotaExceeded
from liferaft.recipes.helpers.base import TEMPORARY
from liferaft.rpc.runtime.typed_calls import acall
from liferaft.testing.sim.checks.violation import PropertyViolated
from liferaft.testing.sim.client import SimulatedClient
from liferaft.testing.sim.environment.loop import running_loop
from liferaft.testing.sim.world import World
from tools.sim.world import OwnWorld


class Scenario(ABC):
    """The use of one recipe in one run. `stack` closes the helpers at the end."""

    hosted: ClassVar[type]

    def __init__(self, world: OwnWorld, stack: AsyncExitStack, outcomes: Counter[str]) -> None:
        self._world = world
        self._stack = stack
        self._outcomes = outcomes
        self._random: random_module.Random = world.random(type(self).__name__)

    @classmethod
    def make_hosted(cls, seed: int) -> object:
        """Return the initial object of a node. A subclass can vary it by the seed of the run."""
        del seed
        return cls.hosted()

    @abstractmethod
    async def run(self, client: SimulatedClient) -> None:
        """Use the recipe from one machine, until this is cancelled."""

    @abstractmethod
    async def check_end(self, judge: SimulatedClient) -> None:
        """Check the results, after the faults and `run` have ended."""

    @property
    def _are_clocks_sound(self) -> bool:
        return not self._world.counts["wild clock rate"]

    async def _work(self) -> None:
        await asyncio.sleep(self._random.expovariate(10))

    async def _change_quota_forever(self, client: SimulatedClient, headroom_bytes: int) -> None:
        """On some machines, keep moving the quota to a little above or below its use."""
        if self._random.random() < 0.7:
            return
        stub = await client.aconnect(self.hosted)
        self._stack.push_async_callback(client.aclose, stub)
        while True:
            await asyncio.sleep(self._random.expovariate(1))
            with suppress(*TEMPORARY):
                used_bytes = (await acall(stub.quota)).used_bytes
                headroom = self._random.randrange(-headroom_bytes // 4, headroom_bytes)
                await acall(stub.set_quota, max(0, used_bytes + headroom))

    @contextmanager
    def _counting_refusals(self) -> Iterator[None]:
        try:
            yield
        except QuotaExceeded:
            self._outcomes["puts beyond the quota"] += 1

    def _require(self, condition: object, name: str, detail: str) -> None:
        # An exception would not do: helpers treat it as a failure of the user's code.
        if not condition:
            self._world.violate(PropertyViolated(name, detail))


def pause_client(world: World, client: SimulatedClient, seconds: float) -> None:
    """Stop the machine of a client for a while."""
    world.counts["paused client"] += 1
    loop = running_loop()
    loop.pause(client.machine)
    # Use an empty context, so that the timer does not belong to the paused machine.
    loop.call_at_true(loop.true_time + seconds, loop.resume, client.machine, context=Context())
