"""The leader changes the active code when the members are ready for it."""

import asyncio
from collections.abc import Callable, Coroutine, Iterator
from typing import Any

import pytest
from msgspec.structs import replace

from liferaft.cluster.admin.service import AdminService
from liferaft.cluster.status.report import VersionStatus
from liferaft.cluster.upgrades.state_transfer import DECIDE_AFTER
from liferaft.errors import ConfigurationError, DeadlineExceeded
from liferaft.raft.core import RaftCore
from liferaft.replicated.machine import ReplicatedMachine
from liferaft.testing.sim.settings import Settings
from liferaft.testing.simulated import SimulatedCluster
from tests.replicated.schedules.harness import machine_of
from tests.replicated.tills import Edited, Second, Till, deploy
from tests.support.stubs import stub_of


@pytest.fixture
def cluster() -> Iterator[SimulatedCluster]:
    with SimulatedCluster(Till, settings=Settings(compare_interval=8.0)) as simulated:
        assert 100 == sell(simulated)
        simulated.run(simulated.wait_equal)
        yield simulated


def sell(cluster: SimulatedCluster) -> object:
    return cluster.run(stub_of(cluster, Till, timeout=30.0).sell(100))


def roll(cluster: SimulatedCluster, cls: type, *node_ids: str) -> None:
    for node_id in node_ids or cluster.nodes:
        cluster.run(deploy(cluster, cls, node_id))
        cluster.sleep(1.5)


def versions_at_leader(cluster: SimulatedCluster) -> VersionStatus:
    leader = cluster.run(cluster.wait_leader)
    return cluster.world.machines[leader].context.run(cluster.world.nodes[leader].status).versions


def administer(
    cluster: SimulatedCluster,
    work: Callable[[AdminService], Coroutine[Any, Any, None]],
) -> None:
    node_id = cluster.run(cluster.wait_leader)
    node, context = cluster.world.nodes[node_id], cluster.world.machines[node_id].context
    admin = AdminService(node, connect=node.connect_admin)
    cluster.run(lambda: asyncio.create_task(work(admin), context=context))
    cluster.sleep(1.5)


def add_learner(cluster: SimulatedCluster, cls: type) -> str:
    new = cluster.world.add_machine()
    cluster.run(deploy(cluster, cls, new))
    administer(cluster, lambda admin: admin.add(new, f"memory:{new}", is_learner=True, replaces=""))
    return new


@pytest.mark.slow
def test_the_version_rises_when_a_majority_of_the_voters_runs_the_new_class(
    cluster: SimulatedCluster,
) -> None:
    roll(cluster, Second, add_learner(cluster, Till), "n1")
    status = versions_at_leader(cluster)
    assert ({"Till": 1}, {"Till": 2}) == (status.active, status.newest)
    assert ("n2", "n3") == status.held_back_by
    assert 200 == sell(cluster)

    roll(cluster, Second, "n2")
    assert 310 == sell(cluster)
    status = versions_at_leader(cluster)
    assert ({"Till": 2}, ()) == (status.active, status.held_back_by)


@pytest.mark.parametrize("seed", range(5))
def test_the_first_client_of_a_single_restarted_node_gets_the_new_version(seed: int) -> None:
    with SimulatedCluster(Till, size=1, seed=seed) as single:
        sell(single)
        single.run(deploy(single, Second, "n1"))

        assert 99 == single.run(stub_of(single, Second).refund(1))


def test_an_edit_and_a_new_version_of_another_class_can_be_deployed_together() -> None:
    with SimulatedCluster({"Till": Till, "Other": Till}, size=1) as single:
        single.run(stub_of(single, Till).sell_later(1.0, 1))
        single.run(single.world.shut_down("n1"))
        single.world._objects = lambda: {"Till": Edited(), "Other": Second()}
        single.run(single.restart("n1"))
        single.sleep(3.0)

        assert 121 == sell(single)
        assert {"Till": 1, "Other": 2} == versions_at_leader(single).active


@pytest.mark.slow
def test_a_stopped_member_does_not_count_for_the_new_version(cluster: SimulatedCluster) -> None:
    """It may come back with the old class."""
    roll(cluster, Second, "n1")
    cluster.kill("n1")
    roll(cluster, Second, "n2")
    cluster.sleep(5.0)
    assert ("n1", "n3") == versions_at_leader(cluster).held_back_by

    roll(cluster, Till, "n1")
    assert 200 == sell(cluster)


@pytest.mark.slow
def test_a_lower_version_does_not_start_even_after_a_crash(cluster: SimulatedCluster) -> None:
    roll(cluster, Second)
    cluster.kill("n1")
    with pytest.raises(ConfigurationError, match="liferaft_version = 2"):
        cluster.run(deploy(cluster, Till, "n1"))


@pytest.mark.slow
def test_a_new_version_executes_no_old_entry_and_is_migrated(
    cluster: SimulatedCluster,
) -> None:
    roll(cluster, Second, "n1")
    assert 200 == sell(cluster)
    assert 100 == cluster.replica("n1").sum
    roll(cluster, Second, "n2")
    assert 310 == sell(cluster)
    cluster.sleep(2.0)

    assert [[(2, 200)]] * 2 == [cluster.replica(each).upgrades for each in ("n1", "n2")]
    assert "Till version 2" in cluster.world.nodes["n3"].status().problems[0].text, (
        "n3 keeps running"
    )


@pytest.mark.slow
def test_after_a_crash_a_new_version_replays_nothing(
    cluster: SimulatedCluster,
) -> None:
    cluster.kill(*cluster.nodes)
    roll(cluster, Second)
    assert [0, 0, 0] == [cluster.replica(each).sum for each in cluster.nodes]

    roll(cluster, Till, "n2")
    assert 210 == sell(cluster)


@pytest.mark.slow
def test_a_class_that_is_not_active_stores_no_snapshot(cluster: SimulatedCluster) -> None:
    """The old class might not be able to read it after the rollback."""
    roll(cluster, Second, "n1")
    cluster.run(stub_of(cluster, Till).total())  # n1 applies the entry that opens the session.
    cluster.sleep(0.5)
    assert not cluster.world.nodes["n1"].machine.can_snapshot
    roll(cluster, Till, "n1")

    assert 100 == cluster.replica("n1").sum


@pytest.mark.slow
def test_a_new_member_needs_the_active_version(cluster: SimulatedCluster) -> None:
    roll(cluster, Second)
    assert 100 == cluster.replica(add_learner(cluster, Second)).sum

    with pytest.raises(ConfigurationError, match="liferaft_version = 2"):
        add_learner(cluster, Till)
    cluster.world.violations.clear()


@pytest.mark.slow
def test_states_are_compared_more_often_while_the_environments_differ(
    cluster: SimulatedCluster,
) -> None:
    def comparisons() -> int:
        till, seen = stub_of(cluster, Till), set[int]()
        for _ in range(5):
            cluster.run(till.sell(1))
            cluster.sleep(1.0)
            seen.add(cluster.world.nodes["n3"].status().compared_index)
        return len(seen)

    cluster.world.environments.update({node: {"python": "9.0"} for node in cluster.nodes})
    roll(cluster, Till, "n1")
    assert versions_at_leader(cluster).is_environment_mixed
    assert comparisons() >= 4

    roll(cluster, Till, "n2", "n3")
    assert {"python": "9.0"} == machine_of(cluster, "n1").versions.active.environment
    assert comparisons() <= 2


def set_python(cluster: SimulatedCluster, version: str, *node_ids: str) -> None:
    environment = {"python": version} if version else {}
    cluster.world.environments.update(dict.fromkeys(node_ids or cluster.nodes, environment))


@pytest.mark.slow
@pytest.mark.parametrize("is_one_stopped_earlier", [False, True])
def test_after_a_crash_no_entry_is_replayed_in_a_new_environment(
    cluster: SimulatedCluster, caplog: pytest.LogCaptureFixture, *, is_one_stopped_earlier: bool
) -> None:
    """A node that stopped earlier has no entry to replay, but would get some from the leader."""
    if is_one_stopped_earlier:
        cluster.run(cluster.world.shut_down("n1"))
    assert 200 == sell(cluster)
    cluster.kill(*cluster.world.nodes)
    set_python(cluster, "9.0")
    roll(cluster, Till)
    cluster.sleep(5.0)
    assert all(cluster.replica(each).sum < 200 for each in cluster.nodes)
    assert "another environment than this node has (it differs in python)" in caplog.text

    set_python(cluster, "", "n2")
    roll(cluster, Till, "n2")
    assert 300 == sell(cluster)


@pytest.mark.slow
def test_after_an_orderly_stop_all_nodes_may_start_in_a_new_environment(
    cluster: SimulatedCluster,
) -> None:
    for node_id in cluster.nodes:
        cluster.run(cluster.world.shut_down(node_id))
    set_python(cluster, "9.0")
    roll(cluster, Till)

    assert 200 == sell(cluster)
    cluster.run(cluster.wait_equal)


def host(cluster: SimulatedCluster, former_names: dict[str, str], **classes: type) -> None:
    """Restart the nodes one after the other with these objects."""
    cluster.world.former_names.clear()
    cluster.world.former_names.update(former_names)
    cluster.world._objects = lambda: {name: cls() for name, cls in classes.items()}
    for node_id in cluster.nodes:
        cluster.run(cluster.world.shut_down(node_id))
        cluster.run(cluster.restart(node_id))
        cluster.sleep(2.0)


@pytest.mark.slow
def test_an_object_is_renamed_with_its_state_its_timers_and_its_version(
    cluster: SimulatedCluster,
) -> None:
    cluster.run(stub_of(cluster, Till).sell_later(20.0, 1))
    host(cluster, {"Till": "Register"}, Register=Second)
    host(cluster, {}, Register=Second)
    cluster.sleep(20.0)

    assert 111 == cluster.run(stub_of(cluster, Till, "Register").sell(-10))
    assert [(2, 100)] == cluster.replica("n1", "Register").upgrades


@pytest.mark.slow
def test_an_object_is_removed_only_on_request(cluster: SimulatedCluster) -> None:
    host(cluster, {}, Till=Till, Other=Till)
    cluster.run(stub_of(cluster, Till, "Other").sell_later(20.0, 1))
    with pytest.raises(ConfigurationError, match=r"--recipes.*--remove-object Other"):
        host(cluster, {}, Till=Till)
    host(cluster, {"Other": ""}, Till=Till)
    host(cluster, {}, Till=Till)

    assert 200 == sell(cluster)
    assert 0 == cluster.world.nodes["n1"].status().pending_timers


@pytest.mark.parametrize("former_names", [{"Till": ""}, {"Old": "Missing"}])
def test_a_removed_name_must_not_be_hosted_and_a_new_one_must(former_names: dict[str, str]) -> None:
    with pytest.raises(ConfigurationError, match="to remove or rename"):
        ReplicatedMachine({"Till": Till()}, former_names=former_names)


def pretend_joint(patch: pytest.MonkeyPatch, core: RaftCore) -> None:
    """Show a joint configuration whose outgoing voters lack a majority, but not to Raft itself."""
    joint = replace(core.configuration, voters_outgoing=("n1", "n8", "n9"))
    patch.setattr(RaftCore, "configuration", property(lambda _: joint))


def test_commands_need_a_majority_of_the_outgoing_voters_with_the_code(
    cluster: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    node_id = cluster.run(cluster.wait_leader)
    leader = cluster.world.nodes[node_id]
    till = stub_of(cluster, Till, timeout=2.0)
    assert 200 == cluster.run(till.sell(100))
    with monkeypatch.context() as patch:
        pretend_joint(patch, leader.driver.core)
        # A real change of the configuration would cause this check.
        cluster.world.machines[node_id].context.run(leader._upgrades.check)
        with pytest.raises(DeadlineExceeded):
            cluster.run(till.sell(100))


@pytest.mark.slow
def test_changed_code_is_not_accepted_without_a_majority_of_the_outgoing_voters(
    cluster: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """They may have executed the command."""

    async def applied_index_of(_connect: object, node_id: str, *_: object) -> int | None:
        return 0 if node_id in cluster.nodes else None

    cluster.kill(*cluster.nodes)
    roll(cluster, Edited)
    node = cluster.world.nodes["n1"]
    machine_of(cluster, "n1").accepts_changed_code = True
    assert node.driver.halt is not None
    with monkeypatch.context() as patch:
        pretend_joint(patch, node.driver.core)
        patch.setattr("liferaft.cluster.upgrades.state_transfer.applied_index_of", applied_index_of)
        cluster.sleep(2 * DECIDE_AFTER)
        assert node.driver.halt is not None

    assert 220 == sell(cluster)


@pytest.mark.parametrize("place", [0, 1])
def test_a_stopping_leader_hands_over_once_to_a_node_that_can_execute(
    cluster: SimulatedCluster, place: int
) -> None:
    leader = cluster.run(cluster.wait_leader)
    followers = [each for each in cluster.nodes if each != leader]
    roll(cluster, Second, followers.pop(place))
    elections = cluster.world.safety.elections
    cluster.run(cluster.world.shut_down(leader))

    assert (followers, elections + 1) == ([cluster.leader], cluster.world.safety.elections)
    assert leader in cluster.world.cores()[followers[0]].state.ineligible
