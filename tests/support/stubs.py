"""Stubs of a simulated cluster whose `def` methods a test can await without `liferaft.acall`."""

from typing import Any

from liferaft.testing.simulated import SimulatedCluster


def stub_of(cluster: SimulatedCluster, *arguments: Any, **options: Any) -> Any:
    """Return `cluster.stub(...)` without its type."""
    return cluster.stub(*arguments, **options)
