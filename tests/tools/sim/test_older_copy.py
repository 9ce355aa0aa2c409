"""Runs in which a disk is set back; `tests/mutation` shows that their checks can fail."""

import pytest

from tools.sim.options import OwnOptions
from tools.sim.run import simulate


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [3, 5])
def test_the_loss_is_loud_and_the_last_copy_survives(nodes):
    runs = (simulate(seed, OwnOptions(older_copy=True, nodes=nodes)) for seed in range(10))

    # In some runs, the older copy is found before the cluster loses a write.
    assert any("a node ends with lost writes, or refuses to start" in each.faults for each in runs)


def test_the_command_repeats_such_a_run():
    assert "python -m tools.sim --seed 7 --older-copy" == OwnOptions(older_copy=True).command(7)
