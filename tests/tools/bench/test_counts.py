"""The work for 1,000 writes stays within the budgets of tools/bench/budgets.json."""

import json
import os
from typing import Any

import pytest

from liferaft.storage.disk import SystemFile
from tools.bench.counts import BUDGETS, LARGE_BYTES, SCENARIOS, Scenario, count_work

pytestmark = pytest.mark.slow


@pytest.mark.first_tier
@pytest.mark.parametrize("scenario", SCENARIOS)
def test_the_work_per_write_is_within_its_budget(scenario: str) -> None:
    budgets = json.loads(BUDGETS.read_text(encoding="utf-8"))[scenario]

    counts = count_work(SCENARIOS[scenario])

    assert budgets.keys() == counts.keys()
    advice = "If the change is intended, run `python -m tools.bench counts --write`."
    for name, count in counts.items():
        assert count <= budgets[name], f"{name}: above the budget. {advice}"
        assert count >= 0.75 * budgets[name], f"{name}: budget too high. {advice}"


def test_the_counts_change_by_exactly_the_added_work(monkeypatch: pytest.MonkeyPatch) -> None:
    scenario = Scenario(1, LARGE_BYTES, 5)
    before = count_work(scenario)
    write = SystemFile.write

    def wasteful_write(file: SystemFile, offset: int, data: Any) -> None:
        file.size()
        os.fsync(file._descriptor)
        memoryview(data)[:LARGE_BYTES].tobytes()  # A record can contain several values.
        write(file, offset, data)

    monkeypatch.setattr(SystemFile, "write", wasteful_write)
    after = count_work(scenario)

    writes = before["syncs"]
    assert writes > 0
    assert {
        "Python calls": writes,
        "bytes copied by the kernel": 0,
        "bytes copied in memory": writes * LARGE_BYTES,
        "frames": 0,
        "syncs": writes,
        "system calls": 2 * writes,
        "thread handoffs": 0,
    } == {name: after[name] - before[name] for name in before}
