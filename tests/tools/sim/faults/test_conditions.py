"""The simulator demands progress on slow networks and disks only with limits that allow it."""

from random import Random

import pytest

from liferaft.testing.sim.settings import draw_settings
from tools.sim.faults.conditions import KIND
from tools.sim.options import OwnOptions
from tools.sim.run import simulate


@pytest.mark.slow
def test_a_run_that_draws_tiny_messages_passes_the_lasting_conditions() -> None:
    """This seed draws a single message of 512 bytes in flight, and the slowest conditions."""
    drawn = draw_settings(lambda name: Random(f"1081584 {name}")).raft
    assert (1, 512) == (drawn.inflight_messages_max, drawn.append_bytes_max)

    assert simulate(1081584, OwnOptions()).faults[KIND]
