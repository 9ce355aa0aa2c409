"""A migration that fails is stopped at its first node, and never enters the log."""

import asyncio
import contextlib
from collections.abc import Iterator
from random import Random
from typing import Any, ClassVar

import pytest

from liferaft.admin.health import ClusterStatus, summarize
from liferaft.errors import ConfigurationError, LiferaftError
from liferaft.replicated.machine import ReplicatedMachine
from liferaft.storage.fork import ChildStalled
from liferaft.testing.sim.environment.disk import Mount
from liferaft.testing.simulated import SimulatedCluster
from tests.cluster.upgrades.banks import Cents, Edited, Euros, Raising, Spoiling, call, roll
from tests.replicated.tills import deploy


@pytest.fixture
def cluster() -> Iterator[SimulatedCluster]:
    with SimulatedCluster({"Till": Euros}, checks_class=False) as simulated:
        call(simulated, "put", "1", 100)
        yield simulated


def status_of(cluster: SimulatedCluster) -> ClusterStatus:
    async def ask() -> ClusterStatus:
        return summarize([node.status() for node in cluster.world.nodes.values()], {}, {})

    return cluster.run(ask)


def deploy_past_the_first_dry_runs(cluster: SimulatedCluster, cls: type) -> None:
    """Start two nodes with the class, whose snapshots lack the account that it cannot convert."""
    roll(cluster, cls, "n1")
    cluster.run(cluster.world.shut_down("n2"))
    call(cluster, "put", "odd", 200)
    roll(cluster, cls, "n2")
    cluster.sleep(10.0)


def replace_dry_runs(monkeypatch: pytest.MonkeyPatch, dry_run: Any) -> None:
    """Let the disks await `dry_run()` instead of trying a migration."""
    monkeypatch.setattr(Mount, "dry_run", lambda _disk, _steps: dry_run())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("cls", "cause"),
    [(Raising, r"ValueError.*'odd', in line \d+ of .*banks"), (Spoiling, r"Spoiling\.balances")],
)
def test_a_failing_migration_is_stopped_at_the_first_node(
    cluster: SimulatedCluster, cls: type, cause: str
) -> None:
    call(cluster, "put", "odd", 200)
    cluster.run(cluster.wait_equal)
    with pytest.raises(ConfigurationError, match=cause):
        roll(cluster, cls, "n1")

    assert {"1": 100, "odd": 200} == call(cluster, "cents")


@pytest.mark.slow
@pytest.mark.parametrize("cls", [Raising, Spoiling])
@pytest.mark.parametrize("way_out", [Euros, Cents])
def test_the_leader_appends_no_version_whose_migration_fails(
    cluster: SimulatedCluster, cls: type, way_out: type
) -> None:
    deploy_past_the_first_dry_runs(cluster, cls)
    status = status_of(cluster)
    roll(cluster, way_out)

    assert "unavailable" == status.health
    assert ["migration_failed"] == [each.kind for each in status.problems]
    assert "odd" in status.problems[0].text
    assert status.versions is not None
    assert () == status.versions.held_back_by
    assert {"1": 100, "odd": 200} == call(cluster, "cents")
    assert "healthy" == status_of(cluster).health


@pytest.mark.slow
def test_the_same_release_succeeds_when_the_state_has_changed(cluster: SimulatedCluster) -> None:
    deploy_past_the_first_dry_runs(cluster, Raising)
    roll(cluster, Euros, "n2")
    call(cluster, "close", "odd")
    cluster.sleep(1.0)
    roll(cluster, Raising, "n2", "n3")

    assert {"1": 100} == call(cluster, "cents")


class Checked(Euros):
    def liferaft_snapshot(self) -> dict[str, int]:
        return self.balances

    def liferaft_restore(self, state: dict[str, int]) -> None:
        if any(each < 0 for each in state.values()):
            raise ValueError("a balance is negative")
        self.balances = state


class Negating(Checked):
    liferaft_version = 2

    def _negate(self) -> None:
        self.balances["1"] = -1

    liferaft_migrations: ClassVar = {2: _negate}


@pytest.mark.slow
def test_a_migration_fails_if_the_class_cannot_restore_its_result() -> None:
    with SimulatedCluster({"Till": Checked}, checks_class=False) as cluster:
        call(cluster, "put", "1", 100)
        cluster.sleep(1.0)
        with pytest.raises(ConfigurationError, match="a balance is negative"):
            roll(cluster, Negating, "n1")


@pytest.mark.slow
def test_a_dry_run_changes_nothing(cluster: SimulatedCluster) -> None:
    roll(cluster, Cents, "n1")
    assert {"1": 1} == cluster.replica("n1").balances
    assert 0 == cluster.world.nodes["n1"].status().pending_timers
    roll(cluster, Cents, "n2", "n3")

    assert {"1": 100} == call(cluster, "cents")
    cluster.run(cluster.wait_equal)


@pytest.mark.slow
def test_a_release_without_a_migration_has_no_dry_run(
    cluster: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Renumbered(Edited):
        liferaft_version = 2
        liferaft_migrations: ClassVar = {2: None}

    monkeypatch.delattr(ReplicatedMachine, "try_migrations")
    roll(cluster, Edited)
    roll(cluster, Renumbered)

    assert {"1": 100} == call(cluster, "cents")


def test_a_slow_migration_is_not_reported_as_a_slow_disk(
    cluster: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def stall() -> None:
        raise ChildStalled(30.0)

    replace_dry_runs(monkeypatch, stall)
    with pytest.raises(ConfigurationError, match="migration did not end within 30 s") as refusal:
        roll(cluster, Cents, "n1")

    assert "disk" not in str(refusal.value)


@pytest.mark.slow
def test_the_leader_repeats_a_dry_run_that_did_not_end(
    cluster: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fail() -> None:
        raise MemoryError

    for node_id in cluster.nodes:
        cluster.kill(node_id)  # Without a snapshot, a node has nothing to try at its start.
    roll(cluster, Euros, "n3")
    with monkeypatch.context() as patch:
        replace_dry_runs(patch, fail)
        roll(cluster, Cents, "n1", "n2")
        cluster.sleep(10.0)
        assert "memory" in status_of(cluster).problems[0].text

    assert {"1": 100} == call(cluster, "cents")


@pytest.mark.slow
def test_the_old_code_takes_over_during_an_endless_dry_run(
    cluster: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    for node_id in cluster.nodes:
        cluster.kill(node_id)
    roll(cluster, Euros, "n3")
    replace_dry_runs(monkeypatch, lambda: asyncio.Event().wait())
    roll(cluster, Cents, "n1", "n2")
    cluster.sleep(10.0)
    (follower,) = {"n1", "n2"} - {cluster.run(cluster.wait_leader)}
    roll(cluster, Euros, follower)

    assert {"1": 100} == call(cluster, "cents")


class Deployments:
    """Deploys random releases, and knows which balances each account may have."""

    def __init__(self, cluster: SimulatedCluster, draw: Random) -> None:
        self._cluster = cluster
        self._draw = draw
        self._possible: dict[str, set[int | None]] = {}

    def write(self, name: str, cents: int | None) -> None:
        """Set a balance, or close the account. A call that fails may still take effect."""
        self._possible.setdefault(name, {None}).add(cents)
        with contextlib.suppress(LiferaftError):
            arguments = ("close", name) if cents is None else ("put", name, cents)
            call(self._cluster, *arguments, timeout=3)
            self._possible[name] = {cents}

    def read(self, timeout: float) -> bool:
        """Check the balances; return False if the cluster does not answer."""
        try:
            found = call(self._cluster, "cents", timeout=timeout)
        except LiferaftError:
            return False
        for name, possible in self._possible.items():
            assert found.get(name) in possible
        return True

    def start(self, cls: type, *node_ids: str) -> None:
        for node_id in node_ids:
            with contextlib.suppress(ConfigurationError):  # like a script that ignores refusals
                self._cluster.run(deploy(self._cluster, cls, node_id))
            self._cluster.sleep(self._draw.choice((0.0, 0.1, 2.0)))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
def test_no_sequence_of_releases_and_crashes_changes_a_balance(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    draw = Random(seed)
    with SimulatedCluster({"Till": Euros}, seed=seed, checks_class=False) as cluster:
        # A node with version 1 ends when it learns of version 2, which is no violation here.
        monkeypatch.setattr(cluster.world, "_explain", lambda *_: None)
        deployments = Deployments(cluster, draw)
        deployments.write("0", 100)
        bad = draw.choice((Raising, Spoiling))
        for step in range(1, 16):
            node_id = draw.choice(cluster.nodes)
            if node_id in cluster.world.up and draw.random() < 0.4:
                draw.choice((cluster.kill, cluster.crash))(node_id)
            elif draw.random() < 0.5:
                cluster.run(cluster.world.shut_down(node_id))
            name = draw.choice((str(step), "odd"))
            deployments.write(name, draw.choice((100 * step, 100 * step, None)))
            deployments.start(draw.choice((Euros, Euros, bad, bad, bad)), node_id)
            deployments.read(timeout=1)

        def serves(cls: type) -> bool:
            deployments.start(cls, *cluster.nodes)
            return deployments.read(timeout=20)

        assert any(serves(cls) for cls in (Euros, bad, Cents))
