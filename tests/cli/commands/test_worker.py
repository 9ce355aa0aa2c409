"""Workers of actors as real processes: signals, outages, the supervisor, and an application."""

import os
import re
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

import liferaft
from liferaft.actors.client.stubs import ActorState
from liferaft.actors.store import ActorStore
from liferaft.node.local_cluster import free_addresses
from liferaft.recipes import Store
from tests.cli import workshop
from tests.cli.harness import DEADLINE
from tests.cli.recipes import LIFERAFT, Up, is_alive, line_of
from tests.docs.pages import wait_until
from tests.support.running import running

pytestmark = [pytest.mark.slow, pytest.mark.processes]


class Site:
    """A directory with `workshop.py`, whose class has a name that no other test uses."""

    def __init__(self, up: Up, directory: Path, stack: ExitStack) -> None:
        self.directory, self._up, self._stack = directory, up, stack
        self.module = Path(shutil.copy(workshop.__file__, directory))
        self.edit("class Bench:", f"class Bench:\n    liferaft_name = {directory.name!r}")
        client = liferaft.Client(up.address, timeout=DEADLINE)
        self.benches = liferaft.Actors(workshop.Bench, cluster=client, name=directory.name)
        stack.enter_context(closing(self.benches))

    def edit(self, old: str, new: str) -> None:
        aside = self.module.with_suffix(".new")
        aside.write_text(self.module.read_text().replace(old, new))
        aside.replace(self.module)

    def start(self, *command: str) -> subprocess.Popen[str]:
        with (self.directory / "log").open("a") as log:
            started = running(*command, stderr=log.fileno(), env=self._up.env, cwd=self.directory)
            return self._stack.enter_context(started)

    def worker(self, *options: str) -> subprocess.Popen[str]:
        return self.start(*LIFERAFT, "worker", "workshop:Bench", *options)

    def log(self) -> str:
        return (self.directory / "log").read_text()

    def wait(self, condition: Callable[[], object]) -> None:
        assert wait_until(lambda: bool(condition())), self.log()

    def registered(self) -> list[int]:
        return [int(pid) for pid in re.findall(r"worker \S+:(\d+):\w+ runs", self.log())]

    def begin(self, *methods: str) -> None:
        """Let each method run in the actor whose key is the method's name."""
        for method in methods:
            liferaft.send(getattr(self.benches[method], method))
        self.wait(lambda: all(map(self.attempts, methods)))

    def attempts(self, key: str) -> list[int]:
        file = self.directory / f"{key}.began"
        return list(map(int, file.read_text().split())) if file.exists() else []

    def wait_until_stopping(self) -> None:
        self.wait(lambda: {0} == {each.slots for each in self.benches.status().workers})

    def finish(self, *keys: str) -> None:
        """Let the methods end, and check that each has run once and is committed."""
        for key in keys:
            (self.directory / f"{key}.end").touch()
        self.wait(lambda: 0 == self.benches.status().classes[0].mails)
        for key in keys:
            assert (1, {"count": 1}) == (len(self.attempts(key)), self.state(key).attributes)

    def state(self, key: str) -> ActorState:
        found = self.benches.state(key)
        assert found is not None
        return found


@pytest.fixture(scope="module")
def up(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Up]:
    shared = Up(tmp_path_factory.mktemp("up"))
    with shared.cluster():
        yield shared


@pytest.fixture
def site(up: Up, tmp_path: Path) -> Iterator[Site]:
    with ExitStack() as stack:
        yield Site(up, tmp_path, stack)


def test_a_worker_waits_for_the_cluster_and_repeats_nothing_after_an_outage(tmp_path: Path) -> None:
    up = Up(tmp_path)
    node = (*LIFERAFT, "node", "--id=n1", f"--peers=n1={up.address}", "--data=data")
    with ExitStack() as stack:
        site = Site(up, tmp_path, stack)
        site.worker("--timeout=1")
        site.wait(lambda: "waiting for the cluster" in site.log())
        first = site.start(*node)
        site.begin("hold", "ahold")

        first.kill()
        first.wait(DEADLINE)
        (tmp_path / "hold.end").touch()
        time.sleep(ActorStore.WORKER_LEASE + 0.5)  # the length of the outage
        site.start(*node)

        site.finish("hold", "ahold")


@pytest.mark.parametrize("options", [[], ["--processes=1"], ["--reload"]])
def test_a_helper_in_a_method_uses_the_cluster_of_the_worker(
    up: Up, site: Site, options: list[str]
) -> None:
    key = site.directory.name
    worker = (*LIFERAFT, "worker", "workshop:Bench", f"--address={up.address}", *options)
    site.start("env", f"LIFERAFT_ADDRESS={free_addresses(1)[0]}", *worker)

    site.benches[key].store_from_another_directory()

    with Store(cluster=up.address) as store:
        assert "stored" == store.get(key)


@pytest.mark.parametrize(("number", "status"), [(signal.SIGTERM, 0), (signal.SIGINT, 130)])
def test_a_signal_lets_the_running_methods_commit(site: Site, number: int, status: int) -> None:
    worker = site.worker()
    site.begin("hold", "ahold")

    worker.send_signal(number)
    site.wait_until_stopping()

    site.finish("hold", "ahold")
    assert status == worker.wait(DEADLINE)
    assert [] == site.benches.status().workers
    assert "finishing the running" in site.log()


@pytest.mark.parametrize(
    ("number", "options", "status"),
    [(signal.SIGTERM, [], 143), (signal.SIGINT, [], 130), (signal.SIGINT, ["--processes=1"], 130)],
)
def test_a_second_signal_ends_the_worker_and_keeps_the_messages(
    site: Site, number: int, options: list[str], status: int
) -> None:
    worker = site.worker(*options)
    site.begin("hold", "ahold")

    worker.send_signal(number)
    site.wait_until_stopping()
    worker.send_signal(number)

    assert status == worker.wait(DEADLINE)
    assert "Traceback" not in site.log()
    for key in ("hold", "ahold"):
        assert ({}, 1) == (site.state(key).attributes, site.state(key).mails)


def test_a_stuck_method_moves_after_the_exit_and_a_blocked_loop_keeps_its_turn(site: Site) -> None:
    """The end of the stuck worker's lease proves that the loop was blocked for even longer."""
    blocked = site.worker()
    site.begin("block_loop")
    stuck = site.worker("--time-limit=0.5")
    site.wait(lambda: 2 == sum(each.slots > 0 for each in site.benches.status().workers))

    site.begin("hold")  # The idle worker gets it.
    site.wait(lambda: [stuck.pid, blocked.pid] == site.attempts("hold"))

    assert 1 == stuck.poll()
    assert "time limit of 0.5 s" in site.log()
    (site.directory / "hold.end").touch()
    site.finish("block_loop")


def test_a_killed_process_is_replaced_and_all_end_with_a_killed_parent(site: Site) -> None:
    parent = site.worker("--processes=2", "--concurrency=3")
    site.wait(lambda: 2 == len(site.registered()))
    site.wait(lambda: [3, 3] == [each.slots for each in site.benches.status().workers])
    site.begin("hold")
    (idle,) = set(site.registered()) - set(site.attempts("hold"))

    os.kill(idle, signal.SIGKILL)
    site.wait(lambda: 3 == len(set(site.registered())))
    parent.kill()

    site.wait(lambda: not any(map(is_alive, site.registered())))


def test_the_subprocess_of_a_killed_process_ends(site: Site) -> None:
    site.worker("--processes=1")
    site.begin("run_program")
    (program,) = site.attempts("run_program")

    try:
        os.kill(os.getpgid(program), signal.SIGKILL)  # only the leader, which is the worker
        site.wait(lambda: not is_alive(program))
    finally:
        (site.directory / "run_program.end").touch()


def test_sigterm_to_the_parent_and_its_process_counts_once(site: Site) -> None:
    parent = site.worker("--processes=1")
    site.begin("ahold")

    parent.terminate()
    site.wait_until_stopping()
    os.kill(site.registered()[0], signal.SIGTERM)
    site.wait(lambda: "finishing the running" in site.log())

    site.finish("ahold")
    assert 0 == parent.wait(DEADLINE)


def test_a_process_with_a_wrong_class_is_not_started_again(site: Site) -> None:
    assert 2 == site.worker("workshop:benches", "--processes=1").wait(DEADLINE)
    assert 1 == site.log().count("workshop:benches is not a class")


def test_a_reload_finishes_the_running_method_and_survives_a_syntax_error(site: Site) -> None:
    parent = site.worker("--reload")
    site.begin("hold")

    site.edit('"first"', '"second')
    site.wait_until_stopping()
    site.finish("hold")
    site.wait(lambda: "waiting for a change" in site.log())
    site.edit('"second', '"second"')

    assert "second" == site.benches["a"].edition()
    assert "SyntaxError" in site.log()
    parent.terminate()
    assert 0 == parent.wait(DEADLINE)


FORKING = """
import os, sys
from workshop import benches

benches["a"].add()
child = os.fork()
# Both continue with the same number of a batch, so a shared client would lose calls.
for _ in range(10):
    benches["a"].add()
if not child:
    sys.exit()
print(os.waitpid(child, 0)[1], benches["a"].add(0))
"""


def test_a_forked_process_is_a_new_client(site: Site) -> None:
    site.worker()
    site.wait(site.registered)

    assert "0 21" == line_of(site.start(sys.executable, "-c", FORKING)), site.log()


APPLICATION = """
import contextlib, fastapi, liferaft, workshop

@contextlib.asynccontextmanager
async def lifespan(app):
    async with liferaft.Worker([workshop.Bench]):
        yield

app = fastapi.FastAPI(lifespan=lifespan)
"""


def test_a_worker_in_fastapi_commits_its_methods_after_sigterm(site: Site) -> None:
    (site.directory / "web.py").write_text(APPLICATION)
    server = site.start(sys.executable, "-m", "uvicorn", "web:app", "--port=0")
    site.begin("hold", "ahold")
    site.wait(lambda: "Uvicorn running" in site.log())

    server.terminate()
    site.wait_until_stopping()

    site.finish("hold", "ahold")
    server.wait(DEADLINE)
    assert "Application shutdown complete" in site.log()
    assert [] == site.benches.status().workers


@pytest.mark.parametrize("options", [[], ["--log-level=info"]], ids=["default", "explicit"])
def test_a_module_that_logs_at_import_does_not_hide_that_the_worker_is_ready(
    site: Site, options: list[str]
) -> None:
    site.edit('EDITION = "first"', 'import logging\nlogging.info("imported")')
    worker = site.worker(*options)
    site.begin("hold")

    worker.send_signal(signal.SIGINT)
    site.wait_until_stopping()

    assert [worker.pid] == site.registered()
    assert bool(options) == ("finishing the running methods" in site.log())
