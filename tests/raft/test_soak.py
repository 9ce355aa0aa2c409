"""The soak of the core runs the seeds that it is given, and detects a fault."""

import pytest

from tests.raft import harness, soak

pytestmark = pytest.mark.slow


def test_the_seeds_run_in_batches_with_a_progress_line_each(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(soak, "BATCH", 2)

    assert 0 == soak.main(["--first-seed", "7", "--seeds", "3", "--seconds", "0", "--jobs", "1"])

    first, second, _ = capsys.readouterr().out.splitlines()
    assert first.endswith("2 seeds (7 to 8), 0 failed")
    assert second.endswith("3 seeds (7 to 9), 0 failed")


def test_disks_that_lose_writes_fail_with_a_command_that_repeats_it(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(soak, "BATCH", 2)
    monkeypatch.setattr(harness, "_write", lambda *_: None)

    assert 1 == soak.main(["--first-seed", "7", "--seconds", "0", "--jobs", "1"])
    failure, rest = capsys.readouterr().out.split("repeat it: python -m tests.raft.soak", 1)
    assert "InvariantViolated" in failure

    assert 1 == soak.main(rest.splitlines()[0].split())
    assert capsys.readouterr().out.startswith(failure)
