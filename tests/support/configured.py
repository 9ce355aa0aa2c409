"""A real cluster that clients find through their configuration, as they do outside of tests."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from liferaft.node.local_cluster import LocalCluster
from liferaft.testing.local import Objects, RunningCluster, object_options


@contextmanager
def configured_cluster(objects: Objects, directory: Path) -> Iterator[RunningCluster]:
    """Run one node at LIFERAFT_ADDRESS. With `local_cluster`, clients would ignore it."""
    local = LocalCluster(1, objects=object_options(objects), directory=directory / "configured")
    with RunningCluster(local) as cluster, pytest.MonkeyPatch.context() as patch:
        patch.setenv("LIFERAFT_ADDRESS", cluster.address)
        yield cluster
