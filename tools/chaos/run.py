"""Runs a round: starts a cluster and clients, injects faults, and checks the results."""

import asyncio
import random as random_module
import shutil
import time
from collections import Counter
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Final, Protocol

from liferaft import api
from liferaft.cluster.admin.interface import NodeStatus
from liferaft.errors import LiferaftError
from liferaft.ops.processes import LocalCluster
from liferaft.ops.verification import PROBLEMS_MAX, NodeView, inspect, longest_gap
from liferaft.raft.types import NodeId
from tools.chaos.checks import judge, tally, write_times
from tools.chaos.client_pool import Crew
from tools.chaos.faults.context import Fault, Lane, Stage
from tools.chaos.faults.schedule import chosen, deal, skipped
from tools.chaos.history import Call, write_history
from tools.chaos.loop_disk import LoopDisk
from tools.chaos.options import ChaosOptions, rounds_of
from tools.chaos.power import save_disks
from tools.chaos.progress import Narrator, Scene
from tools.chaos.report import ChaosReport, RoundReport, summed
from tools.chaos.requirements import Need, lacking

KEYS_HISTORY: Final = "keys.jsonl"
"""The file with all calls on keys of a round, for `liferaft check --model kv`."""
OBJECTS: Final = ("Todo=liferaft.recipes.todo:TodoList", "KeyValue=liferaft.recipes.kv:KeyValue")

SEGMENT_BYTES: Final = 16 * 1024
"""One or two seconds of load, so that segments change and a full disk has an effect many times."""

SNAPSHOTS: Final = ("--snapshot-entries=60", "--keep-entries=20")
"""Also a few seconds of load, so that a node that was down for that long needs a snapshot."""

TRIES_MAX: Final = 10
"""How often a fault is tried that has no effect, for example because its node is down.

After that, the round may end without it.
"""

QUIET_MAX: Final = 1.0
"""Maximum seconds between two faults of a lane.

A new leader may or may not be elected meanwhile.
"""

LOOK_INTERVAL: Final = 0.25
READ_TIMEOUT: Final = 60.0


class AsyncStore(Protocol):
    """The key-value store's interface for the final reads."""

    async def get(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None if it has no value."""


class ChaosRound:
    """One round on a running cluster. The clients have exited when it ends."""

    def __init__(
        self,
        options: ChaosOptions,
        cluster: LocalCluster,
        disks: dict[NodeId, LoopDisk],
        narrator: Narrator,
    ) -> None:
        self._options = options
        self._cluster = cluster
        self._narrator = narrator
        self._crew = Crew(options.clients, cluster.address, cluster.directory, seed=options.seed)
        faults = chosen(options.faults)
        self._skipped = skipped(faults)
        self._faults = [fault for fault in faults if fault.name not in self._skipped]
        self._stages = {lane: self._stage(lane, disks) for lane in Lane}
        self._made: Counter[str] = Counter({fault.name: 0 for fault in self._faults})
        self._tried: Counter[str] = Counter()
        self._problems: list[str] = []
        self._terms: dict[int, NodeId] = {}
        self._statuses: dict[NodeId, NodeStatus | None] = dict.fromkeys(cluster.nodes)
        self._began_at = self._now()

    def _stage(self, lane: Lane, disks: dict[NodeId, LoopDisk]) -> Stage:
        return Stage(
            self._cluster,
            self._crew,
            disks,
            random=random_module.Random(f"{self._options.seed} {lane}"),
            tell=self._tell,
            complain=self._complain,
        )

    async def run(self) -> RoundReport:
        """Inject faults while the clients work, and then check the results."""
        await self._cluster.wait_leader()
        for name, reason in self._skipped.items():
            self._tell(f"{name} is not tried: {reason}")
        async with AsyncExitStack() as stack:
            stack.push_async_callback(self._crew.stop)
            await self._crew.start()
            self._began_at = self._now()
            self._tell(f"{self._options.clients} clients work, {len(self._faults)} kinds of faults")
            await self._inflict_all()
            ended_at = self._now()
            self._tell("the faults are over; the clients finish their last calls")
            self._problems += await self._crew.finish()
        self._tell("the nodes catch up, and all is judged")
        calls = self._crew.calls()
        calls += await self._read_all(sorted({call.key for call in calls if call.key is not None}))
        views = await inspect(self._cluster)
        return self._report(calls, views, ended_at)

    async def _inflict_all(self) -> None:
        async with asyncio.TaskGroup() as group:
            watcher = group.create_task(self._watch())
            lanes = [group.create_task(self._run_lane(lane)) for lane in Lane]
            await asyncio.wait(lanes)
            watcher.cancel()
        await self._mend_unexplained(self._stages[Lane.NODES])

    async def _run_lane(self, lane: Lane) -> None:
        """Inject the lane's faults in turn, until the time is over and each had its turn."""
        stage = self._stages[lane]
        faults = [fault for fault in self._faults if fault.lane == lane]
        for fault in deal(faults, stage.random):
            if self._is_over(faults):
                return
            self._tried[fault.name] += 1
            try:
                if await fault.inflict(stage):
                    self._made[fault.name] += 1
            except LiferaftError as error:
                self._complain(f"{fault.name} could not be carried through: {error}")
                return
            if lane == Lane.NODES:
                await self._mend_unexplained(stage)
            await stage.hold(0.0, QUIET_MAX)

    def _is_over(self, faults: Sequence[Fault]) -> bool:
        had_turn = all(
            self._made[fault.name] or self._tried[fault.name] >= TRIES_MAX for fault in faults
        )
        return had_turn and self._elapsed() >= self._options.seconds

    async def _watch(self) -> None:
        """Poll the status of all nodes."""
        while True:
            nodes = self._cluster.nodes
            found = await asyncio.gather(*map(self._cluster.status, nodes))
            self._statuses = dict(zip(nodes, found, strict=True))
            for status in found:
                if status is not None and status.role == "leader":
                    self._note_leader(status)
            self._narrator.show(self._scene())
            await asyncio.sleep(LOOK_INTERVAL)

    def _note_leader(self, status: NodeStatus) -> None:
        """Record the leader of a term, and report a violation if the term has two leaders."""
        leader = self._terms.setdefault(status.current_term, status.node_id)
        if leader != status.node_id:
            self._complain(f"{leader} and {status.node_id} both led in term {status.current_term}")

    async def _mend_unexplained(self, stage: Stage) -> None:
        """Restart nodes that stopped without a fault, and report each as a violation."""
        for node in self._cluster.nodes:
            if not self._cluster.is_running(node):
                status = await self._cluster.wait_ended(node)
                words = self._cluster.last_words(node)
                self._complain(f"{node} ended by itself with status {status}: {words}")
                await stage.start(node)

    async def _read_all(self, keys: Sequence[str]) -> list[Call]:
        """Read every key that was used, to check that no acknowledged write is lost."""
        calls: list[Call] = []
        try:
            async with _connected(self._cluster.address) as store:
                for key in keys:
                    calls.append(await self._read(store, key))  # noqa: PERF401 - kept on error
        except LiferaftError as error:
            self._complain(f"the faults are over, and the cluster does not answer: {error}")
        return calls

    async def _read(self, store: AsyncStore, key: str) -> Call:
        invoked_at = self._now()
        value = await store.get(key.encode())
        text = None if value is None else value.decode()
        return Call(0, "get", key, None, text, invoked_at, self._now())

    def _report(
        self, calls: Sequence[Call], views: Sequence[NodeView], ended_at: float
    ) -> RoundReport:
        write_history(self._cluster.directory / KEYS_HISTORY, calls)
        judgement = judge(calls, views, self._cluster.nodes)
        problems = (*self._problems, *judgement.problems)
        return RoundReport(
            options=self._options,
            problems=problems[:PROBLEMS_MAX],
            doubts=judgement.doubts,
            faults=dict(self._made),
            skipped=self._skipped,
            operations=tally(calls),
            longest_gap=longest_gap(write_times(calls), self._began_at, ended_at),
            terms=max(self._terms, default=0),
            items=max((len(view.items) for view in views), default=0),
            digests={view.node_id: view.digest for view in views},
            seconds=ended_at - self._began_at,
        )

    def _scene(self) -> Scene:
        return Scene(
            elapsed=self._elapsed(),
            seconds=self._options.seconds,
            nodes=self._statuses,
            marks={**self._stages[Lane.LINKS].marks, **self._stages[Lane.NODES].marks},
            faults=self._made,
            problems=len(self._problems),
        )

    def _tell(self, sentence: str) -> None:
        self._narrator.tell(self._elapsed(), sentence)

    def _complain(self, problem: str) -> None:
        self._problems.append(problem)
        self._tell(f"VIOLATION: {problem}")

    def _elapsed(self) -> float:
        return self._now() - self._began_at

    def _now(self) -> float:
        """Return the time on the monotonic clock, which the clients use, too."""
        return time.monotonic()


@asynccontextmanager
async def _connected(address: str) -> AsyncIterator[AsyncStore]:
    store = await api.aconnect(AsyncStore, address, name="KeyValue", timeout=READ_TIMEOUT)
    try:
        yield store
    finally:
        await api.aclose(store)


async def run_rounds(
    options: ChaosOptions, directory: Path, narrator: Narrator, *, is_kept: bool = False
) -> ChaosReport:
    """Run the rounds that the options ask for, and stop after the first violation.

    Each round has its own subdirectory of `directory`. It is removed after a round without
    violations, unless `is_kept` is set.
    """
    reports: list[RoundReport] = []
    for each in rounds_of(options):
        place = directory / f"seed-{each.seed}"
        async with chaos_cluster(each, place) as (cluster, disks):
            report = await ChaosRound(each, cluster, disks, narrator).run()
            reports.append(report)
            if report.problems:
                for sentence in save_disks(disks, place):
                    narrator.tell(report.seconds, sentence)
                break
        if not is_kept and not report.doubts:
            shutil.rmtree(place)
    return summed(reports)


@asynccontextmanager
async def chaos_cluster(
    options: ChaosOptions, directory: Path, *, objects: Sequence[str] = OBJECTS
) -> AsyncIterator[tuple[LocalCluster, dict[NodeId, LoopDisk]]]:
    """Run a cluster in a directory, with a separate file system for each node if possible."""
    cluster = LocalCluster(
        options.nodes,
        objects=objects,
        directory=directory,
        seed=options.seed,
        segment_bytes=SEGMENT_BYTES,
        options=SNAPSHOTS,
    )
    disks: dict[NodeId, LoopDisk] = {}
    async with AsyncExitStack() as stack:
        stack.callback(_close_all, disks)
        if not lacking([Need.LOOP]):
            for node in cluster.nodes:
                disks[node] = LoopDisk(cluster.data(node))
                disks[node].make()
        await stack.enter_async_context(cluster)
        yield cluster, disks


def _close_all(disks: dict[NodeId, LoopDisk]) -> None:
    """Close the current disks. The disks of replaced nodes are closed already."""
    for disk in disks.values():
        disk.close()
