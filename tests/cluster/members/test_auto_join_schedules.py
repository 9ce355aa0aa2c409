"""Random faults in a StatefulSet, while clients write. `make soak PART=schedules` runs new seeds.

To repeat the seed 4711:

    LIFERAFT_FIRST_SEED=4711 pytest tests/cluster/members/test_auto_join_schedules.py -k 4711
"""

import asyncio
import errno
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from random import Random

import pytest

from liferaft.raft.configuration import members
from liferaft.testing.sim.environment.loop import run_simulated
from liferaft.testing.sim.faults import network, process
from liferaft.testing.sim.triggers import CHANGE_MOMENTS, Trigger, cycles_after
from liferaft.testing.sim.workloads import WorkloadClient
from tests.cluster.members.stateful_set import FIRST_PODS, StatefulSet, stateful_set
from tests.replicated.schedules.harness import FIRST_SEED, SEEDS

FAULT_SECONDS = 25.0
PODS_MAX = 5
SEEDS_IN_CI = 4


class Schedule:
    """The faults of one seed.

    In half of the runs, a majority of the volumes always survives, and the cluster must recover
    by itself. In the others, any volume may be detached, and the operator returns them at the end.
    """

    def __init__(self, pods: StatefulSet) -> None:
        self._pods = pods
        self._draw = pods.random("schedule")
        self._keeps_majority = self._draw.random() < 0.5
        self._forbids_bootstrap = self._draw.random() < 0.5
        self._is_over = False
        self._replaced: set[str] = set()

    async def run(self) -> None:
        pods, draw = self._pods, self._draw
        interval = draw.choice((0.5, 1.0, 2.0))
        end = asyncio.get_running_loop().time() + FAULT_SECONDS
        async with asyncio.TaskGroup() as group:
            for number in range(2):
                group.create_task(self._run_client(WorkloadClient(pods, f"client {number}")))
            while asyncio.get_running_loop().time() < end and not pods.violations:
                await asyncio.sleep(draw.expovariate(1 / interval))
                pods.is_joining = self._forbids_bootstrap and bool(pods.committed.voters)
                group.create_task(self._inject(Random(draw.random())))
            self._is_over = True
        pods.network.heal()
        for pod in pods.node_ids:
            pods.repair(pod)
        await self._recover()
        assert 1 == len(pods.histories), "a second cluster was bootstrapped"
        await pods.check_data()

    async def _run_client(self, client: WorkloadClient) -> None:
        while not self._is_over:
            await asyncio.sleep(client.random.uniform(0.0, 0.4))
            await self._pods.workload.step(client)
        await client.leave()

    # Faults.

    async def _inject(self, draw: Random) -> None:
        own: list[Callable[[Random], Awaitable[None]]] = [self._lose_volumes] * 4
        own += [self._return_volume, self._scale_up, self._fail_disk, self._disturb_change]
        common = [*network.KINDS.values(), *process.KINDS.values()]
        if draw.random() < 0.5:
            await draw.choice(own)(draw)
        else:
            await draw.choice(common)(self._pods, draw)

    async def _lose_volumes(self, draw: Random) -> None:
        pods = self._pods
        lost = draw.sample(pods.node_ids, draw.choice((1, 1, 1, 2, len(pods.node_ids))))
        for pod in lost:
            if self._may_detach(pod):
                pods.attach(pod)
        if draw.random() < 0.6:
            await self._disturb_start(draw, lost[0])

    async def _return_volume(self, draw: Random) -> None:
        pod = draw.choice(self._pods.node_ids)
        if self._may_detach(pod):
            self._pods.attach(pod, draw.choice(self._pods.volumes[pod]))

    async def _scale_up(self, draw: Random) -> None:
        pods = self._pods
        if len(pods.node_ids) < PODS_MAX:
            is_replacing = draw.random() < 0.3 and not self._replaced and pods.committed.voters
            replaced = draw.choice(FIRST_PODS) if is_replacing else ""
            self._replaced |= {replaced} - {""}
            pods.scale_up(replaces=replaced)
            await self._disturb_change(draw)

    async def _fail_disk(self, draw: Random, pod: str = "") -> None:
        volume = self._pods.disks[pod or draw.choice(self._pods.node_ids)]
        volume.fail(draw.choice(("read", "write", "sync")), errno.EIO)
        await asyncio.sleep(2.0)
        volume.heal()

    async def _disturb_start(self, draw: Random, pod: str) -> None:
        """Cut the power or fail the disk at one of the first writes to a new volume."""
        volume = self._pods.disks[pod]
        with suppress(TimeoutError):
            async with asyncio.timeout(5.0):
                for _ in range(draw.randint(0, 6)):
                    await volume.wait_for_write()
                    await asyncio.sleep(0.002)
                if draw.random() < 0.5:
                    await self._fail_disk(draw, pod)
                else:
                    await volume.wait_for_write()
                    self._pods.cut_power(pod)

    async def _disturb_change(self, draw: Random) -> None:
        """Isolate the leader, crash it, or take a volume, when the members change."""
        pods, leader = self._pods, self._pods.leader()
        if leader is None:
            return
        newest = pods.node_ids[-1] if draw.random() < 0.7 else draw.choice(pods.node_ids)
        moment = CHANGE_MOMENTS[draw.choice(("begins a change", "learns of members"))]
        trigger = Trigger(cycles_after(moment, draw.choice((0, 0, 2, 10))), lambda _: None)
        pods.triggers.arm(leader, trigger)
        with suppress(TimeoutError):
            async with asyncio.timeout(6.0):
                await trigger.fired.wait()
        match draw.choice(("isolate", "isolate", "crash", "volume")):
            case "isolate":
                others = [pod for pod in pods.node_ids if pod not in (leader, newest)]
                cuts = [(leader, pod) for pod in others] + [(pod, leader) for pod in others]
                undo = pods.network.cut(*cuts)
                await asyncio.sleep(draw.uniform(0.5, 3.0))
                undo()
            case "crash":
                pods.cut_power(leader)
            case _:
                await asyncio.sleep(draw.choice((0.0, 0.1, 1.0)))
                if self._may_detach(newest):
                    pods.attach(newest)

    def _may_detach(self, pod: str) -> bool:
        pods = self._pods
        if not pods.committed.voters:
            return False  # See test_bootstrap.py for a disk that is lost during the bootstrap.
        voters = pods.committed.voters
        intact = {each for each in pods.node_ids if pods.name_of(each) in voters} - {pod}
        if self._keeps_majority:
            # A pod that does not vote yet counts as lost: its promotion may be under way.
            return 2 * len(intact - self._replaced) > len(pods.node_ids)
        # Without LIFERAFT_JOIN, three empty first pods bootstrap a new cluster.
        return bool(intact & set(FIRST_PODS)) or pods.is_joining

    # The operator, after the faults.

    async def _recover(self) -> None:
        """Do only what the guide asks of an operator, until every pod is a voter."""
        pods = self._pods
        for _ in range(4 if self._keeps_majority else 15):
            with suppress(TimeoutError):
                async with asyncio.timeout(10.0):
                    await pods.wait(self._is_complete)
                    return
            has_leader = pods.leader() is not None
            for pod in pods.node_ids:
                if not has_leader and not self._keeps_majority:
                    self._return_voter(pod)
                elif pods.name_of(pod) in pods.committed.retired or self._is_excluded(pod):
                    pods.attach(pod)
        views = {
            pods.nodes[p].config.node_id: c.configuration.voters for p, c in pods.cores().items()
        }
        pytest.fail(f"progress: the voters are {pods.committed.voters}; the nodes have {views}")

    def _is_complete(self) -> bool:
        return self._pods.are_voters(*self._pods.node_ids)

    def _is_excluded(self, pod: str) -> bool:
        return any("excluded" in path for path in self._pods.disks[pod].paths())

    def _return_voter(self, pod: str) -> None:
        pods = self._pods
        names = members(pods.committed)
        volumes = [each for each in pods.volumes[pod] if pods.name_on(each) in names]
        if volumes:
            pods.attach(pod, self._draw.choice(volumes))


@pytest.mark.slow
@pytest.mark.parametrize(
    "seed", range(FIRST_SEED, FIRST_SEED + (SEEDS if FIRST_SEED else SEEDS_IN_CI))
)
def test_the_pods_keep_all_writes_and_become_voters_again(
    seed: int, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.CRITICAL, "liferaft")
    run_simulated(lambda: simulate(seed))


async def simulate(seed: int) -> None:
    async with stateful_set(seed, is_bootstrapped=seed % 4 > 0) as pods:
        await Schedule(pods).run()
