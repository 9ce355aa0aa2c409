"""The simulator has clients with costly queries, and finds a node that lets them stop a cluster."""

import pytest

from tools.sim.faults.queries import CALM_KINDS, KINDS, draw_queries
from tools.sim.options import OwnOptions
from tools.sim.run import simulate

OPTIONS = OwnOptions(changes="no", profile="process", seconds=1.0, commands_per_second=10.0)


def kinds_of(seed: int) -> list[str]:
    return [step.kind for step in draw_queries(seed, OPTIONS, 0, becomes_calm=True)]


@pytest.mark.slow
@pytest.mark.parametrize("kind", [*KINDS, *CALM_KINDS])
def test_a_run_with_the_client_passes(kind: str) -> None:
    seed = next(seed for seed in range(1000) if [kind] == kinds_of(seed))

    assert simulate(seed, OPTIONS).faults[kind]


@pytest.mark.slow
def test_a_flood_is_not_blamed_for_a_command_that_waits_for_a_majority() -> None:
    """With this seed, the leader stops while a follower still fetches a snapshot."""
    assert simulate(901288, OwnOptions()).faults["flood of waiting queries when calm"]
