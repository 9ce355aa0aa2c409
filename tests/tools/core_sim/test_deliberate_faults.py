"""The simulation finds each check that is removed from the Raft core.

Otherwise thousands of seeds without a violation would prove nothing.
"""

import pytest

from liferaft.sim.options import SimulationOptions
from liferaft.sim.run import SimulationFailed
from tests.sim.breakers import Breaker
from tests.tools.core_sim import change_breakers
from tests.tools.core_sim.breakers import BREAKERS, DEFAULT, SEARCH
from tests.tools.core_sim.change_breakers import CHANGING
from tools.core_sim.world import simulate_core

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
    """Run seeds until one detects the removed guard; fail if no seed does."""
    found = None
    for seed in range(SEEDS_MAX):
        try:
            simulate_core(seed, options)
        except SimulationFailed as failure:
            found = seed
            print(f"{breaker.__name__}: seed {seed}: {failure.violation}"[:200])  # noqa: T201
            break

    assert found is not None, f"{SEEDS_MAX} seeds did not show {breaker.__name__}"


@pytest.mark.slow
def test_the_same_seeds_pass_with_all_guards() -> None:
    """Otherwise the violations in the tests above could have another cause."""
    searched: list[SimulationOptions] = [DEFAULT, CHANGING]
    searched += [options for options in SEARCH.values() if options not in searched]
    for options in searched:
        for seed in range(20):
            simulate_core(seed, options)
