"""The simulator changes the code and the environment, and finds a node that ignores that."""

from collections import Counter

import pytest

from liferaft.cluster.upgrades.dry_run import MigrationDryRun
from liferaft.replicated.machine import ReplicatedMachine
from liferaft.replicated.versions.gate import VersionGate
from liferaft.testing.sim.run import SimulationFailed
from tools.sim.faults.deployments import KINDS, draw_deployments
from tools.sim.options import OwnOptions
from tools.sim.run import simulate

OPTIONS = OwnOptions(changes="all", profile="process", seconds=4.0)


def seeds_with(kind: str, count: int) -> list[int]:
    drawn = {seed: draw_deployments(seed, OPTIONS, 0) for seed in range(40 * count)}
    return [seed for seed, steps in drawn.items() if [kind] == [each.kind for each in steps]][
        :count
    ]


def test_some_runs_have_each_kind() -> None:
    kinds = Counter(
        step.kind for seed in range(100) for step in draw_deployments(seed, OwnOptions(), 0)
    )

    assert kinds.keys() == KINDS.keys()


@pytest.mark.parametrize("kind", KINDS)
def test_a_run_with_the_change_keeps_all_results(kind: str) -> None:
    assert simulate(seeds_with(kind, 1)[0], OPTIONS).faults[kind]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "owner", "method", "result", "violated"),
    [
        ("new version", VersionGate, "difference", "", "same code|equal replicas"),
        ("edited class", VersionGate, "difference", "", "same code|equal replicas"),
        ("new environment", VersionGate, "difference", "", "same environment"),
        ("failing migration", MigrationDryRun, "has_passed", True, "progress"),
        ("a replica differs", ReplicatedMachine, "_apply_verdict", None, "progress"),
    ],
)
def test_a_node_that_ignores_the_change_is_found(
    monkeypatch: pytest.MonkeyPatch,
    kind: str,
    owner: type,
    method: str,
    result: object,
    violated: str,
) -> None:
    def simulate_all() -> None:
        for seed in seeds_with(kind, 8):
            simulate(seed, OPTIONS)

    monkeypatch.setattr(owner, method, lambda *_: result)
    with pytest.raises(SimulationFailed, match=violated):
        simulate_all()


@pytest.mark.slow
def test_the_operator_finds_the_release_for_a_rise_that_no_node_has_applied() -> None:
    """All nodes get a new environment while the entry that raises the version is not applied."""
    simulate(4300650, OwnOptions())


@pytest.mark.slow
def test_the_operator_accepts_changed_code_if_the_old_code_cannot_store_its_state() -> None:
    """All founders are removed before the added nodes have copied the state from one of them."""
    assert simulate(1340079, OwnOptions(changes="all")).faults["changed code is accepted"]
