"""An invalid state is reported and stored, and a rolling restart repairs it."""

from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from unittest.mock import Mock

import pytest

from liferaft.cli.commands.upgrade_check import _try_upgrade
from liferaft.cluster.config import NodeConfig
from liferaft.errors import ConfigurationError, DiskFailed
from liferaft.raft.config import RaftConfig
from liferaft.replicated.machine import ReplicatedMachine
from liferaft.replicated.state import graph
from liferaft.testing.sim import world
from liferaft.testing.sim.settings import Settings
from liferaft.testing.simulated import SimulatedCluster
from tests.cluster.upgrades.banks import Cents, Edited, Euros, call, roll


class Rounding(Cents):
    def _convert(self, name: str) -> None:
        self.balances[name] = round(100 * self.balances[name])


class Widened(Euros):
    balances: dict[str, int | float]  # type: ignore[assignment] # another release


class Extended(Euros):
    owner: str = ""


class Tidying(Euros):
    def put(self, name: str, cents: int) -> None:
        super().put(name, cents)
        self.balances = {key: int(each) for key, each in self.balances.items()}


@dataclass
class Limit:
    cents: int

    def __post_init__(self) -> None:
        assert self.cents >= 0


class Hooked(Euros):
    def __init__(self) -> None:
        super().__init__()
        self.limit: Limit = Limit(5)


class HookedAndEdited(Hooked, Edited):
    pass


def started(cls: type = Euros, compare_interval: float = 2.0) -> SimulatedCluster:
    settings = Settings(compare_interval=compare_interval)
    return SimulatedCluster({"Till": cls}, settings=settings, checks_class=False)


def store_a_float(cluster: SimulatedCluster) -> None:
    call(cluster, "put", "1", 100)
    call(cluster, "halve", "1")
    cluster.sleep(4.0)


@pytest.fixture
def cluster() -> Iterator[SimulatedCluster]:
    """Yield a cluster with a float in a `dict[str, int]`."""
    with started() as simulated:
        store_a_float(simulated)
        yield simulated


def problems(cluster: SimulatedCluster, node_id: str = "n1") -> list[str]:
    return [each.kind for each in cluster.world.nodes[node_id].status().problems]


@pytest.mark.slow
def test_the_status_names_the_invalid_value_and_its_repair(cluster: SimulatedCluster) -> None:
    [problem] = cluster.world.nodes["n1"].status().problems

    assert "state_invalid" == problem.kind
    assert "Euros.balances['1'] is invalid" in problem.text
    assert "add a migration" in problem.action


@pytest.mark.slow
def test_each_node_logs_an_invalid_state_once(caplog: pytest.LogCaptureFixture) -> None:
    with started() as cluster:
        store_a_float(cluster)
        store_a_float(cluster)

    assert 3 == caplog.text.count("Euros.balances['1'] is invalid")


def test_snapshots_report_an_invalid_state_without_any_comparison() -> None:
    with started(compare_interval=0) as cluster:
        store_a_float(cluster)
        cluster.run(cluster.world.nodes["n1"].driver.take_snapshot)
        assert ["state_invalid"] == problems(cluster)

        cluster.crash("n1")
        cluster.run(cluster.restart("n1"))
        assert ["state_invalid"] == problems(cluster)


@pytest.mark.slow
def test_a_node_that_fetches_an_invalid_state_reports_it() -> None:
    settings = Settings(compare_interval=0, raft=RaftConfig(keep_entries=1))
    with SimulatedCluster({"Till": Euros}, settings=settings, checks_class=False) as cluster:
        call(cluster, "ring")
        cluster.crash("n1")
        store_a_float(cluster)
        for node in cluster.world.nodes.values():
            cluster.run(node.driver.take_snapshot)
        cluster.run(cluster.restart("n1"))
        cluster.run(cluster.wait_equal)

        assert ["state_invalid"] == problems(cluster)


@pytest.mark.slow
@pytest.mark.parametrize(("cls", "balance"), [(Rounding, "50"), (Widened, "0.5")])
def test_a_migration_or_a_wider_annotation_repairs_the_state(
    cluster: SimulatedCluster, cls: type, balance: str
) -> None:
    roll(cluster, cls)
    cluster.run(cluster.wait_equal)

    for node_id in cluster.nodes:
        assert balance == repr(cluster.replica(node_id).balances["1"])
        assert [] == problems(cluster, node_id)
        assert {} == cluster.world.nodes[node_id].machine.migrations()


@pytest.mark.slow
def test_a_release_with_the_same_annotations_keeps_the_value(cluster: SimulatedCluster) -> None:
    roll(cluster, Edited)
    call(cluster, "ring")
    cluster.run(cluster.wait_equal)

    assert ["state_invalid"] == problems(cluster)
    assert {"balances": {"1": 0.5}, "rings": 2} == vars(cluster.replica("n1"))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("cls", "reason"), [(Cents, "the migration failed"), (Extended, "it has no migration")]
)
def test_a_release_that_leaves_the_state_invalid_stops_at_its_first_node(
    cluster: SimulatedCluster, cls: type, reason: str
) -> None:
    with pytest.raises(ConfigurationError, match=rf"{reason}.*\.balances.*did not start"):
        roll(cluster, cls, "n1")

    call(cluster, "ring")


@pytest.mark.slow
@pytest.mark.parametrize("cls", [Cents, Extended])
def test_the_check_of_an_upgrade_refuses_a_wrong_repair(
    cluster: SimulatedCluster, cls: type
) -> None:
    machine = ReplicatedMachine({"Till": cls()})
    machine.prepare(cluster.world.nodes["n1"].machine.snapshot([])).install()

    with pytest.raises(ConfigurationError, match=r"balances\['1'\] is invalid"):
        _try_upgrade(machine, machine.applied_index + 1)


@pytest.mark.slow
def test_the_check_of_an_upgrade_says_that_the_state_stays_invalid(
    cluster: SimulatedCluster,
) -> None:
    machine = ReplicatedMachine({"Till": Edited()})
    machine.prepare(cluster.world.nodes["n1"].machine.snapshot([])).install()
    [mismatch] = _try_upgrade(machine, machine.applied_index + 1)

    assert "balances['1'] is invalid" in mismatch


@pytest.mark.slow
def test_the_leader_activates_no_other_annotations_for_an_invalid_state() -> None:
    with started() as cluster:
        call(cluster, "put", "1", 100)
        roll(cluster, Extended, "n1")
        call(cluster, "halve", "1")
        cluster.crash("n2")  # Its disk has no snapshot with the float.
        roll(cluster, Extended, "n2")
        cluster.sleep(10)

        assert "migration_failed" in problems(cluster, cluster.run(cluster.wait_leader))


@pytest.mark.slow
def test_only_an_edit_of_a_class_with_a_hook_must_repair_the_state() -> None:
    with started(Hooked) as cluster:
        store_a_float(cluster)
        cluster.world.environments["n1"] = {"python": "newer"}
        roll(cluster, Hooked, "n1")

        with pytest.raises(ConfigurationError, match="a record with a hook"):
            roll(cluster, HookedAndEdited, "n1")


@pytest.mark.slow
def test_the_advice_changes_when_an_invalid_state_outgrows_the_limit(
    cluster: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(graph, "MEMORY_BYTES_MAX", 10_000)
    call(cluster, "put", "x" * 10_000, 300)
    cluster.sleep(4.0)
    [problem] = cluster.world.nodes["n1"].status().problems

    assert "too large" in problem.text
    assert "do not deploy a correction by a rolling restart" in problem.action
    with pytest.raises(ConfigurationError, match="the old code could not store the state"):
        roll(cluster, Rounding, "n1")


@pytest.mark.slow
def test_a_restarted_node_still_says_that_the_state_cannot_be_stored(
    cluster: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(graph, "MEMORY_BYTES_MAX", 0)
    store_a_float(cluster)
    cluster.crash(*cluster.nodes)
    cluster.run(cluster.restart("n1"))

    assert "snapshot_failed" in problems(cluster)
    assert "state_invalid" not in problems(cluster)


@pytest.mark.slow
def test_a_failing_disk_does_not_bring_back_the_advice_of_a_rolling_restart(
    cluster: SimulatedCluster, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(graph, "MEMORY_BYTES_MAX", 0)
    store_a_float(cluster)
    monkeypatch.setattr(cluster.world.nodes["n1"].store, "take", Mock(side_effect=DiskFailed("no")))
    store_a_float(cluster)
    store_a_float(cluster)

    assert ["snapshot_failed"] == problems(cluster)
    assert caplog.text.count("no snapshot could be taken: no.") > 1


@pytest.mark.slow
@pytest.mark.parametrize("rings", [0, 2**70], ids=["with a digest", "without a digest"])
def test_the_advice_changes_back_when_an_invalid_state_can_be_stored_again(
    cluster: SimulatedCluster, caplog: pytest.LogCaptureFixture, rings: int
) -> None:
    for node_id in cluster.nodes:
        cluster.replica(node_id).rings = rings
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(graph, "MEMORY_BYTES_MAX", 0)
        store_a_float(cluster)
        store_a_float(cluster)
        assert ["snapshot_failed"] == problems(cluster)
    store_a_float(cluster)

    assert ["state_invalid"] == problems(cluster)
    assert 3 == caplog.text.count("no snapshot could be taken")


@pytest.mark.slow
@pytest.mark.parametrize(("cls", "balance"), [(Tidying, 0), (Widened, 0.5)])
def test_an_accepted_class_can_repair_a_state_that_has_outgrown_the_limit(
    cluster: SimulatedCluster, monkeypatch: pytest.MonkeyPatch, cls: type, balance: float
) -> None:
    monkeypatch.setattr(graph, "MEMORY_BYTES_MAX", 10_000)
    call(cluster, "put", "x" * 10_000, 300)
    cluster.crash(*cluster.nodes)
    monkeypatch.setattr(world, "NodeConfig", partial(NodeConfig, accepts_changed_code=True))
    roll(cluster, cls)
    call(cluster, "ring")
    cluster.sleep(4.0)

    assert [balance, 3] == list(cluster.replica("n1").balances.values())
    assert [] == problems(cluster)


@pytest.mark.slow
def test_the_status_names_the_value_although_the_disk_fails() -> None:
    with started() as cluster, pytest.MonkeyPatch.context() as patch:
        patch.setattr(cluster.world.nodes["n1"].store, "take", Mock(side_effect=DiskFailed("no")))
        store_a_float(cluster)
        assert ["snapshot_failed", "state_invalid"] == problems(cluster)

        patch.undo()
        store_a_float(cluster)
        assert ["state_invalid"] == problems(cluster)
