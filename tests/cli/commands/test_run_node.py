"""`liferaft node`: start, signals, errors and exit statuses."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from liferaft.cli import main
from liferaft.cli.exits import ExitStatus
from liferaft.errors import ConfigurationError
from liferaft.node.local_cluster import free_addresses
from liferaft.node.runner import check_directory
from tests.support.running import output_of, run_python, running

pytestmark = pytest.mark.processes

TODO = "Todo=liferaft.recipes.todo:TodoList"
TIMEOUT = 60.0


def liferaft(*arguments: str) -> subprocess.CompletedProcess[str]:
    return run_python("-m", "liferaft", *arguments)


@contextmanager
def running_node(
    directory: Path, *options: str, cwd: Path | None = None, hosted: str = TODO, address: str = ""
) -> Iterator[tuple[subprocess.Popen[str], str]]:
    """Run a cluster of one node; yields its process and the first line of its output."""
    address = address or free_addresses(1)[0]
    command = [sys.executable, "-m", "liferaft", "node", "--id", "n1", "--peers", f"n1={address}"]
    command += ["--data", str(directory), "--object", hosted, *options]
    with running(*command, stdin=subprocess.PIPE, stderr=subprocess.PIPE, cwd=cwd) as process:
        yield process, output_of(process).readline().rstrip()


@pytest.fixture
def default_sighup() -> Iterator[None]:
    """Let new processes begin with the default action for SIGHUP, also under nohup.

    A process inherits an ignored signal, but not a handler.
    """
    previous = signal.signal(signal.SIGHUP, lambda *_: None)
    yield
    signal.signal(signal.SIGHUP, previous)


@pytest.mark.slow
def test_a_node_prints_its_address_and_its_data_directory(tmp_path: Path) -> None:
    (address,) = free_addresses(1)
    with running_node(tmp_path, "--cluster", "payroll", address=address) as (_, line):
        pass

    assert f"node n1 of cluster payroll listens on {address}, data in {tmp_path}" == line


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_signal_stops_a_node(tmp_path: Path, number: signal.Signals) -> None:
    with running_node(tmp_path, "--log-level", "warning") as (process, _):
        process.send_signal(number)
        _, errors = process.communicate(timeout=TIMEOUT)

    assert (0, "") == (process.returncode, errors)


@pytest.mark.slow
@pytest.mark.usefixtures("default_sighup")
def test_a_node_logs_the_signals_that_ask_for_a_reload_and_continues(tmp_path: Path) -> None:
    (address,) = free_addresses(1)
    with running_node(tmp_path, address=address) as (process, _):
        assert process.stderr is not None
        for number in (signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2, signal.SIGALRM):
            process.send_signal(number)
            assert any(f"{number.name}: the node continues" in line for line in process.stderr)
        assert 0 == main.run(["call", address, "add", "milk"])
        process.terminate()

        assert "received SIGTERM: the node stops" in process.stderr.read()
        assert 0 == process.wait(TIMEOUT)


@pytest.mark.slow
@pytest.mark.usefixtures("default_sighup")
def test_a_node_in_a_terminal_stops_cleanly_at_sighup(tmp_path: Path) -> None:
    window, terminal = os.openpty()
    command = ["node", "--id=n1", f"--peers=n1={free_addresses(1)[0]}", f"--data={tmp_path}"]
    with running(sys.executable, "-m", "liferaft", *command, stderr=terminal) as process:
        os.close(terminal)
        assert "listens on" in output_of(process).readline()
        os.close(window)
        process.send_signal(signal.SIGHUP)

        # Python turns 0 into 120 if it cannot flush the last log lines to the closed terminal.
        assert process.wait(TIMEOUT) in (0, 120)


@pytest.mark.slow
def test_a_second_signal_kills_a_node(tmp_path: Path) -> None:
    with running_node(tmp_path) as (process, _):
        process.send_signal(signal.SIGSTOP)
        for number in (signal.SIGTERM, signal.SIGINT):  # both are delivered when it continues
            process.send_signal(number)
        process.send_signal(signal.SIGCONT)
        process.communicate(timeout=TIMEOUT)

    assert 130 == process.returncode


@pytest.mark.slow
def test_a_node_can_stop_when_its_standard_input_ends(tmp_path: Path) -> None:
    with running_node(tmp_path, "--stop-with-stdin", "--log-level=warning") as (process, _):
        _, errors = process.communicate(timeout=TIMEOUT)  # closes its standard input first

    assert (0, "") == (process.returncode, errors)


@pytest.mark.slow
def test_a_class_in_the_current_directory_is_found(tmp_path: Path) -> None:
    module = "class Counter:\n    def increment(self) -> int:\n        return 1\n"
    (tmp_path / "counter_of_a_user.py").write_text(module)
    with running_node(tmp_path / "data", cwd=tmp_path, hosted="counter_of_a_user:Counter") as (
        _,
        line,
    ):
        pass

    assert line.startswith("node n1 of cluster liferaft listens on")


@pytest.mark.slow
def test_a_signal_never_interrupts_a_command(tmp_path: Path) -> None:
    """Otherwise a replica that receives a signal could get another result than the others."""
    (tmp_path / "interrupted.py").write_text(
        """
import logging, os, signal

def interrupt(number, frame):
    raise ValueError("interrupted")

def signal_again(record):
    if "signal handler" in record.getMessage():
        signal.raise_signal(signal.SIGUSR1)
    return True

signal.signal(signal.SIGUSR1, interrupt)
logging.getLogger("liferaft.node").addFilter(signal_again)  # while the first exception is handled

class Worker:
    def __init__(self) -> None:
        self.rounds: int = 0

    def work(self) -> int:
        for _ in range(1000):
            os.kill(os.getpid(), signal.SIGUSR1)
            self.rounds += 1
        return self.rounds
"""
    )
    (address,) = free_addresses(1)
    with running_node(
        tmp_path / "data", cwd=tmp_path, hosted="interrupted:Worker", address=address
    ) as (process, _):
        answers = [liferaft("call", address, "Worker.work").stdout.strip() for _ in range(2)]
        process.send_signal(signal.SIGTERM)
        _, errors = process.communicate(timeout=TIMEOUT)

    assert (["1000", "2000"], 0) == (answers, process.returncode)
    assert 1 == errors.count("a signal handler of the application raised")


@pytest.mark.slow
def test_a_second_node_on_the_same_directory_is_refused(tmp_path: Path) -> None:
    with running_node(tmp_path), running_node(tmp_path) as (second, line):
        _, errors = second.communicate(timeout=TIMEOUT)

    assert ("", 75, 1) == (line, second.returncode, len(errors.splitlines()))
    assert "is in use by process" in errors


@pytest.mark.slow
def test_a_damaged_log_ends_with_its_own_status(tmp_path: Path) -> None:
    with running_node(tmp_path) as (process, _):
        process.terminate()
        process.communicate(timeout=TIMEOUT)
    log = min(path for path in tmp_path.rglob("*") if path.is_file() and path.stat().st_size > 4096)
    damaged = bytearray(log.read_bytes())
    damaged[8:24] = b"\xff" * 16
    log.write_bytes(bytes(damaged))
    with running_node(tmp_path) as (process, line):
        _, errors = process.communicate(timeout=TIMEOUT)

    assert ("", 6, 1) == (line, process.returncode, len(errors.splitlines())), errors
    assert str(log) in errors


@pytest.mark.slow
def test_call_supports_all_kinds_of_reads(tmp_path: Path) -> None:
    (address,) = free_addresses(1)
    said = {}
    with running_node(tmp_path, address=address):
        liferaft("call", address, "add", "milk")
        for reads in ("linearizable", "follower", "stale"):
            done = liferaft("call", address, "Todo.items", "--reads", reads)
            said[reads] = len(json.loads(done.stdout))
        refused = liferaft("call", address, "add", "bread", "--reads", "stale")
        senseless = liferaft("call", address, "items", "--reads", "eventual")
        listed = liferaft("describe", address)  # only one object must be listed

    assert [1] * 3 == list(said.values())
    assert "add is a command of Todo, and this stub only reads" in refused.stderr
    assert ExitStatus.USAGE == senseless.returncode
    assert "follower" in senseless.stderr
    assert "Todo@" not in listed.stdout


def test_the_message_for_a_read_only_directory_warns_against_another_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With another directory, the node would forget its votes and its log."""
    monkeypatch.setattr(os, "access", lambda *_: False)  # the user of the tests may be root
    with pytest.raises(ConfigurationError, match="do not start the node with another") as there:
        check_directory(tmp_path)
    with pytest.raises(ConfigurationError, match="which cannot be created: user") as new:
        check_directory(tmp_path / "n1")

    assert f"cannot write to {tmp_path}, which belongs to user" in str(there.value)
    assert "its votes and its log" not in str(new.value)
