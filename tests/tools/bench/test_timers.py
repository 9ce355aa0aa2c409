"""The benchmark of timers runs on real processes. No speed is asserted."""

import asyncio

import pytest

from tools.bench.timers import ROUNDS, bench_timers


@pytest.mark.slow
@pytest.mark.processes
def test_the_benchmark_ends_when_all_due_timers_have_run() -> None:
    found = asyncio.run(bench_timers(pending=600, due=100, seconds=0.02))

    assert ROUNDS + 2 == len(found.memory_bytes)
    assert found.longest_wait > 0
