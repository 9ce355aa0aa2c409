"""The progress output of a run."""

import io

import pytest

from tools.chaos.progress import PlainProgress, Progress, RunState, SilentProgress

STATE = RunState(elapsed=1.0, seconds=2.0, nodes={}, marks={}, faults={}, problems=0)


def log(progress: Progress) -> None:
    progress.log(12.345, "n1 is killed")
    progress.show(STATE)
    progress.close()


def test_each_event_is_printed_as_a_line_with_its_time() -> None:
    output = io.StringIO()
    log(PlainProgress(output))

    assert "  12.3 s  n1 is killed\n" == output.getvalue()


def test_silent_progress_prints_nothing(capsys: pytest.CaptureFixture[str]) -> None:
    log(SilentProgress())

    assert ("", "") == capsys.readouterr()
