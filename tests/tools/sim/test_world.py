"""The limits of a simulated cluster that must work on slow networks and disks."""

import pytest

from liferaft.raft.config import RaftConfig
from liferaft.testing.sim.settings import Settings
from tools.sim.builtin import BuiltinWorkload
from tools.sim.options import OwnOptions
from tools.sim.run import OwnSimulation
from tools.sim.world import with_sufficient_limits


def test_the_limits_that_are_too_small_are_raised() -> None:
    tiny = RaftConfig(append_bytes_max=512, inflight_bytes_max=512, uncommitted_bytes_max=512)

    settings = with_sufficient_limits(Settings(raft=tiny))

    assert 4096 == settings.raft.append_bytes_max
    assert 4096 == settings.raft.inflight_bytes_max
    assert 4096 == settings.raft.uncommitted_bytes_max
    assert 512 * 1024 == settings.segment_bytes


def test_larger_limits_of_messages_stay() -> None:
    assert RaftConfig() == with_sufficient_limits(Settings(raft=RaftConfig())).raft


@pytest.mark.parametrize(
    ("options", "limit"), [(OwnOptions(), 4096), (OwnOptions(recipe="kv"), 512)]
)
async def test_only_a_run_with_lasting_conditions_gets_higher_limits(
    options: OwnOptions, limit: int
) -> None:
    """This seed draws messages of 512 bytes, and lasting conditions unless the run has a recipe."""
    world = OwnSimulation(1081584, options, BuiltinWorkload())._make_world()

    assert limit == world.settings.raft.append_bytes_max
