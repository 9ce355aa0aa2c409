"""Runs in which a disk is set back; `tests/mutation` shows that their checks can fail."""

import pytest

from tools.sim.older_copy import KIND
from tools.sim.options import OwnOptions
from tools.sim.run import simulate


@pytest.mark.parametrize(("seed", "nodes"), [(1, 3), (2, 3), (3, 5)])
def test_the_loss_is_loud_and_the_last_copy_survives(seed, nodes):
    result = simulate(seed, OwnOptions(older_copy=True, nodes=nodes))

    assert 1 == result.faults[KIND]
    assert result.faults["a node ends with lost writes, or refuses to start"]


def test_the_command_repeats_such_a_run():
    assert "python -m tools.sim --seed 7 --older-copy" == OwnOptions(older_copy=True).command(7)
