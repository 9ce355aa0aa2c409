"""The picture of the README shows a real run."""

from pathlib import Path

import pytest

from liferaft.cli.commands.demo.scenario import DemoOptions
from tools.docs.picture import draw, record


@pytest.mark.slow
@pytest.mark.processes
async def test_the_picture_shows_the_kill_and_its_measured_pause(tmp_path: Path) -> None:
    recording, summary = await record(DemoOptions(seconds=6.0))

    draw(recording, summary, tmp_path / "demo.svg")

    assert f"no write for {summary.gap_after_kill:.1f} s" in (tmp_path / "demo.svg").read_text()
    assert 0 < recording.writes[-1] <= summary.adds_acknowledged + summary.completions_acknowledged
