"""Large entries fill neither the disk nor the memory of a node."""

import asyncio

import pytest
from msgspec.structs import replace

from liferaft.cluster.engine.snapshots import SnapshotPolicy
from liferaft.raft.types import COMMAND, Entry
from liferaft.storage.directory import segment_numbers
from liferaft.storage.snapshots.store import newest_valid
from liferaft.storage.wal.index import Place, Places
from tests.cluster.harness import NodeCluster

pytestmark = pytest.mark.looptime(noop_cycles=0)

LARGE = bytes(5000)
"""Each such entry gets a segment of its own."""


async def test_fewer_entries_are_kept_before_a_snapshot_if_they_are_large() -> None:
    cluster = NodeCluster(1, policy=SnapshotPolicy(entries=5), keep_entries=5000)
    cluster.raft = replace(cluster.raft, keep_bytes_max=54_000)
    await cluster.start()
    await cluster.write(60, data=LARGE)
    driver = cluster.nodes["n1"].driver
    snapshot = await driver.take_snapshot()
    await asyncio.sleep(1)
    await cluster.stop()

    assert 10 == snapshot.index - driver.core.state.log.base_index
    assert len(segment_numbers(cluster.disks["n1"].names("/data"))) < 30


@pytest.mark.parametrize(
    ("last", "bytes_max", "first"),
    [(8, 99, 9), (8, 100, 7), (8, 299, 5), (8, 300, 3), (8, 400, 1), (5, 99, 6), (20, 200, 5)],
)
def test_whole_records_count_across_segments(last: int, bytes_max: int, first: int) -> None:
    places = Places(first=1)
    for index, segment, offset in ((1, 1, 50), (3, 1, 150), (5, 2, 50), (7, 2, 150)):
        places.append(Place(index, index + 1, segment, offset, length=100))

    assert first == places.first_within(last, bytes_max)


async def test_entries_from_before_a_restart_count_for_the_next_snapshot() -> None:
    cluster = NodeCluster(1, policy=SnapshotPolicy(log_bytes=50_000))
    for _ in range(2):
        await cluster.start()
        await cluster.write(6, data=LARGE)
        await asyncio.sleep(1)
        await cluster.stop()

    assert newest_valid(cluster.disks["n1"], "/data") is not None


@pytest.mark.slow
async def test_entries_wait_on_the_disk_of_a_node_that_applies_slowly(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster = NodeCluster(policy=SnapshotPolicy())
    cluster.raft = replace(cluster.raft, tail_bytes_max=20_000, read_bytes_max=20_000)
    await cluster.start()
    leader = await cluster.leader()
    slow = next(node for node in cluster.nodes.values() if node is not leader).driver
    with monkeypatch.context() as patch:
        patch.setattr(slow, "_apply_slice", lambda: None)
        # Virtual time would stand still while one cycle schedules the next.
        loop, schedule = asyncio.get_running_loop(), slow._schedule
        patch.setattr(slow, "_schedule", lambda: loop.call_later(0.01, schedule))
        for _ in range(40):
            await cluster.write(1, data=LARGE)
            await asyncio.sleep(0.02)
        waiting = len(slow.applying.waiting)
        tail_bytes = slow.core.state.log.tail_bytes
        assert slow.core.commit_index > 35
    await cluster.wait_equal()
    await cluster.stop()

    assert waiting < 10
    assert tail_bytes < 40_000


async def test_a_cycle_that_empties_a_full_queue_schedules_another_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster = NodeCluster(1, policy=SnapshotPolicy())
    cluster.raft = replace(cluster.raft, tail_bytes_max=1)
    await cluster.start()
    await cluster.write(1)
    driver = cluster.nodes["n1"].driver
    await asyncio.sleep(1)
    cycles: list[None] = []
    with monkeypatch.context() as patch:
        patch.setattr(driver, "_schedule", lambda: cycles.append(None))
        patch.setattr(driver.applying, "_apply", lambda *_: None)
        driver.applying.take([Entry(1, 1, COMMAND, LARGE)])
        driver._run_cycle()
    await cluster.stop()

    assert cycles
