"""The benchmarks of waiting queries run, with small numbers."""

import sys

import pytest

from tools.bench.waiting import measure_cost, watch_through_kills

pytestmark = [pytest.mark.slow, pytest.mark.processes]


@pytest.mark.skipif(sys.platform != "linux", reason="the benchmark reads /proc")
async def test_commands_are_measured_while_queries_wait() -> None:
    figures = await measure_cost(
        queries=10, connections=2, rounds=1, seconds=0.05, idle_seconds=0.05, is_watch=False
    )

    assert 0 < figures["commands/s with waiting queries"]


async def test_watches_reach_the_last_result_after_the_leader_was_killed() -> None:
    figures = await watch_through_kills(watchers=20, connections=4, kills=1, interval=0.1)

    assert 0 < figures["results"] <= figures["commands"]
