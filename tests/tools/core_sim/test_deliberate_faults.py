"""The simulation finds each check that is removed from the Raft core.

Otherwise thousands of seeds without a violation would prove nothing.
"""

import pytest

from liferaft.sim.options import SimulationOptions
from tests.sim.breakers import Breaker
from tests.sim.seed_search import find_failing_seed
from tests.tools.core_sim import change_breakers
from tests.tools.core_sim.breakers import BREAKERS, DEFAULT, SEARCH
from tests.tools.core_sim.change_breakers import CHANGING
from tools.core_sim.world import simulate_core

pytestmark = pytest.mark.timeout(900)  # a search without a valid known seed

SEEDS_MAX = 1000


@pytest.mark.slow
@pytest.mark.parametrize("breaker", BREAKERS, ids=lambda breaker: breaker.__name__)
def test_a_removed_guard_is_detected(breaker: Breaker, monkeypatch: pytest.MonkeyPatch) -> None:
    breaker(monkeypatch)
    search(breaker, SEARCH.get(breaker.__name__, DEFAULT))


@pytest.mark.slow
@pytest.mark.parametrize("breaker", change_breakers.BREAKERS, ids=lambda breaker: breaker.__name__)
def test_a_removed_membership_or_snapshot_guard_is_detected(
    breaker: Breaker, monkeypatch: pytest.MonkeyPatch
) -> None:
    breaker(monkeypatch)
    search(breaker, change_breakers.SEARCH.get(breaker.__name__, CHANGING))


def search(breaker: Breaker, options: SimulationOptions) -> None:
    find_failing_seed(
        f"core: {breaker.__name__}", lambda seed: simulate_core(seed, options), SEEDS_MAX
    )


@pytest.mark.slow
def test_the_same_seeds_pass_with_all_guards() -> None:
    """Otherwise the violations in the tests above could have another cause."""
    searched: list[SimulationOptions] = [DEFAULT, CHANGING]
    searched += [options for options in SEARCH.values() if options not in searched]
    for options in searched:
        for seed in range(20):
            simulate_core(seed, options)
