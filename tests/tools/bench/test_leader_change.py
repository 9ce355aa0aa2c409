"""The measurement of a change of leader sees the election and the return of the watches."""

import math

import pytest

from tools.bench.leader_change import measure


@pytest.mark.slow
@pytest.mark.processes
async def test_the_watches_return_after_a_transfer() -> None:
    cost = await measure("transfer", watches=300, connections=2, busy=0)

    assert 1 <= cost.terms
    assert math.isfinite(cost.watches_back)
