"""pytest fixtures for distributed programs. pytest loads them automatically.

    simulated_cluster   a cluster in this process, on a virtual clock and network (`simulated`)
    local_cluster       a cluster of real processes on loopback (`local`)

`simulated_cluster` checks Raft's safety properties while the test runs.
`clock.ManualClock` runs a class with timers without a cluster.

See docs/guides/testing.md.

pytest imports this module in every run. So each fixture imports what it needs only when it is used.
Without pytest this module is empty.
"""

from importlib.util import find_spec

__all__: list[str] = []

if find_spec("pytest") is not None:
    from liferaft.testing.fixtures import local_cluster, simulated_cluster

    __all__ += ["local_cluster", "simulated_cluster"]
