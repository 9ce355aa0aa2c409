"""`--auto-join` in a simulated StatefulSet: each guard of the joining node and of the leader."""

import asyncio
import errno
import logging
import re
from collections.abc import Awaitable, Callable
from functools import partial
from itertools import count
from random import Random
from typing import cast
from unittest import mock

import pytest
from msgspec.structs import replace

from liferaft.cluster.admin.interface import NodeAdmin
from liferaft.cluster.members.auto_join import AutoJoin, Contacts, choose_name
from liferaft.cluster.members.force_new import recover_alone
from liferaft.cluster.status.report import NODE_OBJECT
from liferaft.errors import ChangeRefused, DataDirectoryError, DiskFailed, Refused, Removed
from liferaft.raft.configuration import members
from liferaft.raft.types import Configuration
from liferaft.storage.directory import Founding, Identity, join_cluster, open_directory
from liferaft.storage.snapshots.restore import restore_backup
from liferaft.testing.sim.environment.faulty_disk import FaultyDisk, Operation
from liferaft.testing.sim.environment.loop import run_simulated
from liferaft.testing.sim.environment.network import Undo
from liferaft.testing.sim.world import DATA
from tests.cluster.members.stateful_set import FIRST_PODS, StatefulSet, stateful_set

pytestmark = pytest.mark.slow

Scenario = Callable[[StatefulSet], Awaitable[None]]


def run(scenario: Scenario, *, is_bootstrapped: bool = True) -> None:
    async def main() -> None:
        async with stateful_set(is_bootstrapped=is_bootstrapped) as pods:
            await scenario(pods)

    run_simulated(main)


def simulated(scenario: Scenario) -> Callable[[], None]:
    """Turn a scenario into a test that begins with three voters."""

    def test() -> None:
        run(scenario)

    return test


def voters(pods: StatefulSet) -> str:
    """Return the committed voters, with "+" in place of the suffix of a renamed one."""
    return re.sub(r"\.[0-9a-f]{4}", "+", " ".join(pods.committed.voters))


def cut(pods: StatefulSet, group: list[str], others: list[str]) -> Undo:
    pairs = [(one, other) for one in group for other in others]
    return pods.network.cut(*pairs, *((other, one) for one, other in pairs))


def isolate(pods: StatefulSet, pod: str) -> Undo:
    return cut(pods, [pod], [other for other in pods.node_ids if other != pod])


def leader_of(pods: StatefulSet) -> str:
    leader = pods.leader()
    assert leader is not None
    return leader


def followers(pods: StatefulSet) -> list[str]:
    return [pod for pod in FIRST_PODS if pod != leader_of(pods)]


def admin_of(pods: StatefulSet) -> NodeAdmin:
    """Return a stub of the leader. `stateful_set` closes its connection."""
    return cast("NodeAdmin", pods.stub_at(leader_of(pods), NodeAdmin, NODE_OBJECT))


def latest(pods: StatefulSet) -> Configuration:
    """Return the leader's configuration, which need not be committed."""
    return pods.nodes[leader_of(pods)].configuration


async def lose_volume(pods: StatefulSet, pod: str) -> None:
    pods.attach(pod)
    await pods.wait_voters()


async def remove(pods: StatefulSet, pod: str) -> None:
    pods.dispensable.add(pods.name_of(pod))
    await admin_of(pods).remove(pods.name_of(pod), is_forced=True)


async def scale_up_in_a_partition(pods: StatefulSet) -> None:
    """Add n4, which gets no answer at its start, and so keeps all names in its `--peers`."""
    heal = isolate(pods, pods.scale_up())
    await pods.wait(lambda: "n4" in pods.cores())
    heal()
    await pods.wait_voters()


# The name of the node.


@simulated
async def test_a_pod_with_an_empty_volume_replaces_its_member_and_keeps_the_new_name(
    pods: StatefulSet,
) -> None:
    await lose_volume(pods, "n2")
    before = pods.committed.voters
    for pod in FIRST_PODS:
        pods.cut_power(pod)
    await pods.wait_voters()

    assert ("n1 n2+ n3", before, []) == (voters(pods), pods.committed.voters, pods.endings)
    await pods.check_data()


@simulated
async def test_a_removed_pod_with_an_empty_volume_takes_a_new_name(pods: StatefulSet) -> None:
    await remove(pods, followers(pods)[0])
    await asyncio.sleep(1)
    (pod,) = pods.committed.retired
    pods.endings.clear()
    await lose_volume(pods, pod)

    assert (1, []) == (voters(pods).count("+"), pods.endings)


@simulated
async def test_a_volume_that_was_replaced_is_never_renamed(pods: StatefulSet) -> None:
    old = pods.disks["n2"]
    await lose_volume(pods, "n2")
    pods.attach("n2", old)
    await pods.wait(lambda: len(pods.endings) >= 3)

    assert {Removed} == {type(error) for _, error in pods.endings}
    assert "n2" == pods.name_of("n2")
    await lose_volume(pods, "n2")
    await pods.check_data()


def test_the_directory_of_another_pod_is_refused() -> None:
    async def choose() -> None:
        disk = FaultyDisk(Random(0))
        directory = await open_directory(disk, DATA, Identity("c", "n1.3f9a"), disk_id="d")
        (await join_cluster(disk, directory, Founding("c-1"))).close()
        nobody = Contacts("c", (), connect=pytest.fail)
        await choose_name(Identity("c", "n2"), DATA, nobody, disk=disk, random=Random(0))

    with pytest.raises(DataDirectoryError, match=r"belongs to node n1\.3f9a"):
        run_simulated(choose)


@simulated
async def test_a_pod_ignores_a_cluster_with_another_name(pods: StatefulSet) -> None:
    pods.cluster_name = "other"
    pods.attach("n2")
    await asyncio.sleep(5)

    assert "n2" == pods.nodes["n2"].config.node_id


def test_a_pod_whose_contacts_are_gone_advises_adding_a_present_member() -> None:
    problems: list[str] = []
    driver = mock.Mock()
    driver.core.configuration_at.return_value = Configuration(())
    joining = AutoJoin(
        mock.Mock(node_id="n4"),
        driver,
        Contacts("liferaft", ["n1"], mock.Mock(side_effect=OSError("refused"))),
        replaces="",
        is_joining=True,
        connect=mock.Mock(),
        on_problem=problems.append,
    )

    with pytest.raises(TimeoutError):
        run_simulated(lambda: asyncio.wait_for(joining.run(), 5))

    assert "n1: refused. If --peers lists no present member, add one" in problems[0]


def test_an_initial_member_that_missed_the_bootstrap_keeps_its_name() -> None:
    async def scenario(pods: StatefulSet) -> None:
        heal = isolate(pods, "n2")
        await pods.wait(lambda: "n2" in pods.cores())
        await asyncio.sleep(1)
        # n2 agrees to the bootstrap, but has no room to store it.
        pods.disks["n2"].capacity_bytes = 0
        heal()
        await pods.wait(pods.leader)
        assert "" == pods.name_of("n2")
        pods.cut_power("n2")
        pods.repair("n2")
        await pods.wait_voters()

        assert "n1 n2 n3" == voters(pods)
        assert not pods.nodes["n2"].config.is_joining

    run(scenario, is_bootstrapped=False)


@pytest.mark.parametrize("fault", ["error", "power cut"])
def test_a_fault_at_any_step_of_the_renaming_only_delays_it(fault: str) -> None:
    async def scenario(pods: StatefulSet) -> None:
        def take_fault(volume: FaultyDisk, step: int, operation: Operation) -> None:
            if next(steps) == step:
                if fault == "error":
                    volume.fail(operation, errno.EIO)
                else:
                    asyncio.get_running_loop().call_soon(pods.cut_power, "n2")
            FaultyDisk.take_fault(volume, operation)

        # The identity is written, read and written again in the first eight operations.
        for step in range(10):
            steps = count()
            pods.attach("n2")
            vars(pods.disks["n2"])["take_fault"] = partial(take_fault, pods.disks["n2"], step)
            await pods.wait_voters()

        assert ("n1 n2+ n3", 10) == (voters(pods), len(pods.committed.retired))
        assert {type(error) for _, error in pods.endings} <= {DiskFailed}
        await pods.check_data()

    run(scenario)


@simulated
async def test_a_pod_that_cannot_read_its_name_or_its_snapshot_says_so(pods: StatefulSet) -> None:
    await admin_of(pods).take_snapshot()
    pod = leader_of(pods)
    volume = pods.disks[pod]

    def take_fault(step: int, operation: Operation) -> None:
        if operation == "read" and next(reads) == step:
            volume.fail("read", errno.EIO)
        FaultyDisk.take_fault(volume, operation)

    # Each start fails at a later read, until a start has no further read.
    for step in count():
        reads = count()
        vars(volume)["take_fault"] = partial(take_fault, step)
        pods.cut_power(pod)
        await pods.start(pod)
        if volume.failures == step:
            break

    assert {DiskFailed} == {type(error) for _, error in pods.endings}


# A name that turns out to be taken.


@pytest.mark.parametrize("is_removed", [False, True])
def test_a_pod_that_started_in_a_partition_is_restarted_and_renamed(*, is_removed: bool) -> None:
    async def scenario(pods: StatefulSet) -> None:
        pod = followers(pods)[0]
        heal = isolate(pods, pod)
        if is_removed:
            await remove(pods, pod)
        pods.attach(pod)
        await pods.wait(lambda: pod in pods.cores())
        heal()
        await pods.wait_voters()

        assert [Refused] == [type(error) for _, error in pods.endings]
        # A node whose `--peers` lists no present member would end in this way at each start.
        assert "add the present members to its --peers" in str(pods.endings[0][1])

    run(scenario)


@simulated
async def test_a_pod_joins_although_all_its_contacts_were_renamed(pods: StatefulSet) -> None:
    for pod in FIRST_PODS:
        await lose_volume(pods, pod)
    await scale_up_in_a_partition(pods)

    assert "n1+ n2+ n3+ n4" == voters(pods)


async def with_removed_pod_and_outdated_contact(pods: StatefulSet) -> tuple[str, Undo]:
    """Add and remove n4 while a follower is isolated; return that follower, and its repair."""
    outdated, other = followers(pods)
    heal = cut(pods, [outdated], [leader_of(pods), other])
    pods.scale_up()
    await pods.wait(lambda: "n4" in pods.committed.voters and not latest(pods).voters_outgoing)
    await asyncio.sleep(1)
    await remove(pods, "n4")
    pods.attach("n4")
    pods.endings.clear()
    return outdated, heal


@simulated
async def test_a_pod_believes_the_contact_with_the_newest_members(pods: StatefulSet) -> None:
    await with_removed_pod_and_outdated_contact(pods)
    await pods.wait(lambda: "n4+" in voters(pods))

    assert [] == pods.endings


@simulated
async def test_a_pod_that_believed_an_outdated_contact_is_restarted_and_renamed(
    pods: StatefulSet,
) -> None:
    outdated, _ = await with_removed_pod_and_outdated_contact(pods)
    cut(pods, ["n4"], [pod for pod in FIRST_PODS if pod != outdated])
    await asyncio.sleep(10)  # The leader stops sending to the removed member.
    assert "n4" == pods.nodes["n4"].config.node_id
    pods.network.heal()
    await pods.wait_voters()

    assert "n1 n2 n3 n4+" == voters(pods)


# The request, and the leader's side.


@simulated
async def test_a_pod_asks_again_if_the_entry_that_added_it_is_lost(pods: StatefulSet) -> None:
    leader, others = leader_of(pods), followers(pods)
    # The leader stays in office, but its entries reach only the new pod.
    send = pods.nodes[leader].peers._send
    silent = pods.nodes[leader].peers._entry_connections
    vars(pods.nodes[leader].peers)["_send"] = lambda via, target, *rest: (
        None if via is silent and target in others else send(via, target, *rest)
    )
    pods.scale_up()
    await pods.wait(
        lambda: "n4" in pods.cores() and "n4" in members(pods.cores()["n4"].configuration)
    )
    await asyncio.sleep(3)
    cut(pods, [leader], [*others, "n4"])
    await pods.wait(lambda: pods.leader() in others)
    await asyncio.sleep(1)
    pods.cut_power(leader)
    pods.network.heal()
    await pods.wait_voters()


@simulated
async def test_a_new_voter_that_loses_its_volume_at_once_takes_a_new_name(
    pods: StatefulSet,
) -> None:
    # A leader that has not heard from all members waits before it records their disks.
    pods.keep_down("n3", comes_back=True)
    for pod in FIRST_PODS:
        pods.cut_power(pod)
    pods.scale_up()
    await pods.wait(lambda: "n4" in pods.committed.voters)
    pods.release_dead()
    await lose_volume(pods, "n4")

    assert "n1 n2 n3 n4+" == voters(pods)


@simulated
async def test_an_empty_volume_cannot_take_the_name_of_a_voter_that_an_operator_has_just_added(
    pods: StatefulSet,
) -> None:
    pods.keep_down("n3", comes_back=True)
    for pod in FIRST_PODS:
        pods.cut_power(pod)
    await pods.wait(pods.leader)
    await pods.start(pods.scale_up())
    # The pod would ask by itself only a second later.
    await admin_of(pods).add("n4", "memory:n4", is_learner=False, replaces="")
    await pods.wait(lambda: pods.committed.voters == ("n1", "n2", "n3", "n4"), step=0.001)
    # After this, only the log can tell which disk has voted as n4.
    for pod in FIRST_PODS:
        pods.cut_power(pod)
    pods.release_dead()
    await lose_volume(pods, "n4")

    assert "n1 n2 n3 n4+" == voters(pods)


@simulated
async def test_a_pod_that_loses_its_volume_while_it_joins_leaves_no_learner(
    pods: StatefulSet,
) -> None:
    pod = followers(pods)[0]
    pods.attach(pod)
    await pods.wait(lambda: latest(pods).learners, step=0.001)
    await lose_volume(pods, pod)

    assert ((), 2) == (pods.committed.learners, len(pods.committed.retired))


@simulated
async def test_a_voter_stays_until_its_successor_has_caught_up(pods: StatefulSet) -> None:
    pod = followers(pods)[0]
    old = pods.disks[pod]
    pods.attach(pod)
    await pods.wait(lambda: latest(pods).learners, step=0.001)
    pods.attach(pod, old)
    await pods.wait_voters()

    assert "n1 n2 n3" == voters(pods)


@simulated
async def test_a_learner_that_loses_its_volume_does_not_become_a_voter(pods: StatefulSet) -> None:
    pods.scale_up()
    await pods.wait(lambda: "n4" in pods.cores(), step=0.001)
    await asyncio.sleep(0.1)
    await admin_of(pods).add("n4", "memory:n4", is_learner=True, replaces="")
    await asyncio.sleep(3)
    pods.attach("n4")
    await pods.wait(lambda: pods.committed.retired)
    await asyncio.sleep(3)

    assert ("n1 n2 n3", 1) == (voters(pods), len(pods.committed.learners))


@simulated
async def test_replaces_names_a_voter_by_its_pod(pods: StatefulSet) -> None:
    await lose_volume(pods, "n2")
    pods.scale_up(replaces="n2")
    await pods.wait_voters("n1", "n3", "n4")


@simulated
async def test_a_pod_replaces_its_own_member_before_the_one_in_replaces(pods: StatefulSet) -> None:
    pods.scale_up()
    await pods.wait_voters()
    pods.replaces["n4"] = "n2"
    await lose_volume(pods, "n4")

    assert "n1 n2 n3 n4+" == voters(pods)


@simulated
async def test_a_late_request_does_not_replace_the_voter_at_its_address(pods: StatefulSet) -> None:
    pod = followers(pods)[0]

    with pytest.raises(ChangeRefused, match=f"the node at memory:{pod} is {pod}"):
        await admin_of(pods).join(f"{pod}.3f9a", f"memory:{pod}", replaces="")


def test_no_operator_is_told_to_add_a_pod(caplog: pytest.LogCaptureFixture) -> None:
    async def scenario(pods: StatefulSet) -> None:
        await lose_volume(pods, followers(pods)[0])
        # This pod starts without an answer, and so polls the initial members.
        heal = isolate(pods, "n1")
        pods.attach("n1")
        await asyncio.sleep(10)
        heal()
        pods.scale_up()
        await pods.wait_voters()

    with caplog.at_level(logging.WARNING):
        run(scenario)

    assert "member add" not in caplog.text


def test_a_pod_is_not_told_to_remove_its_contacts(caplog: pytest.LogCaptureFixture) -> None:
    async def scenario(pods: StatefulSet) -> None:
        await scale_up_in_a_partition(pods)
        pods.cut_power("n4")
        await pods.wait_voters()
        await asyncio.sleep(5)

    with caplog.at_level(logging.WARNING):
        run(scenario)

    assert "member remove" not in caplog.text


# The loss of a majority.


@simulated
async def test_empty_volumes_wait_for_a_majority_with_the_data(pods: StatefulSet) -> None:
    old = pods.disks["n2"]
    for pod in ("n2", "n3"):
        pods.attach(pod)
    await asyncio.sleep(15)
    assert (None, "n1 n2 n3") == (pods.leader(), voters(pods))

    pods.attach("n2", old)
    await pods.wait_voters()
    await pods.check_data()


@simulated
async def test_a_renamed_pod_can_be_the_survivor_of_a_recovery(pods: StatefulSet) -> None:
    await lose_volume(pods, "n1")
    pods.cut_power("n1")
    pods.keep_down("n1", comes_back=True)
    pods.cluster_name = "recovered"
    for pod in ("n2", "n3"):
        pods.attach(pod)
    await recover_alone(pods.disks["n1"], DATA, "recovered")
    pods.release_dead()
    await pods.wait(lambda: len(pods.histories) == 2)
    await pods.wait_voters()
    await pods.check_data()


@pytest.mark.parametrize("is_joining", [False, True])
def test_three_empty_volumes_bootstrap_another_cluster_unless_the_pods_must_join(
    caplog: pytest.LogCaptureFixture, *, is_joining: bool
) -> None:
    async def scenario(pods: StatefulSet) -> None:
        old = pods.disks["n3"]
        pods.is_joining = is_joining
        for pod in FIRST_PODS:
            pods.attach(pod)
        await asyncio.sleep(10)
        assert (1 if is_joining else 2) == len(pods.histories)

        # A volume of the first cluster stays out of the second one, and the nodes say so.
        pods.attach("n3", old)
        await asyncio.sleep(5)
        assert pods.nodes["n3"].driver.core.leader is None
        assert is_joining != ("got messages of cluster" in caplog.text)

    run(scenario)


@simulated
async def test_restored_pods_bootstrap_a_cluster_that_empty_pods_join(pods: StatefulSet) -> None:
    await lose_volume(pods, "n2")
    await admin_of(pods).take_snapshot()
    source = pods.disks[leader_of(pods)]
    backup = source.content(max(path for path in source.paths() if "/snapshots/" in path))
    first = replace(
        Configuration(FIRST_PODS), addresses=tuple((n, f"memory:{n}") for n in FIRST_PODS)
    )

    def restore(pod: str) -> None:
        pods.attach(pod)
        volume = pods.disks[pod]
        volume.open("/backup", create=True).write(0, backup)
        restore_backup(volume, "/backup", DATA, Identity("liferaft", pod), first)

    # The first restored pod runs beside the old cluster, and must not ask it for a place.
    restore("n2")
    await asyncio.sleep(5)
    assert ("n1 n2+ n3", ()) == (voters(pods), pods.committed.learners)
    restore("n1")
    restore("n3")
    await pods.wait(lambda: len(pods.histories) == 2)
    await pods.wait_voters()
    await lose_volume(pods, "n3")

    assert "n1 n2 n3+" == voters(pods)
    await pods.check_data()
