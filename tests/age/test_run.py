"""The age run works. These runs are too short to judge growth."""

import subprocess
import sys
from pathlib import Path

import msgspec
import pytest

from tests.age.__main__ import Pacer
from tests.age.growth import Sample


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

    samples = msgspec.json.Decoder(Sample).decode_lines((tmp_path / "samples.jsonl").read_bytes())
    processes = {each.process for each in samples}
    quantities = {name for each in samples for name, value in each.values.items() if value}
    assert {"n1", "n2", "n3", "worker1", "served", "gateway", "dashboard", "clients"} == processes
    assert {"memory KiB", "descriptors", "threads", "files", "metric series"} == quantities
    assert (tmp_path / "memory.png").exists()


def test_a_failed_round_is_reported() -> None:
    def fail(key: str) -> None:
        raise ValueError(key)

    pacer = Pacer()
    pacer.repeat(fail, interval=1e-9, seconds=1e-9)
    assert 1 == len(pacer.failures)
