"""Requests of an operator, and the checks before the members change."""

import asyncio
import re
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from typing import Any, cast

import pytest
from msgspec.structs import replace

from liferaft.cluster.admin.interface import NodeAdmin
from liferaft.cluster.admin.service import AdministeredNode, AdminService
from liferaft.cluster.status.member_states import listed_members
from liferaft.cluster.status.problems import ProblemKind
from liferaft.cluster.status.report import ConnectionStatus, Member, Membership, NodeStatus
from liferaft.errors import ChangeRefused, OutcomeUnknown, Unreachable
from liferaft.raft.state import Leader
from liferaft.raft.types import Configuration, Promotion
from liferaft.testing.sim.environment.faulty_disk import FaultyDisk
from tests.cluster.harness import NodeCluster
from tests.raft.harness import Cluster

pytestmark = pytest.mark.looptime

ABC = ("a", "b", "c")
ADDRESSES = {node: f"10.0.0.1:740{number}" for number, node in enumerate("abcd", 1)}
KNOWN = tuple((node, ADDRESSES[node]) for node in ABC)


class FakeDriver:
    """The driver of a leader, which records requested changes."""

    def __init__(self, cluster: Cluster, node_id: str) -> None:
        self.core = cluster[node_id]
        self.targets: list[Configuration] = []

    def is_change_blocked(self) -> bool:
        return False

    async def change(self, target: Configuration) -> None:
        self.targets.append(target)


class FakeNode:
    """The parts of a node that `AdminService` uses."""

    has_credentials = False

    def __init__(self, driver: FakeDriver, node_id: str) -> None:
        self.driver = driver
        self.addresses = ADDRESSES
        self._node_id = node_id

    def status(self) -> NodeStatus:
        core, now = self.driver.core, asyncio.get_running_loop().time()
        return status(
            self._node_id,
            cluster_id="blue-1",
            role=core.role,
            leader=core.leader,
            commit_index=core.commit_index,
            members=tuple(listed_members(core, ADDRESSES, now)),
            voters=core.configuration.voters,
        )


def status(node_id: str, **others: Any) -> NodeStatus:
    """Return the status of a node that waits to be added, with these fields changed."""
    waiting = NodeStatus(node_id, "blue", "follower", 0, None, 0, 0, 0, address=ADDRESSES[node_id])
    waiting = replace(waiting, disk_id=f"disk {node_id}")
    return replace(waiting, peers=dict.fromkeys(ADDRESSES, ConnectionStatus()), **others)


def voters(names: str) -> tuple[Member, ...]:
    return tuple(Member(each, "", "voter", False, 0, None) for each in names)


Answers = Mapping[str, NodeStatus]
"""The statuses of the nodes at these addresses."""


class FakeConnector:
    """Connects to the nodes at these addresses only."""

    def __init__(self, answers: Answers) -> None:
        self._answers = answers

    @asynccontextmanager
    async def __call__(self, address: str) -> AsyncIterator[NodeAdmin]:
        if address not in self._answers:
            raise Unreachable(f"no process listens at {address}")
        yield cast("NodeAdmin", Asked(self._answers[address]))


class Asked:
    def __init__(self, status: NodeStatus) -> None:
        self._status = status

    async def status(self) -> NodeStatus:
        return self._status


D_WAITS: Answers = {ADDRESSES["d"]: status("d")}


def admin_of(
    cluster: Cluster, node_id: str = "a", *, answers: Answers = D_WAITS
) -> tuple[AdminService, list[Configuration]]:
    driver = FakeDriver(cluster, node_id)
    node = cast("AdministeredNode", FakeNode(driver, node_id))
    return AdminService(node, connect=FakeConnector(answers)), driver.targets


def lead(*silent: str) -> Cluster:
    """Return a cluster with the leader "a". The members in the last parameter do not answer."""
    cluster = Cluster(3)
    cluster.now = asyncio.get_running_loop().time()
    cluster.elect("a")
    for node in silent:
        cluster.crash(node)
    for _ in range(10):
        cluster.pass_time(0.05)
        cluster.settle()
    return cluster


async def now_is(cluster: Cluster) -> None:
    """Set the clock of the event loop to the time of the cluster."""
    await asyncio.sleep(cluster.now - asyncio.get_running_loop().time())


async def test_a_node_is_added_as_a_learner_that_is_promised_a_vote() -> None:
    cluster = lead()
    admin, targets = admin_of(cluster)
    await admin.add("d", ADDRESSES["d"], is_learner=False, replaces="b")

    assert [
        Configuration(
            voters=ABC,
            disks=(("d", "disk d"),),
            learners=("d",),
            promotions=(Promotion("d", "b"),),
            addresses=(*KNOWN, ("d", ADDRESSES["d"])),
        )
    ] == targets


@pytest.mark.parametrize(
    ("node", "address", "replaces", "reason"),
    [
        ("b", ADDRESSES["b"], "", "b is a member already"),
        ("d", ADDRESSES["d"], "x", "x cannot be replaced: it is not a voter"),
        ("d", "nowhere", "", "d has an invalid address"),
    ],
)
async def test_a_node_that_cannot_be_added_is_refused(
    node: str, address: str, replaces: str, reason: str
) -> None:
    admin, targets = admin_of(lead())
    with pytest.raises(ChangeRefused, match=reason):
        await admin.add(node, address, is_learner=False, replaces=replaces)

    assert [] == targets


ELSEWHERE = "10.0.0.9:7404"


@pytest.mark.parametrize(
    ("answers", "reason"),
    [
        ({}, "the leader reaches no node at 10.0.0.1:7404 .* Start the node first, with"),
        ({ADDRESSES["d"]: status("c")}, "the node at 10.0.0.1:7404 is c. Correct the name"),
        (
            {ADDRESSES["d"]: status("d", cluster_name="red")},
            "belongs to cluster red, and this is cluster blue",
        ),
        (
            {ADDRESSES["d"]: status("d", members=voters("de"), cluster_id="blue-2")},
            r"is a member of another cluster \(d, e\)\. Correct the address",
        ),
        (
            {ADDRESSES["d"]: status("d", address=ELSEWHERE)},
            f"tells the other nodes to use {ELSEWHERE}, where the leader does not reach it",
        ),
    ],
)
async def test_a_node_that_could_not_take_part_is_not_added(answers: Answers, reason: str) -> None:
    admin, targets = admin_of(lead(), answers=answers)
    with pytest.raises(ChangeRefused, match=reason):
        await admin.add("d", ADDRESSES["d"], is_learner=False, replaces="")

    assert [] == targets


@pytest.mark.parametrize(
    "answers",
    [
        # A leader added the node before, and lost its leadership before the change was committed.
        {ADDRESSES["d"]: status("d", members=voters("abcd"), cluster_id="blue-1")},
        # The host name of the node has two addresses.
        {
            ADDRESSES["d"]: status("d", address=ELSEWHERE),
            ELSEWHERE: status("d", address=ELSEWHERE),
        },
    ],
)
async def test_a_node_that_can_take_part_is_added(answers: Answers) -> None:
    admin, targets = admin_of(lead(), answers=answers)
    await admin.add("d", ADDRESSES["d"], is_learner=True, replaces="")

    assert [("d",)] == [target.learners for target in targets]


async def test_a_removal_that_leaves_no_available_majority_is_refused() -> None:
    cluster = lead("c")
    await now_is(cluster)
    admin, targets = admin_of(cluster)
    with pytest.raises(
        ChangeRefused, match=r"a \(up to date\), c \(unreachable\): fewer than a majority"
    ):
        await admin.remove("b", is_forced=False)
    await admin.remove("c", is_forced=False)

    assert [Configuration(voters=("a", "b"), addresses=KNOWN[:2])] == targets


async def test_a_removal_after_which_no_voter_may_fail_needs_force() -> None:
    cluster = lead()
    await now_is(cluster)
    admin, targets = admin_of(cluster)
    with pytest.raises(ChangeRefused, match="after this no voter may fail"):
        await admin.remove("b", is_forced=False)
    await admin.remove("b", is_forced=True)

    assert [("a", "c")] == [target.voters for target in targets]


async def test_the_only_voter_cannot_be_removed() -> None:
    cluster = Cluster(1)
    cluster.elect("a")
    admin, _ = admin_of(cluster)
    with pytest.raises(ChangeRefused, match="the only voter"):
        await admin.remove("a", is_forced=True)


async def test_a_learner_still_becomes_a_voter_when_the_voter_it_replaces_is_removed() -> None:
    cluster = lead()
    cluster.add_node("d")
    promises = (Promotion("d", "b"),)
    cluster.change("a", Configuration(voters=ABC, learners=("d",), promotions=promises))
    cluster.settle(cut=["d"])
    admin, targets = admin_of(cluster)
    await admin.remove("b", is_forced=True)

    assert [(Promotion("d"),)] == [target.promotions for target in targets]


async def test_a_follower_refuses_and_names_the_leader() -> None:
    admin, _ = admin_of(lead(), "b")
    with pytest.raises(ChangeRefused, match="this node does not lead: a does"):
        await admin.prioritize("a", 1)


async def test_the_members_are_returned_with_their_states() -> None:
    cluster = lead("c")
    await now_is(cluster)
    membership = await admin_of(cluster)[0].members()
    silences = [each.silence for each in membership.members]

    assert ("a", 0, 1) == (membership.leader, membership.spare, membership.commit_index)
    assert (
        Member("a", ADDRESSES["a"], "voter", True, 1, 0.0, "up to date", None, True)
        == membership.members[0]
    )
    assert ["up to date", "up to date", "unreachable"] == states_of(membership)
    assert silences[2] is not None
    assert silences[2] > 0.3


def states_of(membership: Membership) -> list[str]:
    return [each.state for each in membership.members]


async def test_a_learner_that_never_answered_is_unreachable_and_costs_no_tolerance() -> None:
    cluster = lead()
    disks = (("a", "disk a"), ("b", "disk b"), ("c", "disk c"))
    cluster.change("a", Configuration(voters=ABC, learners=("d",), disks=disks))
    cluster.settle(cut=["d"])
    for _ in range(10):
        cluster.pass_time(0.05)
        cluster.settle(cut=["d"])
    await now_is(cluster)
    answers = {ADDRESSES[each]: status(each) for each in "bc"}
    membership = await admin_of(cluster, answers=answers)[0].members()

    assert ["up to date"] * 3 + ["unreachable"] == states_of(membership)
    assert 1 == membership.spare


async def test_a_voter_that_is_behind_adds_no_failure_tolerance() -> None:
    cluster = lead("c")
    cluster.propose("a", *(b"%d" % n for n in range(2000)))
    cluster.settle()
    await now_is(cluster)
    role = cluster["a"].state.role
    assert isinstance(role, Leader)
    role.progress["c"].contact = cluster.now  # it is back, and answers
    membership = await admin_of(cluster)[0].members()

    assert ["up to date", "up to date", "behind"] == states_of(membership)
    assert (0, 2001) == (membership.spare, membership.commit_index)


async def test_a_member_that_cannot_apply_an_entry_is_shown_with_the_reason() -> None:
    cluster = lead()
    await now_is(cluster)
    halt = ProblemKind.STOPPED_APPLYING.of("b", reason="it needs newer code")
    answers = {
        ADDRESSES["b"]: status("b", problems=(halt,)),
        ADDRESSES["c"]: status("c"),
    }
    membership = await admin_of(cluster, answers=answers)[0].members()

    assert ["up to date", "stopped applying", "up to date"] == states_of(membership)
    assert [None, halt, None] == [each.problem for each in membership.members]
    assert 0 == membership.spare


async def test_a_node_that_does_not_lead_says_that_it_does_not_know_the_states() -> None:
    cluster = lead()
    await now_is(cluster)
    membership = await admin_of(cluster, "b")[0].members()

    assert ["unknown"] * 3 == states_of(membership)
    assert ("a", None) == (membership.leader, membership.spare)


async def test_the_address_of_a_member_is_accepted_only_for_its_replacement() -> None:
    at = ADDRESSES["c"]
    admin, targets = admin_of(lead("c"), answers={at: status("d", address=at)})

    with pytest.raises(ChangeRefused, match=f"member replace ADDRESSES c d {at}"):
        await admin.add("d", at, is_learner=False, replaces="")
    await admin.add("d", at, is_learner=False, replaces="c")

    assert 1 == len(targets)


@pytest.mark.slow
async def test_a_voter_with_a_full_disk_adds_no_failure_tolerance() -> None:
    """It answers heartbeats, and under light load it lacks only a few entries."""
    cluster = NodeCluster()
    await cluster.start()
    await cluster.write(1)
    leader = await cluster.leader()
    full, healthy = (each for each in cluster.peers if each != leader.config.node_id)
    disk = cluster.disks[full]
    assert isinstance(disk, FaultyDisk)
    disk.capacity_bytes = disk.used_bytes()
    await cluster.write(5, data=bytes(2000))
    await asyncio.sleep(0.5)
    service = AdminService(leader, connect=leader.connect_admin)
    listed = await service.members()
    with pytest.raises(ChangeRefused, match="fewer than a majority are up to date"):
        await service.remove(healthy, is_forced=False)
    await cluster.stop()

    [member] = [each for each in listed.members if each.node_id == full]
    assert member.problem is not None
    assert ("behind", "disk_full", 0) == (member.state, member.problem.kind, listed.spare)


@pytest.mark.slow
@pytest.mark.parametrize("iterations", [1, 2], ids=["queued", "appended"])
async def test_a_change_waits_for_the_previous_one_and_keeps_its_result(iterations: int) -> None:
    cluster = NodeCluster()
    await cluster.start()
    await cluster.write(1)
    leader = await cluster.leader()
    service = AdminService(leader, connect=leader.connect_admin)
    first = asyncio.create_task(service.revoke("web"))
    for _ in range(iterations):
        await asyncio.sleep(0)
    await service.revoke("batch")
    await first
    assert {"web", "batch"} == set(leader.driver.core.configuration.revoked)
    await cluster.stop()


@pytest.mark.slow
async def test_a_change_is_refused_if_the_previous_one_does_not_end(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("liferaft.cluster.admin.service.QUESTION_TIMEOUT", 0.05)
    cluster = NodeCluster()
    await cluster.start()
    await cluster.write(1)
    leader = await cluster.leader()
    service = AdminService(leader, connect=leader.connect_admin)
    await service.revoke("old")
    await cluster.stop(*(each for each in cluster.peers if each != leader.config.node_id))
    first = asyncio.create_task(service.revoke("web"))
    await asyncio.sleep(0)
    with pytest.raises(ChangeRefused, match="another change"):
        await service.revoke("batch")
    await cluster.stop()
    with pytest.raises(OutcomeUnknown):
        await first


@pytest.mark.slow
async def test_a_change_with_an_unknown_outcome_is_logged_without_a_traceback(
    caplog: pytest.LogCaptureFixture,
) -> None:
    cluster = NodeCluster()
    await cluster.start()
    await cluster.write(1)
    leader = await cluster.leader()
    own = leader.config.node_id
    async with leader.connect_admin(cluster.peers[own]) as admin:
        await admin.revoke("old")
        await cluster.stop(*(each for each in cluster.peers if each != own))
        with pytest.raises(OutcomeUnknown) as raised:
            await admin.revoke("web")
    await cluster.stop()

    assert OutcomeUnknown is type(raised.value)
    assert "Traceback" not in caplog.text


@pytest.mark.slow
async def test_an_outage_is_not_blamed_on_a_removed_node(caplog: pytest.LogCaptureFixture) -> None:
    cluster = NodeCluster()
    await cluster.start()
    await cluster.write(1)
    leader = await cluster.leader()
    removed, failed = (each for each in cluster.peers if each != leader.config.node_id)
    await AdminService(leader, connect=leader.connect_admin).remove(removed, is_forced=True)
    await cluster.stop(removed, failed)
    await asyncio.sleep(30)
    await cluster.stop()

    unreached = re.findall(r"Not reached: (.*)", caplog.text)
    assert unreached
    assert all(f"{failed} at" in each and f"{removed} at" not in each for each in unreached)
