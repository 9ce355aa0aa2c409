"""The faults of a run.

- `schedule`: the names of all faults, and the random choice of faults for a run
- `injector`: executes the schedule; has the simple faults of network, processes, disks and clocks
- `scenarios`: sequences of faults that provoke a known mistake, such as Figure 8 of the Raft paper
- `membership`: membership changes and leadership transfers
- `snapshots`: faults while a node takes, fetches or installs a snapshot
"""
