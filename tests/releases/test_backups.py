"""How the real code of 0.1.0 treats the snapshots and backups of the present code."""

import subprocess
import sys

import pytest

from liferaft.cli import main
from liferaft.levels import LEVEL
from liferaft.node.local_cluster import free_addresses
from liferaft.raft.types import Configuration
from liferaft.recipes.kv import KeyValue
from liferaft.replicated.machine import ReplicatedMachine
from liferaft.storage.disk import SystemDisk
from liferaft.storage.snapshots.file import SnapshotHead, write_snapshot
from tests.releases.installations import PRESENT, RUN_TIMEOUT, stop

pytestmark = [pytest.mark.slow, pytest.mark.processes]

OBJECT = "--object=liferaft.recipes.kv:KeyValue"

PUT = """
import sys, liferaft
from liferaft.recipes.kv import KeyValue
liferaft.connect(KeyValue, cluster=sys.argv[1], timeout=60).put(b"color", b"blue")
"""


def restored(folder, size, level):
    """Restore the backup of an initial state. Return the addresses, and each node's options."""
    peers = {f"n{number}": at for number, at in enumerate(free_addresses(size), 1)}
    head = SnapshotHead("liferaft", 3, 1, Configuration(tuple(peers), level=level))
    state = ReplicatedMachine({"KeyValue": KeyValue()}, node_id="n1").snapshot()
    write_snapshot(SystemDisk(), str(folder / "backup"), head, state)
    listed = ",".join(f"{node}={at}" for node, at in peers.items())
    nodes = [(f"--id={node}", f"--peers={listed}", f"--data={folder / node}") for node in peers]
    for options in nodes:
        assert 0 == main.run(["snapshot", "restore", str(folder / "backup"), *options])
    return ",".join(peers.values()), [(*options, OBJECT) for options in nodes]


def check_refused(first, options):
    ended = subprocess.run(
        [sys.executable, "-m", "liferaft", "node", *options],
        env=first._environment(),
        capture_output=True,
        text=True,
        timeout=RUN_TIMEOUT,
        check=False,
    )
    assert ended.returncode
    assert f"uses features of level {LEVEL}" in ended.stderr


def test_the_first_release_reads_the_snapshot_of_an_initial_state(first, tmp_path):
    address, (options,) = restored(tmp_path, 1, level=1)

    with first.node(*options):
        first.run("-c", PUT, address)


def test_the_first_release_cannot_run_a_restored_state_of_a_higher_level(first, tmp_path):
    _, (options,) = restored(tmp_path, 1, level=LEVEL)

    check_refused(first, options)


def test_the_level_of_a_backup_outlives_the_bootstrap(first, tmp_path):
    """With a member of 0.1.0, the leader would not raise the level by itself."""
    address, nodes = restored(tmp_path, 3, level=LEVEL)

    with PRESENT.node(*nodes[0]) as node, PRESENT.node(*nodes[1]):
        check_refused(first, nodes[2])
        PRESENT.run("-c", PUT, address)
        stop(node)
    check_refused(first, nodes[0])
