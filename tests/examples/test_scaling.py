"""The example that splits a key-value store over two clusters."""

import subprocess
import sys

import pytest

from examples.scaling.sharded import cluster_of
from liferaft.recipes.kv import KeyValue
from liferaft.testing.local import LocalClusterFactory
from tests.support.running import without_wait_notices


@pytest.mark.slow
@pytest.mark.processes
def test_each_key_is_stored_by_one_of_two_clusters(local_cluster: LocalClusterFactory) -> None:
    clusters = {name: local_cluster(KeyValue, size=1) for name in "ab"}
    arguments = [f"{name}={cluster.address}" for name, cluster in clusters.items()]
    done = subprocess.run(
        [sys.executable, "examples/scaling/sharded.py", *arguments],
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    sizes = {name: cluster.connect(KeyValue).status().keys for name, cluster in clusters.items()}

    assert (0, "") == (done.returncode, without_wait_notices(done.stderr))
    assert 100 == sum(sizes.values())
    assert min(sizes.values()) > 20
    assert [f"cluster {name} stores {size} keys" for name, size in sizes.items()] == (
        done.stdout.splitlines()
    )


def test_a_new_cluster_takes_over_its_share_and_no_other_key_moves() -> None:
    keys = [f"user-{number}".encode() for number in range(1000)]
    moved = [
        cluster_of(key, "abc") for key in keys if cluster_of(key, "ab") != cluster_of(key, "abc")
    ]

    assert {"c"} == set(moved)
    assert 250 < len(moved) < 420
