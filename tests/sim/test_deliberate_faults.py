"""Removes each guard in turn, to show that the simulator detects the resulting bug."""

import msgspec
import pytest

from liferaft.sim.options import SimulationOptions
from liferaft.sim.run import SimulationFailed, simulate
from tests.sim.breakers import BREAKERS, LOAD, PROFILE, Breaker
from tests.sim.member_breakers import MEMBER_BREAKERS
from tests.sim.upgrade_breakers import UPGRADE_BREAKERS

SEEDS_MAX = 150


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
    """Run seeds until one reveals the removed guard; fail if none does."""
    found = None
    for seed in range(SEEDS_MAX):
        try:
            simulate(seed, options)
        except SimulationFailed as failure:
            found = seed
            print(f"{breaker.__name__}: seed {seed}: {failure.violation}"[:200])  # noqa: T201
            break

    assert found is not None, f"{SEEDS_MAX} seeds did not show {breaker.__name__}"


@pytest.mark.slow
def test_the_same_seeds_pass_with_all_guards_in_place() -> None:
    """Otherwise the failures above might have another cause than the removed guard."""
    for profile in sorted({"mixed", *PROFILE.values()}):
        for seed in range(3):
            simulate(seed, SimulationOptions(profile=profile))
            simulate(seed, SimulationOptions(profile=profile, changes="all"))
