"""A node takes a snapshot soon after the user's code has run, and keeps its log for the others."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import pairwise
from typing import ClassVar
from unittest.mock import AsyncMock, Mock

import pytest

import liferaft
from liferaft.cluster.early_snapshots import PAUSE_FACTOR, UNCOMPARED_SECONDS
from liferaft.cluster.engine.snapshots import SnapshotPolicy
from liferaft.cluster.upgrades.coordinator import UpgradeCoordinator
from liferaft.raft.config import RaftConfig
from liferaft.raft.types import Configuration, Snapshot
from liferaft.recipes.todo import TodoList
from liferaft.testing.sim.settings import Settings
from liferaft.testing.simulated import SimulatedCluster
from tests.cluster.upgrades.banks import Cents, Euros, call, roll
from tests.replicated.schedules.harness import machine_of
from tests.support.stubs import stub_of

pytestmark = pytest.mark.slow

RAFT = RaftConfig(election_timeout=4.0, heartbeat_interval=1.0, keep_entries=2)
"""Few heartbeats make minutes cheap to simulate."""
MINUTE = 60.0 + 10.0


class Diary:
    def __init__(self) -> None:
        self.count = 0

    def write(self) -> None:
        self.count += 1

    def plan(self, seconds: float) -> None:
        liferaft.after(seconds, self.write)

    def spoil(self) -> None:
        self.count = {1}


@contextmanager
def running(cls: type = Diary, size: int = 3, **settings: object) -> Iterator[SimulatedCluster]:
    chosen = Settings(raft=RAFT, **settings)
    with SimulatedCluster(cls, size=size, settings=chosen, checks_class=False) as cluster:
        cluster.run(cluster.wait_leader)
        yield cluster


def write(cluster: SimulatedCluster, count: int = 1) -> int:
    """Return the index of the last of some commands."""
    diary = stub_of(cluster, Diary)
    for _ in range(count):
        cluster.run(diary.write())
    return machine_of(cluster, cluster.leader).call_index


def stored(cluster: SimulatedCluster) -> dict[str, int]:
    return {name: node.store.base.index for name, node in cluster.world.nodes.items()}


@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize(("interval", "within"), [(60.0, MINUTE), (0, UNCOMPARED_SECONDS + 1)])
def test_each_node_stores_the_last_command_and_then_nothing(size, interval, within):
    with running(size=size, compare_interval=interval) as cluster:
        write(cluster)
        cluster.sleep(MINUTE)
        index = write(cluster, 2)

        cluster.sleep(within)
        before = stored(cluster)
        assert min(before.values()) >= index

        cluster.sleep(3 * UNCOMPARED_SECONDS)
        assert stored(cluster) == before


def test_a_new_class_is_stored_with_its_first_comparison():
    with running() as cluster:
        index = write(cluster)
        cluster.sleep(6.0)

        assert min(stored(cluster).values()) >= index


def test_the_effect_of_a_timer_is_stored():
    with running() as cluster:
        cluster.run(stub_of(cluster, Diary).plan(130.0))
        cluster.sleep(200.0, until=lambda: cluster.replica(cluster.leader).count == 1)
        index = machine_of(cluster, cluster.leader).applied_index
        assert max(stored(cluster).values()) < index

        cluster.sleep(MINUTE)
        assert min(stored(cluster).values()) >= index


def test_recipes_cause_no_snapshot():
    with running(TodoList) as cluster:
        cluster.run(stub_of(cluster, TodoList).add("tea"))
        cluster.sleep(3 * UNCOMPARED_SECONDS)

        assert set(stored(cluster).values()) == {0}


def test_a_state_that_differs_is_not_stored():
    with running(size=2) as cluster:
        cluster.world.may_differ = True
        write(cluster)
        cluster.sleep(2 * MINUTE)
        for node in cluster.world.nodes.values():
            node.machine.propose_verdict = lambda *_: None
        before = stored(cluster)
        cluster.replica("n2").count += 1
        write(cluster)
        cluster.sleep(3 * UNCOMPARED_SECONDS)

        assert stored(cluster) == before


def test_a_state_that_cannot_be_stored_is_not_tried_while_the_node_is_idle():
    with running(size=1, compare_interval=0) as cluster:
        cluster.run(stub_of(cluster, Diary).spoil())
        cluster.sleep(UNCOMPARED_SECONDS + 1)
        node = cluster.world.nodes["n1"]
        assert node.event_log.is_state_unstorable
        node.machine.snapshot = Mock()

        cluster.sleep(3 * UNCOMPARED_SECONDS)
        node.machine.snapshot.assert_not_called()


def test_a_follower_that_was_away_gets_entries_and_then_stores_them(caplog):
    caplog.set_level("INFO")
    with running() as cluster:
        write(cluster)
        away = next(node for node in cluster.nodes if node != cluster.leader)
        cluster.crash(away)
        for _ in range(4):
            index = write(cluster, 5)
            cluster.sleep(MINUTE)
        assert min(stored(cluster).values()) >= index

        cluster.run(cluster.restart(away))
        cluster.sleep(2 * UNCOMPARED_SECONDS)
        assert stored(cluster)[away] >= index
    kinds = {each.event.kind for each in caplog.records if hasattr(each, "event")}
    assert "started" in kinds
    assert not kinds & {"snapshot_fetched", "snapshot_taken"}


def test_the_log_of_a_node_that_often_restarts_is_bounded():
    with running(size=1, snapshots=SnapshotPolicy(entries=20, ratio=0.0)) as cluster:
        for _ in range(8):
            write(cluster, 5)
            cluster.sleep(MINUTE)
            cluster.crash("n1")
            cluster.run(cluster.restart("n1"))
            cluster.run(cluster.wait_leader)
        write(cluster, 5)
        cluster.sleep(MINUTE)
        node = cluster.world.nodes["n1"]

        assert node.store.base.index - node.driver.core.state.log.base_index == 20 + 2


@pytest.mark.parametrize(
    ("entry_bytes", "size_bytes", "kept"),
    [(1, 10, 100), (1, 500, 500), (50, 10, 20), (50, 2_000, 80)],
    ids=["entries", "a large state", "bytes", "both large"],
)
def test_an_early_snapshot_keeps_the_log_that_the_policy_allows(entry_bytes, size_bytes, kept):
    policy = SnapshotPolicy(entries=100, log_bytes=1_000)
    snapshot = Snapshot(10_000, 1, Configuration(("n1",)), size_bytes=size_bytes)

    found = policy.oldest_previous(snapshot, lambda last, size: last - size // entry_bytes)

    assert found == 10_000 - kept


def test_slow_snapshots_become_rare():
    with running(size=1) as cluster:
        node, times = cluster.world.nodes["n1"], []
        write_blobs = node.blobs.writer.write

        async def write_slowly(manifest):
            times.append(cluster.now)
            await asyncio.sleep(4.0)
            await write_blobs(manifest)

        node.blobs.writer.write = write_slowly
        for _ in range(16):
            write(cluster)
            cluster.sleep(20.0)

    assert min(second - first for first, second in pairwise(times[1:])) > 4.0 * PAUSE_FACTOR


def test_one_stall_does_not_suspend_the_snapshots():
    with running(size=1) as cluster:
        node, stalls = cluster.world.nodes["n1"], [60.0]
        write_blobs = node.blobs.writer.write

        async def write_after_a_stall(manifest):
            await asyncio.sleep(stalls.pop() if stalls else 0.0)
            await write_blobs(manifest)

        node.blobs.writer.write = write_after_a_stall
        write(cluster)
        cluster.sleep(MINUTE)
        index = write(cluster)
        cluster.sleep(MINUTE)

        assert stored(cluster)["n1"] >= index


class Converted(Cents):
    """Its migration arms no timer, which would cause a snapshot too."""

    liferaft_migrations: ClassVar = {2: lambda self: self._convert("1")}


def test_a_migration_is_stored_if_the_snapshot_after_the_change_is_missed(monkeypatch):
    monkeypatch.setattr(UpgradeCoordinator, "_store_state", AsyncMock())
    with SimulatedCluster({"Till": Euros}, size=1, checks_class=False) as cluster:
        call(cluster, "put", "1", 100)
        cluster.sleep(MINUTE)
        cluster.run(cluster.world.nodes["n1"].driver.take_snapshot)
        before = stored(cluster)["n1"]
        roll(cluster, Converted)
        cluster.sleep(MINUTE)

        assert cluster.replica("n1").balances == {"1": 100}
        assert stored(cluster)["n1"] > before
