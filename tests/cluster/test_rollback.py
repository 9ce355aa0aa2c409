"""A restarted node asks the other members what it has stored, before it votes."""

import asyncio
from collections.abc import Callable

import pytest
from msgspec.structs import replace

from liferaft.cluster.founding import ClusterDiscovery, IdentityReport
from liferaft.raft.types import EntryId, NodeId
from liferaft.storage.directory import Founding
from tests.cluster.harness import NodeCluster
from tests.cluster.test_data_directory import disk_of

pytestmark = pytest.mark.looptime(noop_cycles=0)


def change_reports(
    monkeypatch: pytest.MonkeyPatch,
    change: Callable[[IdentityReport], IdentityReport] = lambda report: report,
    *,
    delay: float = 0.0,
) -> None:
    """Let the nodes that start from now on delay or change their reports after the founding."""
    identify = ClusterDiscovery.identify

    async def changed(self: ClusterDiscovery) -> IdentityReport:
        report = await identify(self)
        if not any(entry.index for entry in report.acknowledged.values()):
            return report
        await asyncio.sleep(delay)
        return change(report)

    monkeypatch.setattr(ClusterDiscovery, "identify", changed)


async def roll_back_leader(cluster: NodeCluster) -> tuple[NodeId, NodeId, NodeId]:
    """Return the leader, a follower that lacks the same 5 of 8 writes, and the only full copy.

    The first two are stopped.
    """
    await cluster.start()
    await cluster.write(3)
    await cluster.wait_equal()
    leader = (await cluster.leader()).config.node_id
    behind, witness = (node_id for node_id in cluster.peers if node_id != leader)
    await cluster.stop(behind)
    copy = disk_of(cluster, leader).image()
    await cluster.write(5)
    await cluster.stop(leader)
    disk_of(cluster, leader).restore(copy)
    return leader, behind, witness


@pytest.mark.parametrize("delay", [0.0, 0.55])
@pytest.mark.parametrize("seed", range(15))
async def test_a_rolled_back_node_and_a_lagging_one_elect_no_leader(
    seed: int, delay: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The third node may send nothing for a second, because of its reconnect backoff."""
    change_reports(monkeypatch, delay=delay)
    cluster = NodeCluster()
    cluster.lives = 10 * seed
    leader, behind, witness = await roll_back_leader(cluster)
    await asyncio.sleep(seed / 3)
    await cluster.start(leader, behind)
    await asyncio.sleep(5)
    failures = {node_id: node.failure for node_id, node in cluster.nodes.items()}
    await cluster.stop()

    assert "was set back to an older copy" in str(failures[leader])
    assert [8, 8] == [len(cluster.machines[node_id].lines) for node_id in (behind, witness)]


async def test_a_member_that_is_down_delays_an_election_by_at_most_two_timeouts() -> None:
    cluster = NodeCluster()
    await cluster.start()
    await cluster.write(1)
    await cluster.wait_equal()
    await cluster.stop()
    await cluster.start("n1", "n2")
    # If both nodes become candidates at once, they need a second election.
    async with asyncio.timeout(4.1 * cluster.raft.election_timeout):
        await cluster.write(1)
    await cluster.stop()


async def test_a_restarted_node_stores_entries_while_it_waits_for_a_member() -> None:
    cluster = NodeCluster()
    await cluster.start()
    await cluster.write(1)
    leader = (await cluster.leader()).config.node_id
    restarted, down = (node_id for node_id in cluster.peers if node_id != leader)
    await cluster.stop(restarted, down)
    await cluster.start(restarted)
    async with asyncio.timeout(cluster.raft.election_timeout):
        await cluster.write(1)
    await cluster.stop()


@pytest.mark.parametrize(
    ("fields", "is_believed"),
    [
        ({}, True),
        ({"founding": Founding("another")}, False),
        ({"founding": None}, False),
        ({"members": {"n1": "another disk"}}, False),
    ],
)
async def test_only_reports_about_the_own_cluster_and_disk_count(
    fields: dict[str, object], monkeypatch: pytest.MonkeyPatch, *, is_believed: bool
) -> None:
    later = {"n1": EntryId(99, 99)}
    change_reports(monkeypatch, lambda report: replace(report, acknowledged=later, **fields))
    cluster = NodeCluster()
    await cluster.start()
    await cluster.write(3)
    await cluster.stop("n1")
    await cluster.start("n1")
    await asyncio.sleep(1)
    failure = cluster.nodes["n1"].failure
    await cluster.stop()

    assert is_believed == (failure is not None)
