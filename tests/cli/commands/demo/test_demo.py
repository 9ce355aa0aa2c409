"""The complete demonstration with real processes, but shorter."""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

import liferaft
from liferaft.recipes.todo import Todo
from tests.support.running import output_of, running
from tools.processes import children_of

pytestmark = pytest.mark.processes

DEMO = (sys.executable, "-m", "liferaft", "demo")
TIMEOUT = 200.0


@pytest.mark.slow
def test_the_demonstration_prints_its_events_and_succeeds() -> None:
    result = subprocess.run(
        [*DEMO, "--seconds", "6", "--seed", "7"],
        capture_output=True,
        text=True,
        timeout=TIMEOUT,
        check=False,
    )
    lines = result.stdout.splitlines()
    expected = (
        "is the leader of term",
        "is killed",
        "is restarted",
        "is disconnected",
        "is connected again",
        "client 4",
    )

    assert (0, "") == (result.returncode, result.stderr), result.stdout
    assert [] == [text for text in expected if not any(text in line for line in lines)]
    assert "Result: all checks passed." == lines[-1]


@pytest.mark.slow
def test_json_prints_only_one_object() -> None:
    result = subprocess.run(
        [*DEMO, "--seconds", "5", "--nodes", "5", "--json"],
        capture_output=True,
        text=True,
        timeout=TIMEOUT,
        check=False,
    )
    verdict = json.loads(result.stdout)

    assert (0, "") == (result.returncode, result.stderr), result.stdout
    assert verdict["is_ok"]
    assert verdict["adds_acknowledged"] > 0
    assert (5, 1) == (len(verdict["digests"]), len(set(verdict["digests"].values())))


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_ctrl_c_stops_all_processes_and_removes_the_data(
    tmp_path: Path, number: signal.Signals
) -> None:
    command = (*DEMO, "--seconds", "600")
    environment = os.environ | {"TMPDIR": str(tmp_path)}
    with running(*command, stderr=subprocess.PIPE, env=environment) as process:
        while "clients start" not in output_of(process).readline():
            assert process.poll() is None
        children = children_of(process.pid)
        process.send_signal(number)
        _, errors = process.communicate(timeout=TIMEOUT)

    assert (130, "") == (process.returncode, errors)
    assert 7 == len(children)
    assert [] == [pid for pid in children if Path(f"/proc/{pid}").exists()]
    assert [] == list(tmp_path.iterdir())


@pytest.mark.slow
def test_keep_leaves_the_cluster_running_until_ctrl_c() -> None:
    command = (*DEMO, "--seconds", "3", "--keep", "--json")
    with running(*command, stderr=subprocess.PIPE) as process:
        assert process.stderr is not None
        address = process.stderr.readline().split()[-1]
        todo = liferaft.connect(Todo, address, timeout=TIMEOUT)
        try:
            items = todo.items()
        finally:
            liferaft.close(todo)
        process.send_signal(signal.SIGINT)
        output, _ = process.communicate(timeout=TIMEOUT)
    verdict = json.loads(output)

    assert 0 == process.returncode
    assert verdict["items"]["n1"] == len(items)
