"""The limits of a simulated cluster that must work on slow networks and disks."""

import pytest

from liferaft.raft.config import RaftConfig
from liferaft.testing.sim.environment.fault_log import FaultLog
from liferaft.testing.sim.world import Settings
from tools.sim.world import OwnWorld, with_sufficient_limits


def test_the_limits_that_are_too_small_are_raised() -> None:
    tiny = RaftConfig(append_bytes_max=512, inflight_bytes_max=512, uncommitted_bytes_max=512)

    settings = with_sufficient_limits(Settings(raft=tiny))

    assert 4096 == settings.raft.append_bytes_max
    assert 4096 == settings.raft.inflight_bytes_max
    assert 4096 == settings.raft.uncommitted_bytes_max
    assert 512 * 1024 == settings.segment_bytes


def test_larger_limits_of_messages_stay() -> None:
    assert RaftConfig() == with_sufficient_limits(Settings(raft=RaftConfig())).raft


@pytest.mark.parametrize(("has_lasting_conditions", "limit"), [(False, 512), (True, 4096)])
async def test_only_a_world_with_lasting_conditions_gets_higher_limits(
    has_lasting_conditions: bool, limit: int
) -> None:
    """This seed draws messages of 512 bytes."""
    world = OwnWorld(
        1081584,
        3,
        dict,
        (),
        FaultLog(),
        timing=RaftConfig(),
        has_lasting_conditions=has_lasting_conditions,
        has_releases=False,
        has_blobs=False,
    )

    assert limit == world.settings.raft.append_bytes_max
