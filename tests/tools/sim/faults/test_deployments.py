"""The simulator changes the code and the environment, and finds a node that ignores that."""

import asyncio
from collections import Counter
from random import Random

import pytest
from msgspec.structs import replace

from liferaft.cluster.members.member_table import MemberTable
from liferaft.cluster.upgrades.dry_run import MigrationDryRun
from liferaft.replicated.machine import ReplicatedMachine
from liferaft.replicated.versions.gate import VersionGate
from liferaft.testing.sim.faults import membership
from liferaft.testing.sim.run import SimulationFailed
from tools.sim import run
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


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_a_run_with_the_change_keeps_all_results(kind: str) -> None:
    assert simulate(seeds_with(kind, 1)[0], OPTIONS).faults[kind]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "owner", "method", "result", "violated"),
    [
        ("new version", VersionGate, "difference", "", "same code|same replay|equal replicas"),
        ("edited class", VersionGate, "difference", "", "same code|same replay|equal replicas"),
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
def test_the_operator_accepts_changed_code_if_the_old_code_cannot_store_its_state(monkeypatch):
    """The founder is removed before the added node has copied the state from it."""

    async def deploy_and_replace(_simulation, world):
        draw = Random(world.seed)
        await asyncio.sleep(0.5)
        await KINDS["edited class"](world, draw)
        await membership.KINDS["replace a node"](world, draw)
        await asyncio.sleep(2)

    monkeypatch.setattr(run.OwnSimulation, "_inject_faults", deploy_and_replace)
    # The edited class would give other results for such calls.
    monkeypatch.setattr(run, "TALLY_PROBABILITY", 0)
    # As in a log of 0.1.0, no entry with the members precedes the first calls.
    for name in ("_is_alone_below_level", "_expects_higher_level"):
        monkeypatch.setattr(MemberTable, name, lambda *_: False)
    options = replace(OPTIONS, nodes=1)

    results = (simulate(seed, options) for seed in seeds_with("edited class", 100))

    assert any("changed code is accepted" in each.faults for each in results)
