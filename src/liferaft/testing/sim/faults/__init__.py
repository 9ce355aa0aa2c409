"""The faults and operator actions of a simulated run.

`schedule` draws them from the seed, with their times, and executes them. Each of the other modules
has a table `KINDS` with one family of faults: `network` (delays, losses, partitions), `process`
(crashes, pauses), `disk` (errors, damage), `clock`, `membership` (adding and removing nodes,
transfers) and `upgrades` (new versions of liferaft).

To add a fault, write an `async` function that takes the `World` and a `random.Random`, causes the
fault, waits, and undoes it; then add it to `KINDS`.
"""
