"""Fault injection on real processes: `python -m tools.chaos`.

A run starts a local cluster of `liferaft node` processes and client processes that call it through
`liferaft.connect`, injects faults, and checks the history of all calls.

- Kinds of run: `run` injects random `faults` in rounds, as set by `options`; `sweep` kills a
  `single_node` at each of its system calls; `power` cuts the power of disks; `soak` runs all three.
  `actors` moves money between `accounts` during faults or deployments, and counts the `blobs` that
  survive a power cut.
  `large_state` damages, replaces and restores nodes that hold gigabytes of actors.
- `user_class` is the to-do list that the nodes host. They have `short_sessions`, and every second
  round has a `secure_cluster`.
- Clients: `client_pool` starts the `client` processes. Each writes a `history`, which `checks`
  verifies.
- System tools: `strace` makes system calls fail, `loop_disk` is a file system that can lose power,
  and `requirements` finds out whether this machine supports them.
- Output: `progress` during the run, `report` after it.
"""
