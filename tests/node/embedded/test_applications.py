"""`liferaft.Node` in applications that are separate processes: scripts, signals and forks."""

import signal
import subprocess
import sys
from contextlib import AbstractContextManager
from pathlib import Path

import pytest

import liferaft
from liferaft.node.embedded.main import QUEUED_RECORDS_MAX
from tests.cli.recipes import line_of
from tests.support.running import running, without_wait_notices

pytestmark = [pytest.mark.slow, pytest.mark.processes]

DEFINITIONS = """
import logging, os, signal, sys
import liferaft

STEP = int("1")

class Negative(Exception):
    pass

class Counter:
    def __init__(self) -> None:
        self.count = 0

    @liferaft.raises(Negative)
    def add(self, steps: int) -> int:
        if steps < 0:
            raise Negative
        for _ in range(steps):
            logging.info("x" * 1000)
        self.count += steps * STEP
        return self.count
"""


def application(
    directory: Path, program: str, *arguments: str
) -> AbstractContextManager[subprocess.Popen[str]]:
    (directory / "app.py").write_text(DEFINITIONS + program)
    command = (sys.executable, "-u", *(arguments or ["app.py"]))
    return running(*command, cwd=directory, stdin=subprocess.PIPE, stderr=subprocess.STDOUT)


def output(directory: Path, program: str, *arguments: str) -> str:
    with application(directory, program, *arguments) as process:
        return without_wait_notices(process.communicate()[0])


def test_the_program_of_a_script_runs_once(tmp_path: Path) -> None:
    program = """
if __name__ == "__main__":
    print("begin")
    with liferaft.Node(Counter, data=":memory:") as node:
        counter = node.stub(Counter)
        try:
            counter.add(-1)
        except Negative:
            print(counter.add(2))
"""
    assert "begin\n2\n" == output(tmp_path, program)


def test_a_script_without_a_guard_is_refused_and_not_executed_again(tmp_path: Path) -> None:
    printed = output(tmp_path, "print('begin')\nliferaft.Node(Counter, data=':memory:').start()")

    assert 1 == printed.count("begin\n")
    assert 'under `if __name__ == "__main__":`' in printed.partition("ConfigurationError: ")[2]


@pytest.mark.parametrize(
    ("program", "arguments", "message"),
    [
        (
            "if __name__ == '__main__':\n class A: ...\n liferaft.Node(A, data=':memory:').start()",
            (),
            "does not define it",
        ),
        (
            "liferaft.Node(Counter, data=':memory:').start()",
            ("-c", "import app"),
            "each node would start another",
        ),
    ],
)
def test_a_class_that_cannot_be_loaded_is_explained(
    tmp_path: Path, program: str, arguments: tuple[str, ...], message: str
) -> None:
    assert message in output(tmp_path, program, *arguments).partition("ConfigurationError: ")[2]


def test_the_node_of_a_killed_application_frees_its_directory_although_a_fork_lives(
    tmp_path: Path,
) -> None:
    program = """
if __name__ == "__main__":
    with liferaft.Node(Counter, data="data") as node:
        if os.fork() == 0:
            node.stop()  # the node belongs to the parent, so this has no effect
            print(node.stub(Counter).add(1))
        sys.stdin.read()
"""
    again = """
import app, liferaft
with liferaft.Node(app.Counter, data="data") as node:
    print(node.stub(app.Counter).add(1))
"""
    with application(tmp_path, program, "-Wignore", "app.py") as process:
        assert "1" == line_of(process)
        process.kill()

        assert "2\n" == output(tmp_path, program, "-c", again)


@pytest.mark.parametrize(
    "block", ["signal.pause()", "sum(range(10**15))"], ids=["idle", "holds the GIL"]
)
def test_a_blocked_node_ends_with_its_application(tmp_path: Path, block: str) -> None:
    program = f"""
class Blocked:
    def __init__(self) -> None:
        os.kill(os.getppid(), signal.SIGKILL)
        {block}

if __name__ == "__main__":
    liferaft.Node(Blocked, data=":memory:").start()
"""
    # The node shares the output, so the output ends only when the node has ended.
    assert "" == output(tmp_path, program)


def test_ctrl_c_reaches_only_the_application(tmp_path: Path) -> None:
    program = """
if __name__ == "__main__":
    os.setpgrp()
    with liferaft.Node(Counter, data=":memory:") as node:
        try:
            os.killpg(0, signal.SIGINT)
            sys.stdin.read()
        except KeyboardInterrupt:
            print(node.stub(Counter).add(1))
    print(node.failure)
"""
    assert "1\nNone\n" == output(tmp_path, program)


class Counter:
    def add(self, steps: int) -> int:
        raise NotImplementedError


def test_a_paused_application_does_not_block_its_node(tmp_path: Path) -> None:
    program = """
if __name__ == "__main__":
    with liferaft.Node(Counter, data=":memory:") as node:
        print(node.address)
        sys.stdin.read()
"""
    records = 2 * QUEUED_RECORDS_MAX
    with application(tmp_path, program) as process:
        address = line_of(process)
        process.send_signal(signal.SIGSTOP)
        counter = liferaft.connect(Counter, address, timeout=60)

        assert records == counter.add(records)

        liferaft.close(counter)
        process.send_signal(signal.SIGCONT)
        assert "log records were dropped" in process.communicate()[0]
