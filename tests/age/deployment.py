"""The processes of the age run: nodes, workers, a served object, the gateway and the dashboard."""

import itertools
import os
import re
import signal
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

import httpx

from tests.age import probe
from tests.age.growth import BLOCKS, COMMANDS, GARBAGE, Sample
from tests.age.source import LOWER_BOUNDS, blocks_and_garbage, edited_source
from tests.cli.harness import DEADLINE
from tests.cli.provisioned import NODES, Provisioned, get
from tests.cli.recipes import LIFERAFT
from tests.docs.pages import wait_until

CLASSES = "tests.age.classes"
SHORT_LIMITS = (
    "--compare-interval=3",
    "--snapshot-entries=500",
    "--keep-entries=100",
    "--backup-interval=30",
    "--backup-keep=3",
)
RESTARTED = "worker2"
"""This worker never gets old, so it has no samples."""


class Deployment:
    """Starts the processes, and kills them when `stack` closes."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        stack.enter_context(edited_source(directory, LOWER_BOUNDS))
        probe.install()
        hosted = (f"--object={CLASSES}:Seats", "--recipes", "--worker=worker")
        self.cluster = Provisioned(directory, stack, options=hosted)
        self.host = self.cluster.host("n1")
        self._stack = stack
        # `Provisioned.get` would add a TLS context for each sample to this process's garbage.
        self._http = stack.enter_context(httpx.Client(timeout=DEADLINE, trust_env=False))
        self._signals = itertools.cycle((signal.SIGTERM, signal.SIGKILL))
        self.cluster.start_all(*SHORT_LIMITS)
        self._lasting = dict(self.cluster.processes)
        self._lasting["worker1"] = self._start_worker("worker1")
        self._restarted = self._start_worker(RESTARTED)
        n1 = self.cluster.directory / "n1/n1"
        tls = (f"--tls-certificate={n1}.crt", f"--tls-key={n1}.key")
        for name, port, *command in (
            ("served", "7450", "serve", f"{CLASSES}:Auction", *tls),
            ("gateway", "8080", "http"),
            ("dashboard", "7480", "dashboard"),
        ):
            listen = f"--listen={self.host}:{port}"
            self._lasting[name] = self._start(name, "admin", *command, listen)
        assert wait_until(lambda: get(f"{self.host}:8080", "/openapi.json")[0] == 200)
        assert wait_until(lambda: "#token=" in self.cluster.log("dashboard"))
        self.dashboard_token: str = re.findall(r"#token=([\w-]+)", self.cluster.log("dashboard"))[0]

    def restart_worker(self, _key: str) -> None:
        assert self._restarted.poll() is None, f"{RESTARTED} has ended by itself"
        self._restarted.send_signal(next(self._signals))
        self._restarted.wait(DEADLINE)
        self._restarted = self._start_worker(RESTARTED)

    def change_leader(self, _key: str) -> None:
        # On a busy machine, a transfer can time out.
        command = [*LIFERAFT, "transfer", "--config", self.cluster.config("admin")]
        if not wait_until(lambda: subprocess.call(command, stdout=subprocess.DEVNULL) == 0):
            raise TimeoutError("no transfer of the leadership succeeded")

    def ended(self, *, with_restarted: bool = False) -> list[str]:
        """Return a sentence for each process that has ended."""
        processes = self._lasting | ({RESTARTED: self._restarted} if with_restarted else {})
        return [
            f"{name} has ended with status {process.returncode}"
            for name, process in processes.items()
            if process.poll() is not None
        ]

    def samples(self, seconds: float) -> Iterator[Sample]:
        """Measure each lasting process, and this one, which has the lasting clients."""
        pids = {name: process.pid for name, process in self._lasting.items()}
        for name, pid in (pids | {"clients": os.getpid()}).items():
            values = {
                "descriptors": len(list(Path(f"/proc/{pid}/fd").iterdir())),
                "threads": len(list(Path(f"/proc/{pid}/task").iterdir())),
            }
            if counts := blocks_and_garbage(pid):
                blocks, garbage = counts
                values[BLOCKS] = blocks
                if name in NODES:
                    values[GARBAGE] = garbage
            if name in NODES:
                values |= self._files_and_metrics(name)
            yield Sample(seconds, name, values)

    def _files_and_metrics(self, node: str) -> dict[str, int]:
        folders = os.walk(self.cluster.directory / node)
        values = {"files": sum(len(files) for _, _, files in folders)}
        # A busy node may not answer, and `ended` reports a node that is down.
        with suppress(httpx.HTTPError):
            response = self._http.get(f"http://{self.cluster.host(node)}:7500/metrics")
            page = response.raise_for_status().text
            values["metric series"] = len(re.findall(r"^\w", page, re.MULTILINE))
            for count in re.findall(r"^liferaft_proposals_total\S* (\S+)", page, re.MULTILINE):
                values[COMMANDS] = int(float(count))
        return values

    def _start_worker(self, name: str) -> subprocess.Popen[str]:
        return self._start(name, "worker", "worker", f"{CLASSES}:Cart")

    def _start(self, name: str, folder: str, *arguments: str) -> subprocess.Popen[str]:
        command = [*LIFERAFT, *arguments, "--config", self.cluster.config(folder)]
        command.append(f"--timeout={DEADLINE}")
        with (self.cluster.directory / f"{name}.log").open("a") as log:
            process = subprocess.Popen(command, stdout=log, stderr=log, text=True)
        self._stack.enter_context(process)
        self._stack.callback(process.kill)
        return process
