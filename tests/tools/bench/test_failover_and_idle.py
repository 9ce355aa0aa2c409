"""The benchmarks with idle, killed and frozen nodes measure each row of their tables."""

import pytest

from tools.bench.replication import IDLE_TRAFFIC, failover, idle
from tools.bench.samples import Options, Sample
from tools.bench.topics import TOPICS


def check_page_rows(section: str, samples: list[Sample]) -> None:
    rows = {(r.case, r.figure) for r in TOPICS[section].rows}
    assert rows
    for system in {"liferaft", *(each.system for each in samples)}:
        assert rows <= {(s.case, name) for s in samples if s.system == system for name in s.figures}


@pytest.mark.slow
@pytest.mark.processes
async def test_failover_is_measured_for_a_killed_and_a_frozen_leader() -> None:
    options = Options(without=("pysyncobj",), rounds=1, seconds=0.1)

    check_page_rows("failover", [each async for each in failover(options)])


@pytest.mark.slow
@pytest.mark.processes
async def test_the_costs_of_an_idle_cluster_include_its_heartbeats() -> None:
    samples = [each async for each in idle(Options(seconds=0.02))]

    check_page_rows("idle", samples)
    assert min(each.figures["cost"] for each in samples if each.case == IDLE_TRAFFIC) > 0
