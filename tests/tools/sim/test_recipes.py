"""The workloads of the recipes pass, do real work, and repeat. `tests/mutation` breaks them."""

import pytest

from tools.sim.options import OwnOptions, Recipe
from tools.sim.recipes import SCENARIOS
from tools.sim.run import simulate


@pytest.mark.first_tier
@pytest.mark.parametrize("recipe", SCENARIOS)
def test_a_recipe_keeps_its_guarantees_under_faults(recipe: Recipe) -> None:
    results = [simulate(seed, OwnOptions(recipe=recipe)) for seed in range(3)]

    assert any(result.outcomes for result in results)
    assert any("paused client" in result.faults for result in results)


@pytest.mark.slow
def test_a_seed_repeats_a_run_of_all_recipes() -> None:
    first, second = (simulate(1, OwnOptions(recipe="all", seconds=4)) for _ in range(2))

    assert first == second
