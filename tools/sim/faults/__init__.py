"""The faults that only runs of liferaft's own workloads have. `tools.sim.run` draws them.

- `deployments`: new versions of the hosted class and of its environment, and replicas that differ.
- `queries`: slow queries, and floods of waiting ones.
- `conditions`: slow networks and disks that last, during which the cluster must work.
- `blobs`: damage to the values that actors have on disk.
"""
