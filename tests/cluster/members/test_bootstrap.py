"""The initial members bootstrap exactly one cluster, and other nodes find their cluster."""

import asyncio
import errno
import logging
import random as random_module
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from random import Random

import pytest
from msgspec.structs import replace

from liferaft.cluster.admin.service import AdminService
from liferaft.cluster.members.bootstrap import (
    INVITATIONS_MAX,
    LOG_INTERVAL,
    ClusterDiscovery,
    IdentityReport,
    IdentitySource,
)
from liferaft.cluster.members.envelope import NOTHING
from liferaft.cluster.node import ClusterNode
from liferaft.errors import (
    DataDirectoryError,
    LiferaftError,
    Removed,
    Unreachable,
)
from liferaft.raft.types import Configuration, EntryId, NodeId
from liferaft.recipes.todo import TodoList
from liferaft.storage.directory import DataDirectory, Founding, Identity, open_directory
from liferaft.storage.snapshots.restore import restore_backup
from liferaft.testing.sim.environment.faulty_disk import FaultyDisk
from liferaft.testing.sim.environment.loop import run_simulated
from liferaft.testing.sim.settings import Settings
from liferaft.testing.sim.world import World
from tests.cluster.harness import NodeCluster

pytestmark = pytest.mark.looptime(noop_cycles=0)

THREE = ("n1", "n2", "n3")


def admin_of(node: ClusterNode) -> AdminService:
    assert node.peers is not None
    return AdminService(node, connect=node.connect_admin)


# Whole clusters.


async def _disturb(world: World, node_id: NodeId, draw: random_module.Random) -> None:
    """Start a node at a random time, and cut its power sometimes during the bootstrap."""
    await asyncio.sleep(draw.uniform(0.0, 1.0))
    for _ in range(draw.randint(0, 4)):
        await world.start(node_id)
        await asyncio.sleep(draw.uniform(0.0, 0.3))
        if node_id in world.up:
            world.crash(node_id)
        await asyncio.sleep(draw.uniform(0.0, 0.3))
    await world.start(node_id)


def found_under_faults(seed: int) -> None:
    async def run() -> None:
        world = World(seed, 3, lambda: {"TodoList": TodoList()}, settings=Settings())
        draw = world.random("founding")
        pairs = [(a, b) for a in THREE for b in THREE if a != b]
        undo = world.network.cut(*draw.sample(pairs, draw.randint(0, 3)))
        disturbing = [asyncio.create_task(_disturb(world, node_id, draw)) for node_id in THREE]
        await asyncio.sleep(draw.uniform(0.0, 2.0))
        undo()
        await asyncio.gather(*disturbing)
        async with asyncio.timeout(30.0):
            while world.safety.committed_index == 0 or len(world.nodes) < 3:  # noqa: ASYNC110 - virtual time
                await asyncio.sleep(0.05)
            while not all(node.is_in_cluster for node in world.nodes.values()):  # noqa: ASYNC110 - virtual time
                await asyncio.sleep(0.05)
        clusters = {node.member_table.cluster for node in world.nodes.values()}
        assert [] == world.violations
        assert 1 == len(clusters)
        await world.stop()

    run_simulated(run)


@pytest.mark.slow
def test_nodes_bootstrap_one_cluster_in_any_order_with_crashes_and_lost_messages() -> None:
    for seed in range(25):
        found_under_faults(seed)


@pytest.mark.slow
async def test_no_cluster_is_bootstrapped_before_all_initial_members_run(
    caplog: pytest.LogCaptureFixture,
) -> None:
    cluster = NodeCluster()
    await cluster.start("n1", "n2")
    await asyncio.sleep(30)
    before = [node.is_in_cluster for node in cluster.nodes.values()]
    await cluster.start("n3")
    await cluster.write(1)
    await cluster.stop()

    assert [False, False] == before
    assert "node n3 at memory:n3 does not answer" in caplog.text


@pytest.mark.slow
async def test_a_node_with_data_and_new_nodes_form_no_cluster_until_they_are_added(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """An operator starts a node with data and two new nodes, all three in `--peers`."""
    cluster = NodeCluster()
    cluster.given["n1"] = {"n1": "memory:n1"}
    await cluster.start("n1")
    await cluster.write(5)
    await cluster.stop()
    cluster.given["n1"] = dict(cluster.peers)
    await cluster.start("n1", "n2", "n3")
    await asyncio.sleep(10)
    members = cluster.nodes["n1"].driver.core.configuration.voters
    waiting = [cluster.nodes[node].is_in_cluster for node in ("n2", "n3")]
    said = caplog.text
    for node in ("n2", "n3"):
        async with asyncio.timeout(60):
            await admin_of(cluster.nodes["n1"]).add(
                node, cluster.peers[node], is_learner=False, replaces=""
            )
            while node not in cluster.nodes["n1"].driver.core.configuration.voters:  # noqa: ASYNC110 - virtual time
                await asyncio.sleep(0.1)
    await cluster.wait_equal()
    lines = [len(cluster.machines[node].lines) for node in THREE]
    await cluster.stop()

    assert (("n1",), [False, False]) == (members, waiting)
    assert "liferaft member add memory:n1 n2 memory:n2" in said
    assert [5, 5, 5] == lines


@pytest.mark.slow
async def test_a_node_with_a_replaced_disk_stops_with_advice_when_its_peers_return() -> None:
    cluster = NodeCluster()
    await cluster.start()
    await cluster.write(3)
    await cluster.stop()
    cluster.disks["n2"] = FaultyDisk(Random("another"))
    await cluster.start("n2")
    await asyncio.sleep(20)
    alone = cluster.nodes["n2"].failure
    await cluster.start("n1")
    async with asyncio.timeout(60):
        failure = await cluster.nodes["n2"].wait_failed()
    await cluster.stop()

    assert alone is None
    assert isinstance(failure, DataDirectoryError)
    assert "replace n2 by a node with a new name" in str(failure)


@pytest.mark.slow
async def test_a_disk_that_is_replaced_before_the_bootstrap_does_not_hinder_it() -> None:
    cluster = NodeCluster()
    await cluster.start("n1", "n2")
    await asyncio.sleep(5)
    await cluster.stop("n2")
    cluster.disks["n2"] = FaultyDisk(Random("another"))
    await cluster.start("n2", "n3")
    await cluster.write(1)
    await cluster.wait_equal()
    await cluster.stop()


async def test_a_node_that_was_removed_while_its_disk_was_lost_learns_of_its_removal() -> None:
    cluster = NodeCluster()
    await cluster.start()
    await cluster.write(1)
    await cluster.stop("n3")
    await cluster.write(1)
    leader = await cluster.leader()
    await admin_of(leader).remove("n3", is_forced=True)
    cluster.disks["n3"] = FaultyDisk(Random("another"))
    await cluster.start("n3")
    async with asyncio.timeout(60):
        failure = await cluster.nodes["n3"].wait_failed()
    await cluster.stop()

    assert isinstance(failure, Removed)


@pytest.mark.slow
async def test_nodes_with_different_peers_log_it_and_bootstrap_a_cluster_after_the_correction(
    caplog: pytest.LogCaptureFixture,
) -> None:
    cluster = NodeCluster()
    del cluster.given["n3"]["n1"]
    await cluster.start("n1", "n2", "n3")
    await asyncio.sleep(5)
    before = [node.is_in_cluster for node in cluster.nodes.values()]
    await cluster.stop("n3")
    cluster.given["n3"] = dict(cluster.peers)
    await cluster.start("n3")
    await cluster.write(1)
    await cluster.stop()

    assert [False] * 3 == before
    assert "was started with other --peers (n2, n3) than this node (n1, n2, n3)" in caplog.text


@pytest.mark.slow
async def test_an_address_of_another_cluster_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    cluster, other = NodeCluster(), NodeCluster(1, cluster_name="payroll")
    other.network = cluster.network
    other.given["n1"] = {"n1": "memory:payroll"}
    cluster.given["n1"]["n3"] = "memory:payroll"
    await other.start()
    await cluster.start("n1", "n2", "n3")
    await asyncio.sleep(5)
    before = cluster.nodes["n1"].is_in_cluster
    await cluster.stop()
    await other.stop()

    assert not before
    assert "node n3 at memory:payroll belongs to cluster payroll" in caplog.text


@pytest.mark.slow
async def test_nodes_bootstrap_a_cluster_only_if_restored_from_the_same_backup() -> None:
    old = NodeCluster(1, cluster_name="old")
    await old.start()
    await old.write(30)
    taken = await old.nodes["n1"].driver.take_snapshot()
    await old.stop()
    disk = old.disks["n1"]
    assert isinstance(disk, FaultyDisk)
    path = max(path for path in disk.paths() if path.endswith(".snapshot"))
    backup = disk.content(path)

    async def restored(*node_ids: NodeId) -> NodeCluster:
        new = NodeCluster(cluster_name="new")
        first = Configuration(voters=THREE, addresses=tuple(new.peers.items()))
        for node_id in node_ids:
            target = new.disks[node_id]
            target.make_directory("/backup")
            target.open("/backup/file", create=True).write(0, backup)
            restore_backup(target, "/backup/file", "/data", Identity("new", node_id), first)
        await new.start(*THREE)
        return new

    mixed = await restored("n1", "n2")
    await asyncio.sleep(10)
    are_bootstrapped = [node.is_in_cluster for node in mixed.nodes.values()]
    await mixed.stop()
    whole = await restored(*THREE)
    await whole.write(1)
    await whole.wait_equal()
    await whole.stop()
    await whole.start()  # the cluster's id and the members outlive a restart
    await whole.write(1)
    await whole.wait_equal()
    lines = [len(machine.lines) for machine in whole.machines.values()]
    await whole.stop()

    assert [False] * 3 == are_bootstrapped
    assert taken.index >= 30
    assert [32] * 3 == lines


@pytest.mark.slow
async def test_restored_nodes_wait_for_each_other_beside_the_old_cluster_of_the_same_name() -> None:
    cluster = NodeCluster()
    await cluster.start()
    old = await cluster.wait_bootstrapped()
    await cluster.write(30)
    await cluster.wait_equal()
    await cluster.nodes["n1"].driver.take_snapshot()
    disk = cluster.disks["n1"]
    assert isinstance(disk, FaultyDisk)
    backup = disk.content(max(path for path in disk.paths() if path.endswith(".snapshot")))
    await cluster.write(5)
    first = Configuration(voters=THREE, addresses=tuple(cluster.peers.items()))

    for node_id in THREE:
        await cluster.stop(node_id)
        target, identity = cluster.disks[node_id], Identity("liferaft", node_id)
        target.open("/data/backup", create=True).write(0, backup)
        restore_backup(target, "/data/backup", "/data", identity, first, may_replace=True)
        await cluster.start(node_id)
        await asyncio.sleep(10)
        assert [None] * 3 == [node.failure for node in cluster.nodes.values()]
    new = await cluster.wait_bootstrapped()
    await cluster.write(1)
    await cluster.wait_equal()
    lines = [len(machine.lines) for machine in cluster.machines.values()]
    await cluster.stop()

    assert new != old
    assert [31] * 3 == lines


# One node, with the answers of the others.


class Answers:
    """Other nodes with answers that the test chooses."""

    revoked: tuple[str, ...] = ()
    revoked_in_log: tuple[str, ...] = ()
    configuration = Configuration(THREE)
    disks: Mapping[NodeId, str] = {}

    def __init__(self, **standings: IdentityReport) -> None:
        self.standings = standings

    @asynccontextmanager
    async def connect(self, address: str) -> AsyncIterator[IdentitySource]:
        yield _Source(self, address)

    @property
    def addresses(self) -> dict[str, str]:
        return {}

    def acknowledged(self, node_id: str) -> EntryId:
        return NOTHING


class _Source:
    def __init__(self, answers: Answers, address: str) -> None:
        self._answers = answers
        self._address = address

    async def identify(self) -> IdentityReport:
        if self._address not in self._answers.standings:
            raise Unreachable(f"{self._address} is down")
        return self._answers.standings[self._address]


class Seat:
    """The search of node n1, whose disk is d1."""

    def __init__(self, answers: Answers, directory: DataDirectory, disk: FaultyDisk) -> None:
        self.joined: list[Founding | None] = []
        self.failures: list[LiferaftError] = []
        self.search = ClusterDiscovery(
            directory,
            initial_members=THREE,
            addresses={node_id: node_id for node_id in THREE},
            disk=disk,
            connect=answers.connect,
            membership=answers,
            on_joined=lambda directory: self.joined.append(directory.founding),
            on_failure=self.failures.append,
            spawn=asyncio.create_task,
        )


@asynccontextmanager
async def searching(answers: Answers) -> AsyncIterator[Seat]:
    disk = FaultyDisk(Random(1))
    directory = await open_directory(disk, "/data", Identity("blue", "n1"), disk_id="d1")
    seat = Seat(answers, directory, disk)
    seat.search.start()
    yield seat
    await seat.search.stop()


def initial_member(node_id: NodeId, **changes: object) -> IdentityReport:
    return replace(IdentityReport(node_id, "blue", f"d{node_id[1:]}", founders=THREE), **changes)


FOUNDING = Founding.of("blue", {"n1": "d1", "n2": "d2", "n3": "d3"})


async def test_a_cluster_is_bootstrapped_when_all_initial_members_see_the_same_disks() -> None:
    """Otherwise a disk that is replaced meanwhile would lead to two clusters."""
    answers = Answers(n2=initial_member("n2", proposal=FOUNDING.cluster), n3=initial_member("n3"))
    async with searching(answers) as seat:
        await asyncio.sleep(5)
        before, proposed = list(seat.joined), (await seat.search.identify()).proposal
        answers.standings["n3"] = initial_member("n3", proposal="blue-other")
        await asyncio.sleep(5)
        other = list(seat.joined)
        answers.standings["n3"] = initial_member("n3", proposal=FOUNDING.cluster)
        await asyncio.sleep(5)
        founding = (await seat.search.identify()).founding

        assert ([], FOUNDING.cluster, []) == (before, proposed, other)
        assert [FOUNDING] == seat.joined
        assert founding == FOUNDING


async def test_a_restored_node_does_not_ask_former_members_in_its_peers(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """Its successor may have the same address, and the log would call that address wrong."""
    disk, answers = FaultyDisk(Random(1)), Answers(n2=initial_member("n2", origin="old 5 ab"))
    directory = await open_directory(disk, "/data", Identity("blue", "n1"), disk_id="d1")
    search = ClusterDiscovery(
        replace(directory, origin="old 5 ab"),
        initial_members=THREE,
        addresses={"n0": "n2", "n1": "n1", "n2": "n2", "n3": "n3"},
        disk=disk,
        connect=answers.connect,
        membership=answers,
        on_joined=lambda _: None,
        on_failure=lambda _: None,
        spawn=asyncio.create_task,
    )
    search.start()
    await asyncio.sleep(10)
    await search.stop()

    assert "node n3 at n3 does not answer" in caplog.text
    assert "n0" not in caplog.text


async def test_a_late_initial_member_joins_the_cluster_of_the_others() -> None:
    members = {"n1": "d1", "n2": "d2", "n3": "d3"}
    async with searching(
        Answers(n2=initial_member("n2", founding=FOUNDING, members=members))
    ) as seat:
        await asyncio.sleep(5)

        assert [FOUNDING] == seat.joined


async def test_an_initial_member_waits_silently_for_a_node_that_does_not_know_the_members_yet(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """Otherwise this node would not be a member for a moment, and would log advice."""
    answers = Answers(n2=initial_member("n2", founding=FOUNDING))
    async with searching(answers) as seat:
        await asyncio.sleep(1)
        before = list(seat.joined)
        members = {"n1": "d1", "n2": "d2", "n3": "d3"}
        answers.standings["n2"] = initial_member("n2", founding=FOUNDING, members=members)
        await asyncio.sleep(5)

        assert ([], [FOUNDING]) == (before, seat.joined)
        assert "liferaft member add" not in caplog.text


async def test_a_node_that_is_not_an_initial_member_joins_without_the_initial_members() -> None:
    """The log tells it who the members are: it must not start an election before."""
    founding = Founding.of("blue", {"n2": "d2", "n3": "d3"})
    answers = Answers(n2=initial_member("n2", founding=founding, members={"n1": "", "n2": "d2"}))
    async with searching(answers) as seat:
        await asyncio.sleep(5)

        assert [Founding(founding.cluster)] == seat.joined


async def test_an_unanswered_invitation_does_not_block_others() -> None:
    founding = Founding.of("blue", {"n8": "d8"})
    leader = initial_member("n8", founding=founding, members={"n1": "", "n8": "d8"})
    async with searching(Answers(leader=leader)) as seat:
        for number in range(INVITATIONS_MAX):
            seat.search.invited("n8", f"gone-{number}")
        await asyncio.sleep(1)
        seat.search.invited("n8", "leader")
        await asyncio.sleep(1)

        assert [Founding(founding.cluster)] == seat.joined


async def test_a_node_whose_name_belongs_to_another_disk_ends() -> None:
    members = {"n1": "lost", "n2": "d2", "n3": "d3"}
    async with searching(
        Answers(n2=initial_member("n2", founding=FOUNDING, members=members))
    ) as seat:
        await asyncio.sleep(5)

        assert [] == seat.joined
        assert isinstance(seat.failures[0], DataDirectoryError)


@pytest.mark.parametrize(
    ("standing", "told"),
    [
        (
            replace(initial_member("n2"), cluster_name="red"),
            "belongs to cluster red, and this node to blue",
        ),
        (initial_member("n3"), "is node n3: correct the address of n2"),
        (initial_member("n2", founders=()), "was started with --join"),
        (initial_member("n2", founders=()), "in its --peers, and then put them back"),
        (initial_member("n2", founders=("n1", "n2")), "was started with other --peers"),
        (initial_member("n2", origin="old 5 ab"), "begins with backup 'old 5 ab'"),
        (
            initial_member("n2", founding=FOUNDING, members={"n2": "d2"}),
            "liferaft member add n2 n1 n1",
        ),
    ],
)
async def test_a_waiting_node_logs_the_reason_once_a_minute(
    standing: IdentityReport, told: str, caplog: pytest.LogCaptureFixture
) -> None:
    with caplog.at_level(logging.WARNING):
        async with searching(Answers(n2=standing)) as seat:
            await asyncio.sleep(1.5 * LOG_INTERVAL)
            lines = [r.getMessage() for r in caplog.records if told in r.getMessage()]

            assert 2 == len(lines)
            assert ([], []) == (seat.joined, seat.failures)


async def test_a_disk_that_fails_while_the_cluster_is_bootstrapped_ends_the_node() -> None:
    ready = [initial_member(node_id, proposal=FOUNDING.cluster) for node_id in ("n2", "n3")]
    answers = Answers()
    async with searching(answers) as seat:
        disk = seat.search._disk
        assert isinstance(disk, FaultyDisk)
        disk.fail("sync", 5)
        answers.standings.update(n2=ready[0], n3=ready[1])
        await asyncio.sleep(20)

        assert 1 == len(seat.failures)
        assert [] == seat.joined


async def test_a_full_disk_delays_the_bootstrap() -> None:
    ready = [initial_member(node_id, proposal=FOUNDING.cluster) for node_id in ("n2", "n3")]
    answers = Answers()
    async with searching(answers) as seat:
        disk = seat.search._disk
        assert isinstance(disk, FaultyDisk)
        disk.capacity_bytes = disk.used_bytes()
        answers.standings.update(n2=ready[0], n3=ready[1])
        await asyncio.sleep(20)
        before = list(seat.joined)
        disk.capacity_bytes = None
        await asyncio.sleep(20)

        assert ([], []) == (before, seat.failures)
        assert [FOUNDING] == seat.joined


async def test_a_full_quota_delays_the_bootstrap() -> None:
    answers = Answers()
    async with searching(answers) as seat:
        seat.search._disk.fail("write", errno.EDQUOT)
        for node_id in ("n2", "n3"):
            answers.standings[node_id] = initial_member(node_id, proposal=FOUNDING.cluster)
        await asyncio.sleep(20)

        assert [] == seat.failures
        assert [FOUNDING] == seat.joined


async def test_a_report_has_only_the_addresses_of_members(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Answers, "addresses", {"n2": "here", "removed": "there"})
    async with searching(Answers()) as seat:
        seat.search._directory = replace(seat.search._directory, founding=Founding("own"))
        report = await seat.search.identify()

    assert {"n2": "here"} == report.addresses
