"""The simulator demands progress on slow networks and disks only with limits that allow it."""

from random import Random

import pytest

from liferaft.raft.config import RaftConfig
from liferaft.testing.sim.world import Settings, draw_settings
from tools.sim.faults.conditions import KIND, with_sufficient_limits
from tools.sim.options import OwnOptions
from tools.sim.run import simulate


def test_only_the_limits_that_are_too_small_are_raised() -> None:
    tiny = RaftConfig(append_bytes_max=512, inflight_bytes_max=8192, uncommitted_bytes_max=512)

    settings = with_sufficient_limits(Settings(raft=tiny))

    assert 4096 == settings.raft.append_bytes_max
    assert 8192 == settings.raft.inflight_bytes_max
    assert 4096 == settings.raft.uncommitted_bytes_max
    assert 512 * 1024 == settings.segment_bytes


@pytest.mark.slow
def test_a_run_that_draws_tiny_messages_passes_the_lasting_conditions() -> None:
    """This seed draws a single message of 512 bytes in flight, and the slowest conditions."""
    drawn = draw_settings(lambda name: Random(f"1081584 {name}")).raft
    assert (1, 512) == (drawn.inflight_messages_max, drawn.append_bytes_max)

    assert simulate(1081584, OwnOptions()).faults[KIND]
