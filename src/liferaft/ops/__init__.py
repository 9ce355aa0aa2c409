"""Runs, observes and administers nodes as processes.

One node:

- `runner` runs it in this process; `liferaft node` uses it. `loader` finds its classes.
- `monitoring` measures it, and serves its report, /metrics, /livez and /readyz.
- `backups` writes its scheduled backups, and `auto_join` adds it to its cluster.
- `watchdog` reports that its event loop is blocked.
- `embedded` has `liferaft.Node`, with which an application starts its own node.

Clients of a cluster:

- `settings` reads the settings of nodes and clients from a file and the environment.
- `client` has `liferaft.Client`, which connects with these settings.
- `status` asks all nodes for their reports, and `health` judges them. `node_connection` says why a
  node cannot be reached.
- `admin` has `liferaft.Admin`, which changes the cluster.

Files:

- `provisioning` writes the folders of `liferaft init`, and `certificates` their certificates.
- `upgrade_check` tries a new class on a copy of a node's data.
- `dump` converts a snapshot to JSON.

Clusters on this machine:

- `local_cluster` starts `liferaft node` processes, and kills, pauses or isolates them. `child`
  makes sure that no process outlives its parent.
- `network_control` changes the network faults of a running node from another process.
"""
