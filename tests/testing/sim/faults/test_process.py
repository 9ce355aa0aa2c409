"""Simulated power cuts occur at moments when they can lose data."""

import pytest

from liferaft.testing.sim.environment.faulty_disk import Volume
from tools.sim.options import OwnOptions
from tools.sim.run import simulate


@pytest.mark.slow
def test_many_power_cuts_happen_during_a_write(monkeypatch: pytest.MonkeyPatch) -> None:
    """Disks are mostly idle: only one in fifteen cuts at random moments would lose a write."""
    cuts = writes = 0
    stop_work = Volume.stop_work

    def counted(self: Volume) -> None:
        nonlocal cuts, writes
        cuts += 1
        writes += self.is_writing
        stop_work(self)

    monkeypatch.setattr(Volume, "stop_work", counted)
    for seed in range(5):
        simulate(seed, OwnOptions(profile="process", seconds=6.0))

    assert cuts > 50
    assert writes > cuts / 8
