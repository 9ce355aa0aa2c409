"""Runs the Raft core, which does no I/O itself.

- `driver`: `Driver` connects the core with the event loop, the timer, the log and the snapshots
- `executor`: one cycle of the driver: events into the core, effects out
- `pending`: commands, reads and membership changes that wait for their outcome
- `apply_queue`: applies committed entries to the state machine, in time slices
- `snapshots`: when a node takes a snapshot, and how it gets one from another node
"""
