"""A bug spoils a state, and a rolling upgrade repairs it, during the simulator's random faults."""

import asyncio
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, ClassVar

import pytest
from msgspec.structs import replace
from typing_extensions import override

from liferaft.errors import ConfigurationError, LiferaftError
from liferaft.replicated.machine import ReplicatedMachine
from liferaft.testing.sim.faults.process import restart
from liferaft.testing.sim.options import UserOptions
from liferaft.testing.sim.run import Simulation, draw_timing, progress_seconds
from liferaft.testing.sim.workloads import WorkloadClient
from liferaft.testing.sim.world import MakeMachine, World
from tests.replicated.schedules.harness import seeds, until

SECONDS = 20.0


@dataclass
class Bid:
    key: str
    cents: int
    is_beaten: bool = False


class Auction:
    """Stores a float in an int, and one record in two places."""

    def __init__(self) -> None:
        self.bids: list[Bid] = []
        self.best: Bid | None = None

    def bid(self, key: str) -> int:
        if self.best is not None:
            self.best.is_beaten = True  # A snapshot that lost the sharing would lose this change.
        self.best = Bid(key, 1000 * 0.9)  # type: ignore[arg-type] # the mistake
        self.bids.append(self.best)
        return len(self.bids) - 1


class Repaired(Auction):
    @override
    def bid(self, key: str) -> int:
        self.bids[-1].is_beaten = True
        self.bids.append(Bid(key, 900))
        return len(self.bids) - 1

    def _repair(self) -> None:
        self.best = None
        for each in self.bids:
            each.cents = round(each.cents)

    liferaft_version = 2
    liferaft_migrations: ClassVar = {2: _repair}


class Bidding:
    """The workload. `positions` has the acknowledged result of each bid."""

    def __init__(self) -> None:
        self.positions: dict[str, int] = {}

    def objects(self) -> Mapping[str, object]:
        return {"Auction": Auction()}

    async def step(self, client: WorkloadClient) -> None:
        key = f"{client.name} at {client.now}"
        try:
            self.positions[key] = await client.stub("Auction", Auction).bid(key)
        except LiferaftError as error:
            client.failed(error)

    def check_now(self, world: World) -> None:
        """Leave all checks to the end."""

    async def check_end(self, judge: WorkloadClient, world: World) -> None:
        self.positions["last"] = await judge.stub("Auction", Auction).bid("last")

    def outcomes(self) -> Counter[str]:
        return Counter(acknowledged=len(self.positions))


class Deployment(World):
    """The `upgraded` nodes start with the repair. Once it is active, all nodes do."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.settings = replace(self.settings, compare_interval=2.0)
        self.upgraded: set[str] = set()
        self._all_machines: list[ReplicatedMachine] = []

    def is_repair_active(self) -> bool:
        reports = (each.versions.report for each in self._all_machines)
        return any(each.version == 2 for report in reports for each in report.active.values())

    async def upgrade(self, node_id: str) -> None:
        self.upgraded.add(node_id)
        # Another fault may keep the node down, or be starting it with the old class.
        while not isinstance(self.instances[node_id]["Auction"], Repaired):
            await self.shut_down(node_id)
            await restart(self, node_id, after=0.1)

    @override
    def _hosted(self, node_id: str) -> tuple[Mapping[str, object], MakeMachine]:
        def make_machine(*arguments: Any, **options: Any) -> ReplicatedMachine:
            self._all_machines.append(ReplicatedMachine(*arguments, **options))
            return self._all_machines[-1]

        is_upgraded = node_id in self.upgraded or self.is_repair_active()
        return {"Auction": Repaired() if is_upgraded else Auction()}, make_machine

    @override
    def _explain(self, node_id: str, failure: LiferaftError) -> None:
        # A node ends if the version rises between its start and its first message from a member.
        is_outdated = type(self.instances[node_id]["Auction"]) is Auction
        if not (
            isinstance(failure, ConfigurationError) and is_outdated and self.is_repair_active()
        ):
            super()._explain(node_id, failure)


class Repair(Simulation[Deployment]):
    def __init__(self, seed: int) -> None:
        self.bidding = Bidding()
        options = UserOptions(
            target="", workload="", nodes=3, seconds=SECONDS, commands_per_second=10, changes="no"
        )
        super().__init__(seed, options, self.bidding)

    @override
    def _make_world(self) -> Deployment:
        timing = draw_timing(self._seed)
        return Deployment(self._seed, 3, self.bidding.objects, self._observers, timing=timing)

    @override
    async def _inject_faults(self, world: Deployment) -> None:
        await asyncio.gather(super()._inject_faults(world), self._follow_the_guide(world))

    async def _follow_the_guide(self, world: Deployment) -> None:
        draw = world.random("operator")
        within = SECONDS + progress_seconds(world)
        await until(lambda: "state_invalid" in problems_in(world), within=within, step=0.2)
        *majority, last = draw.sample(world.node_ids, 3)
        for node_id in majority:
            await asyncio.sleep(draw.uniform(0.0, SECONDS / 3))
            await world.upgrade(node_id)
        await until(world.is_repair_active, within=within, step=0.2)
        await world.upgrade(last)

    @override
    async def _check_replicas(self, world: Deployment) -> None:
        await until(lambda: not problems_in(world), within=progress_seconds(world), step=0.2)
        await super()._check_replicas(world)
        auction: Any = world.instances["n1"]["Auction"]
        stored = {each.key: position for position, each in enumerate(auction.bids)}
        assert len(stored) == len(auction.bids)
        assert self.bidding.positions.items() <= stored.items()
        assert {"900"} == {repr(each.cents) for each in auction.bids}
        assert [auction.bids[-1]] == [each for each in auction.bids if not each.is_beaten]


def problems_in(world: World) -> set[str]:
    return {each.kind for node in world.nodes.values() for each in node.status().problems}


@pytest.mark.slow
@seeds
def test_a_spoiled_state_is_repaired_under_faults_and_loses_no_bid(seed: int) -> None:
    result = Repair(seed).run()

    assert result.outcomes["acknowledged"] > 1
