"""The fault schedule is drawn before the run, and each of its steps is independent."""

import asyncio
from itertools import pairwise
from unittest.mock import MagicMock

import pytest

from liferaft.errors import ConfigurationError
from liferaft.testing.sim.faults.schedule import FAMILIES, KINDS, FaultInjector, draw_schedule
from liferaft.testing.sim.options import PROFILES, FaultStep


def test_the_same_seed_draws_the_same_schedule_in_the_order_of_time() -> None:
    schedule = draw_schedule(7, profile="mixed", seconds=60.0)

    assert schedule == draw_schedule(7, profile="mixed", seconds=60.0)
    assert schedule != draw_schedule(8, profile="mixed", seconds=60.0)
    assert all(one.at <= other.at for one, other in pairwise(schedule))
    assert list(range(len(schedule))) == [step.number for step in schedule]


def test_a_mixed_schedule_eventually_draws_every_kind_of_fault() -> None:
    drawn = {step.kind for step in draw_schedule(1, profile="mixed", seconds=600.0)}

    assert set(KINDS) == drawn


def test_a_profile_draws_from_its_families_alone() -> None:
    network = {step.kind for step in draw_schedule(1, profile="network", seconds=300.0)}

    assert set(FAMILIES["network"]) == network
    assert () == draw_schedule(1, profile="calm", seconds=300.0)


def test_an_unknown_profile_is_refused() -> None:
    with pytest.raises(ConfigurationError, match="use one of"):
        draw_schedule(1, profile="sunny", seconds=1.0)
    assert "mixed" in PROFILES


@pytest.mark.looptime
async def test_a_fault_that_is_cancelled_fails_the_run() -> None:
    async def await_cancelled(*_: object) -> None:
        cancelled: asyncio.Future[None] = asyncio.Future()
        cancelled.cancel()
        await cancelled

    kind = next(iter(FAMILIES["process"]))
    world = MagicMock(node_ids=[], violations=[])
    world.violate = world.violations.append

    await FaultInjector(world, {kind: await_cancelled}).run([FaultStep(0, 0.0, kind)], 0.0)

    assert ["a fault was cancelled before its end"] == list(map(str, world.violations))
