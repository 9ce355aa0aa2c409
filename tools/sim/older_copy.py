"""Runs with the fault "an older copy of a disk", which a cluster cannot always survive.

While some nodes lag and others are silent, one node starts from an older copy of its disk. It helps
to elect a leader that lacks acknowledged writes, and then the silent nodes return. Raft's safety
properties no longer hold, so from then on the run checks these:

- *loud difference*: the running replicas are equal, or the status is not healthy.
- *last copy*: a write that another node has known for `WINDOW` seconds stays on some disk.
- *reported loss*: the status names each node that has ended with lost writes.

A node may end only because it has lost writes, or because it is the older copy.
"""

import asyncio
from collections import Counter, deque
from collections.abc import Mapping, Sequence
from functools import partial
from random import Random
from typing import Final, cast

from msgspec.structs import replace
from typing_extensions import override

from liferaft.admin.health import ClusterStatus, summarize
from liferaft.cluster.config import NodeConfig
from liferaft.cluster.divergence import MISSED_ROUNDS, WAIT_MAX
from liferaft.cluster.members.commit_note import NOTE_INTERVAL
from liferaft.cluster.members.force_new import recover_alone
from liferaft.cluster.members.lost_writes import ForkedDirectory
from liferaft.cluster.node import start_node
from liferaft.cluster.status.observer import DriverCycle, Observation
from liferaft.cluster.status.problems import ProblemKind
from liferaft.errors import LiferaftError, OutdatedDirectory
from liferaft.raft.types import NodeId
from liferaft.replicated.machine import ReplicatedMachine
from liferaft.replicated.node_factory import replicated_node
from liferaft.storage.snapshots.store import snapshot_directory
from liferaft.testing.sim.checks.violation import PropertyViolated
from liferaft.testing.sim.environment.fault_log import FaultLog, note
from liferaft.testing.sim.environment.faulty_disk import FaultyDisk
from liferaft.testing.sim.environment.loop import VirtualLoop, running_loop
from liferaft.testing.sim.faults import network
from liferaft.testing.sim.faults.schedule import FaultInjector
from liferaft.testing.sim.options import FaultStep, SimulationOptions
from liferaft.testing.sim.report.events import CycleObserver
from liferaft.testing.sim.run import Simulation, draw_timing, progress_seconds
from liferaft.testing.sim.workloads import WorkloadClient
from liferaft.testing.sim.world import DATA, World

KIND: Final = "an older copy of a disk"

WINDOW: Final = NOTE_INTERVAL + 0.1
"""Seconds for which a node must have known a write to protect it. The rest is for the sync."""

COMPARE_INTERVAL: Final = 1.0
"""Seconds between two comparisons of the replicas, so that a run has time for several."""

_LEDGER: Final = "Ledger"
_SAMPLE_INTERVAL: Final = 0.1


class Ledger:
    """The keys of all writes, in their order."""

    def __init__(self) -> None:
        self.keys: list[str] = []

    def add(self, key: str) -> None:
        """Append a key."""
        self.keys.append(key)


class LedgerWorkload:
    """Each call adds a new key."""

    def __init__(self) -> None:
        self._outcomes: Counter[str] = Counter()

    def objects(self) -> Mapping[str, object]:
        """See `Workload`."""
        return {_LEDGER: Ledger()}

    async def step(self, client: WorkloadClient) -> None:
        """See `Workload`."""
        try:
            await client.stub(_LEDGER, Ledger).add(f"{client.name} at {client.now}")
        except LiferaftError:
            self._outcomes["unknown"] += 1
            await client.leave()  # The cluster may have lost the session too.
        else:
            self._outcomes["ok"] += 1

    def check_now(self, world: World) -> None:
        """See `Workload`. `OlderCopyWorld` has the checks."""

    async def check_end(self, client: WorkloadClient, world: World) -> None:
        """See `Workload`. The cluster may rightly have lost its majority."""

    def outcomes(self) -> Mapping[str, int]:
        """See `Workload`."""
        return self._outcomes


class OlderCopyWorld(World):
    """A world that stops checking Raft's properties when a disk is set back."""

    older: NodeId | None = None
    """The node whose disk was set back."""

    def keys_of(self, node_id: NodeId) -> list[str]:
        """Return the writes that a running node has applied."""
        return cast("Ledger", self.instances[node_id][_LEDGER]).keys  # as `LedgerWorkload` made it

    def status(self) -> ClusterStatus:
        """Return the status that the running nodes give."""
        return summarize([each.status() for each in self.nodes.values()], {}, {})

    @property
    def keepers(self) -> list[NodeId]:
        """The nodes that have ended with lost writes."""
        return [name for name, why in self._excluded.items() if isinstance(why, ForkedDirectory)]

    @override
    def _observe(self, loop: VirtualLoop, node_id: NodeId, life: int, cycle: Observation) -> None:
        if self.older is None:
            super()._observe(loop, node_id, life, cycle)
        elif type(cycle) is DriverCycle:
            for observer in self.observers[:1]:  # The others expect Raft's properties.
                observer.cycle(node_id, loop.true_time, cycle)

    @override
    def _explain(self, node_id: NodeId, failure: LiferaftError) -> None:
        if isinstance(failure, ForkedDirectory) and self.older is not None:
            self.counts["a node ends with lost writes, or refuses to start"] += 1
        elif isinstance(failure, OutdatedDirectory) and node_id == self.older:
            self.counts["the older copy ends, or refuses to start"] += 1
        else:
            self.violate(failure)

    @override
    def _end_exclusion(self, node_id: NodeId, refusal: LiferaftError) -> None:
        """Leave each exclusion in place."""

    @override
    def check_equal(self) -> None:
        """Allow any difference while the run lasts."""


async def _set_disk_back(world: OlderCopyWorld, draw: Random) -> None:
    """Let the smallest majority lose the writes that only one of its nodes had."""
    older, *others = draw.sample(world.node_ids, len(world.node_ids))
    lagging, silent = others[: len(others) // 2], others[len(others) // 2 :]
    image = world.disks[older].image()
    await asyncio.sleep(draw.choice((0.0, 0.5)))
    for node_id in filter(world.up.__contains__, lagging):
        world.crash(node_id, is_power_cut=draw.random() < 0.5)
    await asyncio.sleep(draw.choice((0.3, 3.0, 4.0, 8.0)))

    way = draw.choice(("killed", "power cut", "paused", "cut off"))
    pairs = [(one, other) for one in silent for other in (older, *lagging)]
    cut = [*pairs, *(pair[::-1] for pair in pairs)] if way == "cut off" else []
    undo_cut = world.network.cut(*cut)
    for node_id in silent:
        if way == "paused":
            world.pause(node_id)
        elif way != "cut off" and node_id in world.up:
            world.crash(node_id, is_power_cut=way == "power cut")

    world.counts[KIND] += 1
    note(older)
    world.older = older
    if older in world.up:  # One network fault crashes a node.
        world.crash(older)
    world.disks[older].restore(image)
    for node_id in (*lagging, older):
        await world.start(node_id)
    # A restarted node waits five seconds for silent members before it votes.
    await asyncio.sleep(draw.choice((1.0, 8.0, 12.0)))
    # After a restart, only a node's snapshot knows the terms that it has compacted.
    for node_id in draw.sample([*lagging, older], draw.randint(0, len(lagging) + 1)):
        if await world.shut_down(node_id):
            await world.start(node_id)
            await asyncio.sleep(draw.choice((0.0, 7.0)))

    undo_cut()
    for node_id in silent:
        world.resume(node_id)
        await world.start(node_id)


class OlderCopySimulation(Simulation[OlderCopyWorld]):
    """A run with one older copy, and in half of the runs with network faults too."""

    def __init__(
        self,
        seed: int,
        options: SimulationOptions,
        observers: Sequence[CycleObserver] = (),
        fault_log: FaultLog | None = None,
    ) -> None:
        super().__init__(seed, options, LedgerWorkload(), observers, fault_log)
        draw = Random(f"{seed} older copy")
        has_others = draw.random() < 0.5
        others = [each for each in self._steps if each.kind in network.KINDS and has_others]
        self._steps = [*others, FaultStep(len(self._steps), draw.uniform(3.0, 5.0), KIND)]
        self._protected: dict[NodeId, set[str]] = {}

    @override
    def _make_world(self) -> OlderCopyWorld:
        world = OlderCopyWorld(
            self._seed,
            self._options.nodes,
            self._workload.objects,
            self._observers,
            self._fault_log,
            timing=draw_timing(self._seed),
        )
        world.settings = replace(world.settings, compare_interval=COMPARE_INTERVAL)
        return world

    @override
    async def _inject_faults(self, world: OlderCopyWorld) -> None:
        injector = FaultInjector(world, {**network.KINDS, KIND: _set_disk_back})

        async def execute(step: FaultStep) -> None:
            await asyncio.sleep(step.at)
            await injector.execute(step)

        async with asyncio.TaskGroup() as group:
            watchers = [group.create_task(self._follow(world, each)) for each in world.node_ids]
            await asyncio.gather(*map(execute, self.schedule))
            world.network.heal()
            await asyncio.sleep(WAIT_MAX + (MISSED_ROUNDS + 2) * COMPARE_INTERVAL)
            for watcher in watchers:
                watcher.cancel()

    async def _follow(self, world: OlderCopyWorld, node_id: NodeId) -> None:
        """Collect the writes that a node has known for `WINDOW` seconds without a break."""
        protected = self._protected[node_id] = set()
        samples: deque[tuple[float, list[str], int]] = deque()
        loop = running_loop()
        while True:
            await asyncio.sleep(_SAMPLE_INTERVAL)
            if node_id not in world.nodes or loop.is_paused(world.machines[node_id]):
                samples.clear()
                continue
            keys = world.keys_of(node_id)
            samples.append((loop.true_time, keys, len(keys)))
            while samples[0][0] + WINDOW < loop.true_time:
                _, known, count = samples.popleft()
                protected.update(known[:count])

    @override
    async def _check_end(self, world: OlderCopyWorld, judge: WorkloadClient) -> None:
        keepers = world.keepers
        for node_id in keepers:
            await world.start(node_id)  # It must refuse, and tell the members that have missed it.
        await asyncio.sleep(1.0)
        self._check_status(world, keepers)
        await world.stop()
        kept: set[str] = set()
        for node_id in world.node_ids:
            kept.update(await _read_disk(world, node_id))
        for node_id, protected in self._protected.items():
            if node_id != world.older and (lost := protected - kept):
                raise PropertyViolated(
                    "last copy", f"no disk has {len(lost)} writes that {node_id} knew as committed"
                )
        self._digest.add(dict(self._workload.outcomes()))

    def _check_status(self, world: OlderCopyWorld, keepers: list[NodeId]) -> None:
        status = world.status()
        states = {name: tuple(world.keys_of(name)) for name in world.nodes}
        if status.health == "healthy" and len(set(states.values())) > 1:
            sizes = {name: len(keys) for name, keys in states.items()}
            raise PropertyViolated("loud difference", f"the status is healthy with {sizes} keys")
        reported = {each.node for each in status.problems if ProblemKind.WRITES_LOST.among([each])}
        if world.nodes and reported != set(keepers):
            raise PropertyViolated(
                "reported loss", f"{keepers} have lost writes, but the status names {reported}"
            )


async def _read_disk(world: World, node_id: NodeId) -> list[str]:
    """Return the writes on a node's disk, as an operator finds them: by recovering a copy."""
    disk = FaultyDisk(world.random(f"copy of {node_id}"))
    disk.make_directory(snapshot_directory(DATA))
    disk.restore(world.disks[node_id].image())
    await recover_alone(disk, DATA, "copy")
    ledger = Ledger()
    config = NodeConfig(
        node_id=node_id,
        peers={node_id: f"memory:copy-of-{node_id}"},
        cluster_name="copy",
        data=DATA,
        segment_bytes=world.settings.segment_bytes,
    )
    setup = replicated_node(
        config,
        {_LEDGER: ledger},
        network=world.network.host(f"copy-of-{node_id}", None),
        disk=disk,
        random=world.random(f"node of the copy of {node_id}"),
        make_machine=partial(ReplicatedMachine, environment={}),
    )
    node = await start_node(setup)
    try:
        async with asyncio.timeout(progress_seconds(world)):
            await node.driver.wait_applied(node.driver.core.last_index)
    finally:
        await node.stop()
    return ledger.keys
