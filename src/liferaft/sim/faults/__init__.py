"""The faults and operator actions of a simulated run.

`schedule` draws them from the seed, with their times, and executes them. Each of the other modules
has a table `KINDS` with one family of faults: `network` (delays, losses, partitions), `process`
(crashes, pauses), `disk` (errors, damage), `clock`, `membership` (adding and removing nodes,
transfers), `upgrades` (new versions of liferaft), `deployments` (new versions of the hosted class)
and `queries` (slow queries, floods of waiting ones). `conditions` has slow networks and disks that
last, during which the cluster must work. `blobs` damages the values that actors have on disk.

To add a fault, write an `async` function that takes the `World` and a `random.Random`, causes the
fault, waits, and undoes it; then add it to `KINDS`.
"""
