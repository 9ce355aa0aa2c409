"""The workloads of the recipes pass, do real work, and repeat. `tests/mutation` breaks them."""

import pytest

from liferaft.sim.options import Recipe, SimulationOptions
from liferaft.sim.run import run_seed
from tools.sim.recipes import SCENARIOS


@pytest.mark.slow
@pytest.mark.parametrize("recipe", SCENARIOS)
def test_a_recipe_keeps_its_guarantees_under_faults(recipe: Recipe) -> None:
    results = [run_seed(seed, SimulationOptions(recipe=recipe)) for seed in range(3)]

    assert any(result.outcomes for result in results)
    assert any("paused client" in result.faults for result in results)


@pytest.mark.slow
def test_a_seed_repeats_a_run_of_all_recipes() -> None:
    first, second = (run_seed(1, SimulationOptions(recipe="all", seconds=4)) for _ in range(2))

    assert first == second
