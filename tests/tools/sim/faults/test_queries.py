"""The simulator has clients with costly queries, and finds a node that lets them stop a cluster."""

import pytest

from liferaft.sim.options import SimulationOptions
from liferaft.sim.run import simulate
from tools.sim.faults.queries import CALM_KINDS, KINDS, draw_queries

OPTIONS = SimulationOptions(changes="no", profile="process", seconds=1.0, commands_per_second=10.0)


def kinds_of(seed: int, options: SimulationOptions = OPTIONS) -> list[str]:
    return [step.kind for step in draw_queries(seed, options, 0, becomes_calm=True)]


@pytest.mark.slow
@pytest.mark.parametrize("kind", [*KINDS, *CALM_KINDS])
def test_a_run_with_the_client_passes(kind: str) -> None:
    seed = next(seed for seed in range(1000) if [kind] == kinds_of(seed))

    assert simulate(seed, OPTIONS).faults[kind]


def test_runs_of_a_users_class_have_no_such_client() -> None:
    assert not any(kinds_of(seed, SimulationOptions(target="bank:Bank")) for seed in range(100))
