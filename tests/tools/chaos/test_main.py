"""The command `python -m tools.chaos`: a whole round, its exit status, and the cleanup after it."""

import io
import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from rich.console import Console

from liferaft.cluster.status.report import NodeStatus
from tests.support.running import output_of, running
from tools.chaos.faults.schedule import FAULTS, chosen, skipped
from tools.chaos.progress import LiveProgress, RunState
from tools.processes import children_of

CHAOS = (sys.executable, "-m", "tools.chaos")
TIMEOUT = 280.0


def run(*arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [*CHAOS, *arguments], capture_output=True, text=True, timeout=TIMEOUT, check=False
    )


def test_a_terminal_shows_nodes_faults_and_violations() -> None:
    status = NodeStatus("n1", "liferaft", "leader", 3, "n1", 41, 41, 42)
    output = io.StringIO()
    progress = LiveProgress(Console(file=output, force_terminal=True, width=100))
    progress.log(1.5, "n2 is killed with SIGKILL")
    progress.show(
        RunState(
            elapsed=2.0,
            seconds=60.0,
            nodes={"n1": status, "n2": None},
            marks={"n2": "killed"},
            faults={"kill": 1, "power": 0},
            problems=0,
        )
    )
    progress.close()
    shown = output.getvalue()

    assert [] == [
        words
        for words in ("n2 is killed with SIGKILL", "leader", "41", "does not answer", "1 kill")
        if words not in shown
    ]
    assert "power" not in shown


@pytest.mark.first_tier
@pytest.mark.processes
def test_a_round_with_every_fault_passes() -> None:
    """Every fault that this machine supports is injected, and clients see no violation."""
    result = run("--seconds", "60", "--json")
    report = json.loads(result.stdout)
    cannot = skipped(chosen([]))

    assert (0, "") == (result.returncode, result.stderr), result.stdout
    assert report["is_ok"]
    assert cannot == report["skipped"]
    assert set(FAULTS) - set(cannot) == {name for name, count in report["faults"].items() if count}
    assert {"add", "get", "put"} <= set(report["operations"])


@pytest.mark.slow
@pytest.mark.processes
def test_a_run_prints_plain_lines_and_cleans_up(tmp_path: Path) -> None:
    result = subprocess.run(
        [*CHAOS, "--seconds", "0", "--faults", "kill,split"],
        capture_output=True,
        text=True,
        timeout=TIMEOUT,
        check=False,
        env=os.environ | {"TMPDIR": str(tmp_path)},
    )
    lines = result.stdout.splitlines()

    assert (0, "") == (result.returncode, result.stderr), result.stdout
    assert any("is killed with SIGKILL" in line for line in lines)
    assert any("are partitioned; clients reach both" in line for line in lines)
    assert "Faults survived: 2 (1 kill, 1 split)." in lines
    assert lines[-1].startswith("Violations: 0")
    assert [] == list(tmp_path.iterdir())


@pytest.mark.slow
@pytest.mark.processes
def test_sigterm_ends_everything_cleanly(tmp_path: Path) -> None:
    # This fault kills no process, so all processes counted here must exist.
    command = (*CHAOS, "--seconds", "600", "--faults", "split")
    environment = os.environ | {"TMPDIR": str(tmp_path)}
    with running(*command, stderr=subprocess.PIPE, env=environment) as process:
        while "clients work" not in output_of(process).readline():
            assert process.poll() is None
        children = children_of(process.pid)
        process.send_signal(signal.SIGTERM)
        _, errors = process.communicate(timeout=TIMEOUT)

    assert (130, "") == (process.returncode, errors)
    assert len(children) >= 7
    assert [] == [pid for pid in children if Path(f"/proc/{pid}").exists()]
    assert [] == list(tmp_path.iterdir())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "sentence"),
    [
        (("--faults", "flood"), "there is no fault 'flood'"),
        (("--sweep", "read"), "there is no sweep of 'read'"),
        (("--sweep", "all", "--power-cuts", "3"), "--sweep and --power-cuts exclude each other"),
        (("--all-nodes",), "--all-nodes needs --power-cuts"),
        (("--with-power-cuts",), "--with-power-cuts needs --sweep"),
        (("--points", "0"), "must be at least 1"),
        (("--power-cuts", "-1"), "must be at least 1"),
        (("--nodes", "2"), "--nodes is 2: give 3 to 9"),
    ],
)
def test_invalid_options_are_refused_before_a_cluster_is_started(
    arguments: tuple[str, ...], sentence: str
) -> None:
    result = run(*arguments)

    assert (2, "", 1) == (result.returncode, result.stdout, len(result.stderr.splitlines()))
    assert sentence in result.stderr


@pytest.mark.slow
def test_the_directory_of_an_earlier_run_is_refused(tmp_path: Path) -> None:
    """Otherwise the writes in its histories would be reported as lost."""
    (tmp_path / "seed-1").mkdir()

    result = run("--seconds", "0", "--faults", "kill", "--directory", str(tmp_path))

    assert 2 == result.returncode
    assert f"{tmp_path} is not empty" in result.stderr
    assert [] == list((tmp_path / "seed-1").iterdir())


@pytest.mark.slow
def test_a_sweep_without_strace_is_refused_with_a_hint(tmp_path: Path) -> None:
    result = subprocess.run(
        [*CHAOS, "--sweep", "all"],
        capture_output=True,
        text=True,
        timeout=TIMEOUT,
        check=False,
        env=os.environ | {"PATH": str(tmp_path)},
    )

    reason = "--sweep does not work on this machine: strace is not installed: apt install strace"

    assert (2, f"python -m tools.chaos: {reason}") == (result.returncode, result.stderr.strip())
