"""The simulated replacements for the operating system.

- `loop`: an event loop in virtual time, and the clocks of each machine.
- `network`: connections with delays, losses and partitions.
- `faulty_disk`: a disk in memory, with power failures, I/O errors and damaged data.
- `disk`: a node's access to its disk, which ends when the node crashes.
- `fault_log`: records when each fault began and ended, for the report.
"""
