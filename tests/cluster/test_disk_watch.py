"""A node stops if its data directory was deleted, replaced or set back to an older copy."""

import asyncio
from random import Random

import pytest

from liferaft.cluster.disk_watch import WATCH_INTERVAL
from liferaft.cluster.members.envelope import NOTHING, NodeInfo
from liferaft.cluster.members.member_table import MemberTable
from liferaft.errors import DamagedLog, DataDirectoryError
from liferaft.raft.messages import AppendEntriesReply, RequestVoteReply
from liferaft.raft.types import Configuration, EntryId
from liferaft.storage.inspection import inspect
from liferaft.storage.repair import repair
from liferaft.testing.sim.environment.faulty_disk import FaultyDisk
from tests.cluster.harness import NodeCluster

pytestmark = pytest.mark.looptime(noop_cycles=0)


def disk_of(cluster: NodeCluster, node_id: str) -> FaultyDisk:
    disk = cluster.disks[node_id]
    assert isinstance(disk, FaultyDisk)
    return disk


@pytest.mark.parametrize("size", [1, 3])
async def test_a_running_node_ends_soon_after_its_identity_is_gone(size: int) -> None:
    cluster = NodeCluster(size)
    await cluster.start()
    await cluster.write(1)
    disk_of(cluster, "n1").forget("/data/identity")
    async with asyncio.timeout(2 * WATCH_INTERVAL):
        failure = await cluster.nodes["n1"].wait_failed()
    await cluster.stop()

    assert isinstance(failure, DataDirectoryError)
    assert "was deleted, replaced or moved away" in str(failure)


def files_of(disk: FaultyDisk, suffix: str) -> list[str]:
    return sorted(path for path in disk.paths() if path.endswith(suffix))


@pytest.mark.parametrize("is_deleted", [True, False])
async def test_a_single_node_saves_its_state_and_ends_when_its_log_is_lost(
    is_deleted: bool,
) -> None:
    cluster = NodeCluster(1)
    await cluster.start()
    await cluster.write(3)
    await asyncio.sleep(2 * WATCH_INTERVAL)
    disk = disk_of(cluster, "n1")
    [path] = files_of(disk, ".log")
    if is_deleted:
        disk.forget(path)
    else:
        disk.overwrite(path, 0, bytes(len(disk.content(path))))
    await cluster.write(1)
    async with asyncio.timeout(4 * WATCH_INTERVAL):
        failure = await cluster.nodes["n1"].wait_failed()
    await cluster.stop()
    repair(disk, inspect(disk, "/data"))
    await cluster.start()
    await cluster.write(1)
    await cluster.stop()

    assert "were deleted or overwritten" in str(failure)
    assert 5 == len(cluster.machines["n1"].lines)


@pytest.mark.parametrize("kept", [0, 1])
async def test_a_node_does_not_start_without_its_newest_segments(kept: int) -> None:
    cluster = NodeCluster(1)
    for _ in range(2):  # each start begins a segment
        await cluster.start()
        await cluster.write(1)
        await cluster.stop()
    disk = disk_of(cluster, "n1")
    for path in files_of(disk, ".log")[kept:]:
        disk.forget(path)

    with pytest.raises(DamagedLog, match="the file is missing"):
        await cluster.start()


async def test_a_running_node_replaces_deleted_snapshots() -> None:
    cluster = NodeCluster(1)
    await cluster.start()
    await cluster.write(70, data=bytes(500))
    await asyncio.sleep(WATCH_INTERVAL)
    disk = disk_of(cluster, "n1")
    for path in files_of(disk, ".snapshot"):
        disk.forget(path)
    await asyncio.sleep(4 * WATCH_INTERVAL)
    await cluster.stop()
    await cluster.start()
    await cluster.stop()

    assert 70 == len(cluster.machines["n1"].lines)


async def test_a_former_leader_with_an_older_copy_of_its_data_stops() -> None:
    """A leader sends no replies from which the others could learn how long its log is."""
    cluster = NodeCluster()
    await cluster.start()
    await cluster.write(3)
    leader = (await cluster.leader()).config.node_id
    copy = disk_of(cluster, leader).image()
    await cluster.write(5)
    await cluster.stop(leader)
    disk_of(cluster, leader).restore(copy)
    await cluster.start(leader)
    async with asyncio.timeout(10):
        failure = await cluster.nodes[leader].wait_failed()
    await cluster.stop()

    assert "was set back to an older copy" in str(failure)


async def test_a_node_with_an_older_copy_of_its_data_stops_and_does_not_vote() -> None:
    """It lacks entries that it has acknowledged: its vote could elect a leader without them."""
    cluster = NodeCluster()
    await cluster.start()
    await cluster.write(3)
    leader = (await cluster.leader()).config.node_id
    lost, behind = (node_id for node_id in cluster.peers if node_id != leader)
    await cluster.stop(lost)
    copy = disk_of(cluster, lost).image()
    await cluster.start(lost)
    await cluster.wait_equal()
    await cluster.stop(behind)
    await cluster.write(5)
    await cluster.stop(lost)
    disk_of(cluster, lost).restore(copy)
    await cluster.start(lost)
    async with asyncio.timeout(60):
        failure = await cluster.nodes[lost].wait_failed()
    lines = len(cluster.machines[lost].lines)
    await cluster.stop()

    assert isinstance(failure, DataDirectoryError)
    assert "was set back to an older copy" in str(failure)
    assert f"replace {lost} by a node with a new name" in str(failure)
    assert lines <= 3


async def test_a_node_stops_if_the_members_know_another_disk_for_its_name() -> None:
    """Two empty directories joined under one name before the log had the disk of either."""
    cluster = NodeCluster()
    await cluster.start()
    node = cluster.nodes["n1"]
    is_taken = [node._inbox.check_own_disk(disk) for disk in (node.disks["n1"], "another")]
    failure = node.failure
    await cluster.stop()

    assert [True, False] == is_taken
    assert isinstance(failure, DataDirectoryError)


@pytest.mark.slow
async def test_a_restart_with_the_newest_data_is_not_reported_as_an_older_copy() -> None:
    cluster = NodeCluster()
    await cluster.start()
    draw = Random(1)
    for _ in range(30):
        node_id = draw.choice(sorted(cluster.peers))
        await cluster.write(draw.randint(1, 30))
        node = cluster.nodes.pop(node_id)
        await node.stop()
        disk_of(cluster, node_id).crash()
        await cluster.start(node_id)
    await cluster.wait_equal()
    failures = [node.failure for node in cluster.nodes.values()]
    await cluster.stop()

    assert [None] * 3 == failures


def success(term: int, match_index: int) -> AppendEntriesReply:
    return AppendEntriesReply(term, "n2", "n1", True, match_index, 0, 0, 0, 1)


def test_the_acknowledged_entry_of_each_disk_only_increases() -> None:
    known = MemberTable("n1", NodeInfo("d1"))
    known.learn(Configuration(("n1", "n2"), disks=(("n2", "d2"),)))
    seen = [known.acknowledged("n2")]
    for message in (
        success(3, 7),
        success(3, 5),  # delayed
        RequestVoteReply(4, "n2", "n1", is_granted=True),
        RequestVoteReply(9, "n2", "n1", is_granted=True, is_prevote=True),  # promises nothing
        AppendEntriesReply(8, "n2", "n1", False, 0, 9, 0, 0, 1),
    ):
        known.note_acknowledged("d2", [message])
        seen.append(known.acknowledged("n2"))
    known.note_acknowledged("another", [success(9, 9)])

    assert [NOTHING, EntryId(3, 7), EntryId(3, 7), *[EntryId(4, 0)] * 3] == seen
    assert NOTHING == known.acknowledged("n2")
