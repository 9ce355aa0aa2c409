"""A node that has writes which its cluster has lost ends, keeps them, and is reported."""

import asyncio

import msgspec
import pytest
from msgspec.structs import replace

import liferaft
from liferaft.admin.health import summarize
from liferaft.cluster.engine.snapshots import SnapshotPolicy
from liferaft.cluster.members.commit_note import NOTE_INTERVAL, read_note
from liferaft.cluster.members.force_new import recover_alone
from liferaft.cluster.members.lost_writes import ForkedDirectory
from liferaft.raft.types import EntryId
from liferaft.storage.line_files import overwrite_line
from liferaft.storage.memory import MemoryDisk
from liferaft.testing.simulated import SimulatedCluster
from tests.cluster.harness import NodeCluster
from tests.cluster.test_disk_watch import disk_of
from tests.support.stubs import stub_of

pytestmark = pytest.mark.looptime(noop_cycles=0)


def read_committed(disk, directory, current_term):
    note = read_note(disk, directory, current_term, 0)
    return note and note.entry


async def lose_writes(cluster, *, later=1, repeats_term=False):
    """Return a stopped node with 3 + 10 writes. The others have the first 3, and `later` others."""
    await cluster.start()
    await cluster.write(3)
    await cluster.wait_equal()
    leader = (await cluster.leader()).config.node_id
    other, older = (node_id for node_id in cluster.peers if node_id != leader)
    keeper, lagging = (other, leader) if repeats_term else (leader, other)
    await cluster.stop(lagging)
    copy = disk_of(cluster, older).image()
    await cluster.write(10, data=b"lost")
    await asyncio.sleep(NOTE_INTERVAL + 0.2)
    await cluster.stop(keeper, older)
    disk_of(cluster, keeper).crash()
    disk_of(cluster, older).restore(copy)
    await cluster.start(lagging, older)
    await cluster.write(later, data=b"later")
    return keeper


async def return_and_end(cluster, keeper):
    await cluster.start(keeper)
    async with asyncio.timeout(10):
        failure = await cluster.nodes[keeper].wait_failed()
    await cluster.stop(keeper)
    return failure


def problems(cluster):
    status = summarize([node.status() for node in cluster.nodes.values()], {}, {})
    return [(each.kind, each.node) for each in status.problems]


async def restart_all(cluster):
    names = list(cluster.nodes)
    await cluster.stop()
    await cluster.start(*names)
    await cluster.write(1)


@pytest.mark.slow
@pytest.mark.parametrize("repeats_term", [False, True])
@pytest.mark.parametrize(("later", "snapshot_entries"), [(1, 1000), (12, 1000), (1, 5), (200, 5)])
async def test_the_last_node_with_lost_writes_ends_and_keeps_them(
    later, snapshot_entries, repeats_term
):
    """The leader's log is shorter or longer, and either node may have compacted the difference.

    After 200 later writes, the segment with the difference is deleted.
    """
    cluster = NodeCluster(policy=SnapshotPolicy(entries=snapshot_entries), keep_entries=1)
    keeper = await lose_writes(cluster, later=later, repeats_term=repeats_term)
    await restart_all(cluster)
    await cluster.write(later)

    failure = await return_and_end(cluster, keeper)
    await cluster.write(1)
    await cluster.stop()
    await recover_alone(cluster.disks[keeper], "/data", "second")
    cluster.cluster_name = "second"
    await cluster.start(keeper)
    await cluster.write(1)
    await cluster.stop()

    assert isinstance(failure, ForkedDirectory)
    assert f"lost acknowledged writes, and node {keeper} still has them" in str(failure)
    assert 10 == cluster.machines[keeper].lines.count(b"lost")


@pytest.mark.slow
async def test_the_status_names_the_node_after_restarts_and_until_it_is_removed():
    cluster = NodeCluster()
    keeper = await lose_writes(cluster)
    await return_and_end(cluster, keeper)
    await restart_all(cluster)
    reported = problems(cluster)

    driver = (await cluster.leader()).driver
    before = driver.core.configuration
    voters = tuple(each for each in before.voters if each != keeper)
    await driver.change(replace(before, voters=voters, addresses=(), disks=()))
    await cluster.write(1)
    await cluster.wait_equal()
    later = problems(cluster)
    await cluster.stop()

    assert [("writes_lost", keeper)] == reported
    assert [] == later


@pytest.mark.slow
async def test_each_later_start_is_refused_and_tells_the_members_again():
    cluster = NodeCluster()
    keeper = await lose_writes(cluster)
    await return_and_end(cluster, keeper)
    for name in cluster.nodes:
        disk_of(cluster, name).forget("/data/lost-writes")
    await restart_all(cluster)
    forgotten = problems(cluster)
    before = disk_of(cluster, keeper).image()

    with pytest.raises(ForkedDirectory, match="lost acknowledged writes"):
        await cluster.start(keeper)
    reported = problems(cluster)
    await cluster.stop()

    assert ("writes_lost", keeper) not in forgotten
    assert [("writes_lost", keeper)] == reported
    assert before == disk_of(cluster, keeper).image()


@pytest.mark.parametrize(("is_same_cluster", "name"), [(False, "n2"), (True, "a stranger")])
async def test_only_a_member_of_the_same_cluster_is_reported(is_same_cluster, name):
    cluster = NodeCluster()
    await cluster.start()
    node = cluster.nodes["n1"]
    await node._lost_writes.note_keeper(node.member_table.cluster if is_same_cluster else "x", name)
    await cluster.stop()

    assert "/data/lost-writes" not in disk_of(cluster, "n1").paths()


@pytest.mark.slow
async def test_a_report_does_not_count_for_the_cluster_that_a_recovery_has_made():
    cluster = NodeCluster()
    keeper = await lose_writes(cluster)
    await return_and_end(cluster, keeper)
    node = next(iter(cluster.nodes.values()))
    before = node._lost_writes.keepers
    node.member_table.cluster = "second"
    after = node._lost_writes.keepers
    await cluster.stop()

    assert ([keeper], []) == (before, after)


async def test_an_entry_is_noted_only_when_the_disk_has_it():
    """The next start would ignore a note that is ahead of the log."""
    cluster = NodeCluster()
    await cluster.start()
    await cluster.write(3)
    await cluster.wait_equal()
    node = cluster.nodes["n1"]
    log = node.driver.core.state.log
    log.stable_index -= 1
    await node._commit_note.write()
    await cluster.stop()

    assert log.last_index - 1 == read_committed(cluster.disks["n1"], "/data", 99).index


async def test_an_orderly_stop_notes_the_last_write_at_once():
    cluster = NodeCluster(size=1)
    await cluster.start()
    await cluster.write(3)
    core = cluster.nodes["n1"].driver.core
    await cluster.nodes["n1"].prepare_stop()
    await cluster.stop()

    noted = read_committed(cluster.disks["n1"], "/data", core.current_term)
    assert EntryId(core.current_term, core.last_index) == noted


class Lease:
    def __init__(self) -> None:
        self.is_over = False

    def begin(self) -> None:
        liferaft.after(3600, self._end)

    def _end(self) -> None:
        self.is_over = True


@pytest.mark.slow
def test_entries_that_only_advance_log_time_are_not_noted():
    with SimulatedCluster(Lease) as cluster:
        cluster.run(stub_of(cluster, Lease).begin())
        cluster.sleep(1)
        core, disk = cluster.world.cores()["n1"], cluster.world.disks["n1"]
        index, note = core.commit_index, disk.content("/data/committed")
        cluster.sleep(20)

        assert core.commit_index > index
        assert note == disk.content("/data/committed")


@pytest.mark.parametrize(("current_term", "expected"), [(6, None), (7, EntryId(5, 10))])
def test_a_note_counts_only_if_its_term_was_stored(current_term, expected):
    disk = MemoryDisk()
    disk.make_directory("/data")
    note = msgspec.json.encode({"entry": [5, 10], "current_term": 7})
    overwrite_line(disk, "/data/committed", note)

    assert expected == read_committed(disk, "/data", current_term)


def test_a_damaged_note_counts_as_none(caplog):
    disk = MemoryDisk()
    disk.make_directory("/data")
    disk.open("/data/committed", create=True).write(0, b"\0" * 100)

    assert read_committed(disk, "/data", 7) is None
    assert "/data/committed is damaged" in caplog.text
