"""The limits of a simulated cluster that must work on slow networks and disks."""

from liferaft.raft.config import RaftConfig
from liferaft.testing.sim.world import Settings
from tools.sim.world import with_sufficient_limits


def test_only_the_limits_that_are_too_small_are_raised() -> None:
    tiny = RaftConfig(append_bytes_max=512, inflight_bytes_max=8192, uncommitted_bytes_max=512)

    settings = with_sufficient_limits(Settings(raft=tiny))

    assert 4096 == settings.raft.append_bytes_max
    assert 8192 == settings.raft.inflight_bytes_max
    assert 4096 == settings.raft.uncommitted_bytes_max
    assert 512 * 1024 == settings.segment_bytes
