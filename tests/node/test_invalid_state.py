"""A real node survives the failure of the process that writes the snapshot of an invalid state."""

import json
import os
import signal
from pathlib import Path

import pytest

import liferaft
from liferaft.node.local_cluster import LocalCluster
from liferaft.storage.fork import is_forked
from liferaft.testing.local import RunningCluster, object_options
from tests.cli.harness import run

pytestmark = [pytest.mark.slow, pytest.mark.processes]


class Trap:
    """A value that fails when a snapshot loads its copy."""

    def __init__(self, fault: str) -> None:
        self.fault = fault
        if is_forked() and fault == "kill":
            os.kill(os.getpid(), signal.SIGKILL)
        if is_forked() and fault == "memory":
            bytearray(2**60)


class Ledger:
    def __init__(self) -> None:
        liferaft.codec(Trap, lambda each: each.fault, Trap)
        self.cents: list[int] = []

    def add(self, cents: int) -> int:
        self.cents.append(cents)
        return len(self.cents)

    def discount(self) -> None:
        self.cents[0] *= 0.5  # type: ignore[call-overload] # the mistake

    def spoil(self, fault: str) -> None:
        value = ["x" * 2**20] * 129 if fault == "size" else Trap(fault)
        self.cents.append(value)  # type: ignore[arg-type] # the mistake


def one_node() -> RunningCluster:
    options = ["--compare-interval=0"]
    return RunningCluster(LocalCluster(1, objects=object_options(Ledger), options=options))


@pytest.mark.parametrize(
    ("fault", "reason"),
    [("size", "more than 128 MiB"), ("memory", "too little memory"), ("kill", "without a result")],
)
def test_the_node_keeps_its_log_and_its_older_snapshot(
    tmp_path: Path, fault: str, reason: str
) -> None:
    with one_node() as cluster:
        ledger = cluster.connect(Ledger)
        snapshots = cluster.local.data("n1") / "snapshots"
        ledger.add(1)
        assert 0 == run("snapshot", "save", cluster.address, tmp_path / "first").returncode
        older = list(snapshots.iterdir())
        ledger.spoil(fault)

        assert reason in run("snapshot", "save", cluster.address, tmp_path / "second").stderr
        assert older == list(snapshots.iterdir())
        assert 3 == ledger.add(1)
        cluster.kill("n1")
        cluster.start("n1")
        assert 4 == ledger.add(1)


def test_the_backup_of_an_invalid_state_can_be_printed(tmp_path: Path) -> None:
    with one_node() as cluster:
        ledger = cluster.connect(Ledger)
        ledger.add(1)
        ledger.discount()
        assert 0 == run("snapshot", "save", cluster.address, tmp_path / "backup").returncode
        assert "health: degraded" in run("status", cluster.address).stdout

    state = json.loads(run("snapshot", "dump", tmp_path / "backup").stdout)["objects"]["Ledger"]
    assert state["invalid()"].startswith("Ledger.cents[0] is invalid")
    assert [[0, "dict", 2, None], "cents", [0, "list", 1, None], 0.5] == state["graph()"]
