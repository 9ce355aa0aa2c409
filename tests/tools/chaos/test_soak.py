"""A soak run on a machine that supports only some faults."""

from collections.abc import Iterable
from pathlib import Path

import pytest

from tools.chaos import soak as soak_module
from tools.chaos.options import ChaosOptions
from tools.chaos.progress import SilentProgress
from tools.chaos.requirements import Requirement
from tools.chaos.soak import Soak


@pytest.mark.slow
@pytest.mark.processes
async def test_unsupported_parts_are_reported_and_the_others_run(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def missing_requirements(needs: Iterable[Requirement]) -> str:
        return f"there is no {' nor '.join(needs)}"

    monkeypatch.setattr(soak_module, "missing_requirements", missing_requirements)
    options = ChaosOptions(seconds=0.0, faults=("kill",))
    report = await Soak(options, tmp_path, SilentProgress()).run()

    assert report.is_ok
    assert {"kill": 1} == report.rounds.faults
    assert {
        "the crash-point sweep": "there is no strace",
        "the crash-point sweep with power cuts": "there is no strace nor loop",
        "power cuts of one node": "there is no loop",
        "power cuts of all nodes": "there is no loop",
    } == report.skipped
