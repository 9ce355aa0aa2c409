"""Checks that observe the nodes during a run, without influencing them.

- `safety`: the safety properties of Raft.
- `replicas`: the first command and value at which replicas differ.
- `membership`: the committed members and their program versions.
- `coverage`: counts the rare situations that a run reached.

`sim.workloads` checks the results that clients receive.
"""
