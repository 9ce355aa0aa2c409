"""Clusters and a clock for your tests, and their pytest fixtures, which pytest loads automatically.

    module      class              fixture             use
    simulated   SimulatedCluster   simulated_cluster   a cluster on a virtual clock and network
    local       RunningCluster     local_cluster       a cluster of real processes on loopback
    actors      LocalActors        local_actors        actors and recipes, without a cluster
    clock       ManualClock                            a class with timers, without a cluster

`SimulatedCluster` checks Raft's safety properties while the test runs. See
docs/guides/testing/cluster-tests-with-pytest.md.
`processes` starts and stops the nodes of a real cluster, and `fixtures` has the fixtures.
`direct_stub`, `handlers` and `django` are parts of `LocalActors`.

pytest imports this module in every run. `liferaft up` imports it too, and must not load pytest. So
each name is imported only when it is used. Without pytest this module has no fixtures.
"""

import importlib
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from liferaft.sim.client import SimulatedClient
    from liferaft.sim.worker import SimulatedWorker
    from liferaft.testing.actors import LocalActors, LocalActorsFactory
    from liferaft.testing.clock import ManualClock
    from liferaft.testing.fixtures import local_actors as local_actors
    from liferaft.testing.fixtures import local_cluster as local_cluster
    from liferaft.testing.fixtures import simulated_cluster as simulated_cluster
    from liferaft.testing.local import LocalClusterFactory, RunningCluster
    from liferaft.testing.processes import LocalCluster
    from liferaft.testing.simulated import SimulatedCluster, SimulatedClusterFactory

__all__ = [
    "LocalActors",
    "LocalActorsFactory",
    "LocalCluster",
    "LocalClusterFactory",
    "ManualClock",
    "RunningCluster",
    "SimulatedClient",
    "SimulatedCluster",
    "SimulatedClusterFactory",
    "SimulatedWorker",
]

_FIXTURES: Final = (
    ("local_actors", "local_cluster", "simulated_cluster") if find_spec("pytest") else ()
)
__all__ += _FIXTURES  # noqa: PLE0605 - they exist only with pytest

pytest_plugins: Final = ("liferaft.testing.fixtures",)

_MODULES: Final = {
    "ManualClock": "clock",
    **dict.fromkeys(("LocalActors", "LocalActorsFactory"), "actors"),
    **dict.fromkeys(("LocalClusterFactory", "RunningCluster"), "local"),
    "LocalCluster": "processes",
    **dict.fromkeys(
        ("SimulatedClient", "SimulatedCluster", "SimulatedClusterFactory", "SimulatedWorker"),
        "simulated",
    ),
    **dict.fromkeys(_FIXTURES, "fixtures"),
}


def __getattr__(name: str) -> Any:
    if name not in _MODULES:
        raise AttributeError(f"module 'liferaft.testing' has no attribute {name!r}")
    return getattr(importlib.import_module(f"{__name__}.{_MODULES[name]}"), name)
