"""liferaft with Windows' Python under Wine. Only `make test-windows` runs this file.

The tests use the default ports, as the README does.
"""

import contextlib
import json
import os
import re
import shlex
import signal
import socket
import struct
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest

from tests.docs.pages import PAGES, blocks_of, matches
from tests.support.running import without_wait_notices

pytestmark = pytest.mark.timeout(900)

TIMEOUT = 180.0
"""Under Wine, a cluster on a busy machine needs more than a minute to start."""

CLASSES = """
import time

class Box:
    def __init__(self) -> None:
        self.data = b""

    def swap(self, data: bytes) -> bytes:
        old, self.data = self.data, data
        return old

    def echo(self, text: str) -> str:
        return text

async def work(box, random):
    await box.swap(random.randbytes(8))

class Slow:
    def sleep(self) -> None:
        print("sleeping", flush=True)
        time.sleep(3600)
"""
NODE = "--id n1 --peers n1=127.0.0.1:7401 --data data"


class Terminal:
    """A command that runs under Wine. `output` has its stdout and stderr so far."""

    def __init__(self, command: str, directory: Path) -> None:
        print("$", command)  # noqa: T201 - pytest shows it after a failure
        self.output = ""
        self._has_ended = False
        self._printed = threading.Condition()
        self._process = subprocess.Popen(
            [os.environ["WINE_RUN"], *shlex.split(command)],
            cwd=directory,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            encoding="utf-8",
            errors="replace",
            start_new_session=True,
        )
        assert self._process.stdin is not None
        self._process.stdin.close()
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self) -> None:
        assert self._process.stdout is not None
        with self._process.stdout as lines:
            for line in lines:
                print(line, end="")  # noqa: T201
                with self._printed:
                    self.output += without_wait_notices(line)
                    self._printed.notify()
        with self._printed:
            self._has_ended = True
            self._printed.notify()

    def expect(self, text: str) -> None:
        def is_shown() -> bool:
            return matches(f"...{text}...", self.output)

        with self._printed:
            self._printed.wait_for(lambda: is_shown() or self._has_ended, TIMEOUT)
        assert is_shown(), text

    def press_ctrl_c(self) -> None:
        os.killpg(self._process.pid, signal.SIGINT)  # Wine turns it into CTRL_C_EVENT.

    def wait(self, timeout: float = TIMEOUT) -> int:
        status = self._process.wait(timeout)
        self._reader.join(timeout)
        assert not self._reader.is_alive(), "a child process is left"
        return status

    def interrupt(self) -> int:
        self.press_ctrl_c()
        status = self.wait()
        # Python prints this note if Ctrl-C cannot send to asyncio's wakeup socket. Under Wine, that
        # happens when asyncio sends to it at the same moment, which wakes the loop too.
        assert "Traceback" not in self.output.replace("signal wakeup fd:\nTraceback", "")
        return status

    def close(self) -> None:
        if self._process.poll() is None:
            os.killpg(self._process.pid, signal.SIGKILL)
        self.wait()


class Folder:
    def __init__(self, path: Path, stack: contextlib.ExitStack) -> None:
        self.path = path
        self._stack = stack

    def write(self, name: str, text: str) -> None:
        (self.path / name).write_text(text, encoding="utf-8")

    def start(self, command: str, shown: str = "") -> Terminal:
        terminal = Terminal(command, self.path)
        self._stack.callback(terminal.close)
        terminal.expect(shown)
        return terminal

    def run(self, command: str, status: int = 0) -> str:
        terminal = self.start(command)
        assert status == terminal.wait(), terminal.output
        assert "Traceback" not in terminal.output
        return terminal.output


@pytest.fixture(scope="module", autouse=True)
def services() -> Iterator[None]:
    """Keep Wine's services running. They hold the output of the first program open."""
    command = [os.environ["WINE_RUN"], "cmd"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as first:
        assert first.stdout is not None
        first.stdout.readline()
        yield


@pytest.fixture
def folder(tmp_path: Path) -> Iterator[Folder]:
    with socket.socket() as probe:
        assert probe.connect_ex(("127.0.0.1", 7401)), "stop the server at 127.0.0.1:7401"
    with contextlib.ExitStack() as stack:
        found = Folder(tmp_path / "Zoë's folder", stack)
        found.path.mkdir()
        found.write("things.py", CLASSES)
        yield found


def test_the_steps_of_the_readme(folder: Folder) -> None:
    blocks = [each for each in blocks_of(PAGES["README.md"]) if not each.is_checked_elsewhere]
    terminals: list[Terminal] = []
    while blocks:
        note, language, text = blocks.pop(0)
        if note.endswith("after Ctrl-C"):
            assert terminals.pop().interrupt() in (0, 130)
        if language == "console":
            _, *parts = re.split(r"^\$ (.*)\n", text, flags=re.MULTILINE)
            for command, shown in zip(parts[::2], parts[1::2], strict=True):
                if command.startswith("liferaft worker"):
                    # On a busy machine, its start can take longer than the next call waits.
                    terminals.append(
                        folder.start(command, "liferaft.actors.ready: worker ... runs")
                    )
                elif note.startswith("own terminal"):
                    terminals.append(folder.start(command, shown))
                else:
                    assert matches(shown, folder.run(command))
        elif name := re.match(r"# (\w+\.py)\n", text):
            folder.write(name[1], text)
        else:
            folder.write("program.py", text)
            assert matches(blocks.pop(0).text, folder.run("python program.py"))

    cluster, workers = terminals
    assert (130, 0) == (workers.interrupt(), cluster.interrupt())
    assert 1 == cluster.output.count("only for development")


def test_the_demo(folder: Folder) -> None:
    assert "all checks passed" in folder.run("liferaft demo")


def test_ctrl_c_ends_a_blocking_call_and_a_busy_server(folder: Folder) -> None:
    program = """
import liferaft, things
try:
    liferaft.connect(things.Slow, timeout=None).sleep()
except KeyboardInterrupt:
    raise SystemExit(7)
"""
    folder.write("client.py", program)
    server = folder.start("liferaft serve things:Slow", "is ready")
    client = folder.start("python client.py")
    server.expect("sleeping")

    assert 7 == client.interrupt()
    server.press_ctrl_c()
    server.expect("Waiting for ... sleep")
    assert 130 == server.interrupt()


def test_ctrl_c_ends_a_worker_and_the_waits_of_recipes(folder: Folder) -> None:
    program = """
from liferaft.recipes import Session
try:
    print("waiting", flush=True)
    with Session() as session, session.lock("a") as grant:
        print("holding", flush=True)
        grant.wait_lost()
except KeyboardInterrupt:
    raise SystemExit(7)
"""
    folder.write("hold.py", program)
    folder.start(f"liferaft node {NODE}", "listens")
    worker = folder.start("liferaft worker things:Box")
    holder = folder.start("python hold.py", "holding")
    waiter = folder.start("python hold.py", "waiting")
    folder.run("liferaft call Box.echo a --key a")

    assert [7, 7, 130] == [each.interrupt() for each in (waiter, holder, worker)]


def test_texts_of_errors_and_results(folder: Folder) -> None:
    assert "connection refused" in folder.run("liferaft call echo a --timeout 5", 3)
    folder.start("liferaft serve things:Box", "is ready")

    assert "in use" in folder.run("liferaft serve things:Box", 2)
    assert '"日本"\n' == folder.run("liferaft call echo 日本")


def test_a_server_survives_clients_that_reset_their_connections(folder: Folder) -> None:
    folder.start("liferaft serve things:Box", "is ready")
    for _ in range(20):
        with socket.create_connection(("127.0.0.1", 7401)) as client:
            client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))

    assert '"a"\n' == folder.run("liferaft call echo a")


def test_the_simulator(folder: Folder) -> None:
    folder.run(
        "liferaft sim things:Box --workload things:work --seed 1 --seconds 1 --trace run.html"
    )


def test_reload(folder: Folder) -> None:
    server = folder.start("liferaft serve things:Box --reload", "is ready")
    folder.write("things.py", CLASSES.replace("return text", "return 2 * text"))
    server.expect("is ready ... is ready")

    assert '"aa"\n' == folder.run("liferaft call echo a")
    assert server.interrupt() in (0, 130)


def test_up_starts_a_node_again_after_taskkill(folder: Folder) -> None:
    cluster = folder.start("liferaft up --nodes 1", "is ready")
    pid = (folder.path / "liferaft-data/n1/lock").read_text()
    folder.run(f"taskkill /F /PID {pid}")

    cluster.expect("starts again ... listens")


def test_large_actors_survive_snapshots_a_kill_and_a_restore(folder: Folder) -> None:
    program = """
import random, sys, liferaft, things
def value(key, step):
    return b"\\r\\n\\x1a\\n" + random.Random(100 * step + key).randbytes(20_000) if step else b""
step = int(sys.argv[1])
with liferaft.Worker([things.Box]):
    boxes = liferaft.Actors(things.Box)
    for key in range(60):
        assert value(key, step - 1) == boxes[str(key)].swap(value(key, step))
"""
    folder.write("step.py", program)
    command = f"liferaft node {NODE} --segment-bytes 262144 --snapshot-entries 30 --keep-entries 5"
    command += " --backup-directory backups --backup-interval 2 --backup-keep 1"
    node = folder.start(command, "listens")
    folder.run("python step.py 1")
    assert "in use by process" in folder.run(command, 75)
    node.close()
    assert list(folder.path.glob("data/blobs/*.sqlite"))

    node = folder.start(command, "listens")
    folder.run("python step.py 2")
    folder.run("liferaft snapshot save saved.backup")
    folder.run("python step.py 3")
    assert 0 == node.interrupt()
    assert " ERROR " not in node.output
    assert list(folder.path.glob("backups/*.backup"))

    folder.run("liferaft wal verify data")
    folder.run(f"liferaft snapshot restore saved.backup {NODE} --replace")
    folder.start(command, "listens")
    folder.run("python step.py 3")


def test_a_node_with_tls_and_its_dashboard(folder: Folder) -> None:
    folder.run("liferaft init n1=127.0.0.1:7401")
    folder.start("liferaft node --config cluster/n1/liferaft.toml", "listens")
    admin = "--config cluster/admin/liferaft.toml"
    folder.run(f"liferaft kv put color blue {admin}")
    status = json.loads(folder.run(f"liferaft status --json {admin}"))
    dashboard = folder.start(f"liferaft dashboard {admin}", "http://")
    page = httpx.get(re.findall(r"http://\S+", dashboard.output)[0], timeout=60, trust_env=False)

    assert "n1" == status["leader"]
    assert not page.is_error
    assert dashboard.interrupt() in (0, 130)


def test_the_fixture_local_cluster(folder: Folder) -> None:
    program = """
from things import Box
def test(local_cluster):
    cluster = local_cluster(Box)
    box = cluster.connect(Box)
    box.swap(b"a")
    cluster.kill(first := cluster.wait_leader())
    assert b"a" == box.swap(b"b")
    cluster.start(first)
    cluster.cut(second := cluster.wait_leader())
    assert b"b" == box.swap(b"c")
    cluster.heal(second)
"""
    folder.write("test_box.py", program)

    assert "1 passed" in folder.run("python -m pytest -q")
