"""A secure cluster from `liferaft init`, with one loopback address for each node."""

import contextlib
import io
import random
import subprocess
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

import httpx

import liferaft
from liferaft.cli import main
from tests.cli.harness import DEADLINE
from tests.cli.recipes import LIFERAFT
from tests.docs.pages import wait_until
from tests.support.running import running

NODES = ("n1", "n2", "n3")


def loopback_network() -> str:
    """Return the first three bytes of addresses that no other test uses, so all ports are free."""
    draw = random.SystemRandom().randrange
    return f"127.{draw(1, 255)}.{draw(256)}"


def get(address: str, path: str) -> tuple[int, str]:
    """Return the status and the body of a node's endpoint; status 0 if it does not listen."""
    try:
        response = httpx.get(f"http://{address}{path}", trust_env=False, verify=False)  # noqa: S501
    except httpx.TransportError as error:
        return 0, str(error)
    return response.status_code, response.text


class Provisioned:
    def __init__(
        self,
        directory: Path,
        stack: ExitStack,
        nodes: tuple[str, ...] = NODES,
        *,
        options: tuple[str, ...] = (),
    ) -> None:
        self.directory = directory / "cluster"
        self.processes: dict[str, subprocess.Popen[str]] = {}
        self._stack = stack
        self._network = loopback_network()
        self._nodes = nodes
        self.init(*(f"{node}={self.host(node)}" for node in nodes), *options)

    def init(self, *arguments: str) -> None:
        with contextlib.redirect_stdout(io.StringIO()):
            assert 0 == main.run(["init", *arguments, f"--directory={self.directory}"])

    def host(self, node: str) -> str:
        return f"{self._network}.{node[1:]}"

    def config(self, folder: str) -> str:
        return str(self.directory / folder / "liferaft.toml")

    def client(self, folder: str = "client") -> liferaft.Client:
        return liferaft.Client(config=self.config(folder), timeout=DEADLINE)

    def start(self, node: str, *options: str) -> None:
        command = [*LIFERAFT, "node", "--config", self.config(node), "--segment-bytes=65536"]
        with (self.directory / f"{node}.log").open("a") as log:
            started = running(*command, *options, stderr=log.fileno())
            self.processes[node] = self._stack.enter_context(started)

    def start_all(self, *options: str) -> liferaft.ClusterStatus:
        for node in self._nodes:
            self.start(node, *options)
        return self.wait_healthy()

    def kill(self, node: str) -> None:
        self.processes[node].kill()
        self.processes[node].wait(DEADLINE)

    def log(self, node: str) -> str:
        return (self.directory / f"{node}.log").read_text()

    def get(self, node: str, path: str) -> tuple[int, str]:
        return get(f"{self.host(node)}:7500", path)

    def wait_healthy(self) -> liferaft.ClusterStatus:
        return self.wait_for(lambda status: status.health == "healthy")

    def wait_for(
        self, condition: Callable[[liferaft.ClusterStatus], object]
    ) -> liferaft.ClusterStatus:
        """Return the first status that meets the condition, as a client without a role sees it."""
        client = liferaft.Client(config=self.config("client"), timeout=0.1)
        found: list[liferaft.ClusterStatus] = []

        def is_met() -> bool:
            found[:] = [liferaft.status(client)]
            return bool(condition(found[0]))

        assert wait_until(is_met), (found[0].problems, [self.log(node) for node in self.processes])
        return found[0]
