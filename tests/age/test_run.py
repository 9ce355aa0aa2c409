"""The age run works. These runs are too short to judge growth."""

import subprocess
import sys
from pathlib import Path

import pytest

from liferaft.errors import NoLeader
from tests.age.__main__ import Pacer
from tests.age.growth import read_samples

pytestmark = pytest.mark.second_tier


@pytest.mark.slow
@pytest.mark.processes
@pytest.mark.linux("reads /proc, and uses several loopback addresses")
def test_a_short_run_measures_each_process_and_no_call_fails(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "tests.age", "--seconds=10", f"--directory={tmp_path}"]
    with subprocess.Popen(command, cwd=Path(__file__).parents[2]) as process:
        try:
            assert 0 == process.wait()
        finally:
            process.terminate()  # SIGKILL would leave its processes running.

    samples = read_samples(tmp_path / "samples.jsonl")
    processes = {each.process for each in samples if each.values.get("live blocks")}
    quantities = {name for each in samples for name, value in each.values.items() if value}
    assert {"n1", "n2", "n3", "worker1", "served", "gateway", "dashboard", "clients"} == processes
    counts = {"descriptors", "threads", "files", "metric series"}
    assert {"live blocks", "garbage", "commands", *counts} == quantities


def test_a_failed_round_is_reported() -> None:
    def fail(key: str) -> None:
        raise ValueError(key)

    pacer = Pacer()
    pacer.repeat(fail, interval=1e-9, seconds=1e-9)
    assert 1 == len(pacer.failures)


def test_a_round_without_a_leader_is_printed_but_is_no_failure(
    capsys: pytest.CaptureFixture[str],
) -> None:
    def call(key: str) -> None:
        raise NoLeader(key)

    pacer = Pacer()
    pacer.repeat(call, interval=1e-9, seconds=1e-9)
    assert [] == pacer.failures
    assert "call gave up a round: NoLeader" in capsys.readouterr().out
