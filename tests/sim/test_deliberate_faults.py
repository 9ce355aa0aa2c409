"""Removes each guard in turn, to show that the simulator detects the resulting bug."""

import msgspec
import pytest

from liferaft.sim.options import SimulationOptions
from liferaft.sim.run import simulate
from tests.sim.breakers import BREAKERS, LOAD, PROFILE, Breaker
from tests.sim.member_breakers import MEMBER_BREAKERS
from tests.sim.seed_search import find_failing_seed
from tests.sim.upgrade_breakers import UPGRADE_BREAKERS

pytestmark = pytest.mark.timeout(900)  # a search without a valid known seed

SEEDS_MAX = 400


@pytest.mark.slow
@pytest.mark.parametrize("breaker", BREAKERS, ids=lambda breaker: breaker.__name__)
def test_the_simulator_detects_a_removed_guard(
    breaker: Breaker, monkeypatch: pytest.MonkeyPatch
) -> None:
    breaker(monkeypatch)
    name = breaker.__name__
    options = SimulationOptions(profile=PROFILE.get(name, "mixed"))
    if name in LOAD:
        options = msgspec.structs.replace(options, commands_per_second=LOAD[name])
    search(breaker, options)


@pytest.mark.slow
@pytest.mark.parametrize("breaker", MEMBER_BREAKERS, ids=lambda breaker: breaker.__name__)
def test_the_simulator_detects_a_removed_membership_guard(
    breaker: Breaker, monkeypatch: pytest.MonkeyPatch
) -> None:
    breaker(monkeypatch)
    search(breaker, SimulationOptions(changes="all"))


@pytest.mark.slow
@pytest.mark.parametrize("breaker", UPGRADE_BREAKERS, ids=lambda breaker: breaker.__name__)
def test_the_simulator_detects_a_removed_upgrade_guard(
    breaker: Breaker, monkeypatch: pytest.MonkeyPatch
) -> None:
    breaker(monkeypatch)
    search(breaker, SimulationOptions(changes="all"))


def search(breaker: Breaker, options: SimulationOptions) -> None:
    find_failing_seed(
        f"cluster: {breaker.__name__}", lambda seed: simulate(seed, options), SEEDS_MAX
    )


@pytest.mark.slow
def test_the_same_seeds_pass_with_all_guards_in_place() -> None:
    """Otherwise the failures above might have another cause than the removed guard."""
    for profile in sorted({"mixed", *PROFILE.values()}):
        for seed in range(3):
            simulate(seed, SimulationOptions(profile=profile))
            simulate(seed, SimulationOptions(profile=profile, changes="all"))
