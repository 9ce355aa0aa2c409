"""Simulation of Raft cores alone, with faults: `python -m tools.core_sim`.

It runs the same `RaftCore` and the same `cluster.engine.executor.Executor` as a real node, on simple
models of a disk and a network, without RPC and without an event loop. So it tries many more
schedules per second than `liferaft sim`. A run depends only on its seed and options.

- `world`: builds the cluster, runs it and checks the result; start here
- `options`: the options of a run, and its random settings
- `faults/`: the faults and their schedule
- `clients`: the load, and the linearizability check
- `node`: a machine and the node process on it
- `state_machine`: the replicated registers
- `disk`, `network`, `scheduler`: the models of disk, network and time
- `snapshot_check`: compares each snapshot with the log
- `coverage`: the rare situations that the runs should reach
"""
