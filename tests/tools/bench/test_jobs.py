"""The benchmark of jobs measures each row of its table."""

import shutil

import pytest

from tools.bench import jobs
from tools.bench.samples import Options
from tools.bench.topics import TOPICS


@pytest.mark.slow
@pytest.mark.processes
async def test_each_concurrency_is_measured_beside_both_workers_of_rq(monkeypatch):
    monkeypatch.setattr(jobs, "WARM_UP_JOBS", 10)
    systems = ["liferaft", *(TOPICS["jobs"].others if shutil.which("redis-server") else ())]

    samples = [each async for each in jobs.jobs(Options(rounds=1, seconds=0.01))]

    expected = [(row.case, system) for row in TOPICS["jobs"].rows for system in systems]
    assert expected == [(each.case, each.system) for each in samples]
    assert all(each.figures["rate"] > 0 for each in samples)
