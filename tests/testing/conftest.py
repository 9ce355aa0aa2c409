"""Use the fixtures of this source tree, even if another version of liferaft is installed."""

from liferaft.testing.fixtures import local_actors, local_cluster, simulated_cluster

__all__ = ["local_actors", "local_cluster", "simulated_cluster"]
