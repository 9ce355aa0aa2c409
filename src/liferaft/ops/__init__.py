"""Runs nodes and local clusters as processes.

- `runner` runs one node in this process; `liferaft node` uses it.
- `loader` finds the classes that the command line names.
- `watchdog` reports a node whose event loop is blocked.
- `upgrade_check` tries a new class on a copy of a node's data.
- `embedded` has `liferaft.Node`, with which an application starts its own node.
- `settings` reads the settings of nodes and clients from a file and the environment.
- `client` has `liferaft.Client`, which connects with these settings.
- `local_cluster` starts a cluster of `liferaft node` processes on this machine, and kills,
  pauses or isolates them. `child` makes sure that no process outlives its parent.
- `network_control` changes the network faults of a running node from another process.
- `certificates` makes TLS certificates for development.
"""
