"""A restarted node asks the other members what it has stored, before it votes."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable
from random import Random
from unittest import mock

import pytest
from msgspec.structs import replace

from liferaft.cluster.members.bootstrap import ClusterDiscovery, IdentityReport, IdentitySource
from liferaft.cluster.members.stale_disk import StaleDiskCheck
from liferaft.errors import ProtocolError
from liferaft.raft.messages import RequestVote, RequestVoteReply
from liferaft.raft.types import Configuration, EntryId, NodeId
from liferaft.rpc.transport.base import NothingListens
from liferaft.storage.directory import Founding
from liferaft.testing.sim.environment.faulty_disk import FaultyDisk
from tests.cluster.harness import NodeCluster
from tests.cluster.test_disk_watch import disk_of

pytestmark = pytest.mark.looptime(noop_cycles=0)


def change_reports(
    monkeypatch: pytest.MonkeyPatch,
    change: Callable[[IdentityReport], IdentityReport] = lambda report: report,
    *,
    delay: float = 0.0,
) -> None:
    """Let the nodes that start from now on delay or change their reports after the bootstrap."""
    identify = ClusterDiscovery.identify

    async def changed(self: ClusterDiscovery) -> IdentityReport:
        report = await identify(self)
        if not any(entry.index for entry in report.acknowledged.values()):
            return report
        await asyncio.sleep(delay)
        return change(report)

    monkeypatch.setattr(ClusterDiscovery, "identify", changed)


async def make_leaders_disk_stale(cluster: NodeCluster) -> tuple[NodeId, NodeId, NodeId]:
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


@pytest.mark.slow
@pytest.mark.parametrize("delay", [0.0, 4.5])
@pytest.mark.parametrize("seed", range(15))
async def test_a_stale_node_and_a_lagging_one_elect_no_leader(
    seed: int, delay: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The third node may send nothing for a second, because of its reconnect backoff."""
    change_reports(monkeypatch, delay=delay)
    cluster = NodeCluster()
    cluster.lives = 10 * seed
    leader, behind, witness = await make_leaders_disk_stale(cluster)
    await asyncio.sleep(seed / 3)
    await cluster.start(leader, behind)
    await asyncio.sleep(5 + delay)
    failures = {node_id: node.failure for node_id, node in cluster.nodes.items()}
    await cluster.stop()

    assert "was set back to an older copy" in str(failures[leader])
    assert [8, 8] == [len(cluster.machines[node_id].lines) for node_id in (behind, witness)]


@pytest.mark.parametrize("seed", range(8))
async def test_a_member_that_was_added_after_the_copy_is_asked_too(seed: int) -> None:
    cluster = NodeCluster(2)
    cluster.lives = 10 * seed
    await cluster.start()
    await cluster.write(3)
    await asyncio.sleep(2)
    driver = (await cluster.leader()).driver
    leader, behind = sorted(cluster.peers, key=lambda node_id: node_id != driver.core.leader)
    copy = disk_of(cluster, leader).image()
    peers = cluster.given["n3"] = {**cluster.peers, "n3": "memory:n3"}
    cluster.disks["n3"], cluster.data["n3"] = FaultyDisk(Random(1)), "/data"
    await driver.change(
        replace(driver.core.configuration, voters=tuple(peers), addresses=tuple(peers.items()))
    )
    await cluster.start("n3")
    await cluster.wait_equal()
    await cluster.stop(behind)
    await cluster.write(5)
    await cluster.stop(leader)
    disk_of(cluster, leader).restore(copy)
    await asyncio.sleep(5)
    await cluster.start(behind, leader)
    async with asyncio.timeout(0.1):
        failure = await cluster.nodes[leader].wait_failed()
    await cluster.stop()

    assert "was set back to an older copy" in str(failure)


async def test_a_member_that_is_down_does_not_prevent_an_election() -> None:
    cluster = NodeCluster()
    await cluster.start()
    await cluster.write(1)
    await cluster.wait_equal()
    await cluster.stop()
    await cluster.start("n1", "n2")
    async with asyncio.timeout(cluster.raft.election_timeout):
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


REQUEST = RequestVote(1, "b", "a", 0, 0, is_prevote=True, is_transfer=False)
REPLY = RequestVoteReply(1, "b", "a", is_granted=True, is_prevote=True)
REPORT = IdentityReport(
    "b", "own", "", founding=Founding("own"), members={"a": "disk"}, addresses={"d": "d"}
)


class Asking:
    """The check of node "a". Each answer takes a second, and "c" has no known address."""

    def __init__(self, answer: object = REPORT) -> None:
        self.asked: list[str] = []
        self.driver = mock.Mock()
        self.answer = answer
        core = self.driver.core
        core.configuration = Configuration(voters=("a", "b", "c"), learners=("d",))
        core.state.hard_state.current_term = core.state.log.last_index = 1
        core.current_term = core.last_index = core.state.config.election_timeout = 1
        table = mock.Mock(node_id="a", cluster="own")
        table.own.disk_id, table.addresses.current = "disk", {name: name for name in "abd"}
        self.check = StaleDiskCheck("/data", table, self.driver, self._connect)

    @contextlib.asynccontextmanager
    async def _connect(self, address: str) -> AsyncIterator[IdentitySource]:
        self.asked.append(address)
        await asyncio.sleep(1)
        yield mock.Mock(identify=mock.AsyncMock(side_effect=[self.answer]))


def test_the_node_gives_no_vote_but_can_win_a_leadership_transfer() -> None:
    vote = replace(REQUEST, is_prevote=False)
    dropped = (REQUEST, vote, replace(vote, is_transfer=True), REPLY)

    assert all(StaleDiskCheck.must_drop(each) for each in dropped)
    assert not StaleDiskCheck.must_drop(replace(REPLY, is_prevote=False))


async def test_all_other_members_with_an_address_are_asked_at_once() -> None:
    asking = Asking()
    async with asyncio.timeout(1.5):
        await asking.check.ask_members()

    assert ["b", "d"] == asking.asked


@pytest.mark.parametrize("answer", [NothingListens(), mock.Mock(founding=None)])
async def test_a_refusal_or_an_answer_without_a_cluster_ends_the_wait(answer: object) -> None:
    asking = Asking(answer)
    task = asyncio.create_task(asking.check.ask_members())
    await asyncio.sleep(1.5)

    assert not asking.check.is_asking
    assert task.done() != isinstance(answer, NothingListens)
    asking.answer = REPORT
    await task


@pytest.mark.parametrize("error", [OSError(), ProtocolError("bad")])
async def test_the_wait_ends_after_five_seconds_but_the_questions_continue(error: object) -> None:
    asking = Asking(error)
    task = asyncio.create_task(asking.check.ask_members())
    await asyncio.sleep(4.9)
    was_asking = asking.check.is_asking
    await asyncio.sleep(0.2)
    assert (True, False) == (was_asking, asking.check.is_asking)

    await asyncio.sleep(60)
    asking.answer = replace(REPORT, acknowledged={"a": EntryId(1, 2)})
    await task
    assert asking.driver.fail.called


async def test_a_long_wait_for_the_revoked_names_leaves_two_seconds_for_the_answers() -> None:
    asking = Asking(OSError())
    task = asyncio.create_task(asking.check.ask_members(waited=60))
    await asyncio.sleep(1.9)
    was_asking = asking.check.is_asking
    await asyncio.sleep(0.2)

    assert (True, False) == (was_asking, asking.check.is_asking)
    asking.answer = REPORT
    await task


async def test_a_former_member_is_not_asked() -> None:
    asking = Asking(replace(REPORT, addresses={}))
    asking.driver.core.configuration = Configuration(voters=("a", "b"))
    await asking.check.ask_members()

    assert ["b"] == asking.asked
