"""Simulates whole clusters on a virtual clock, network and disk: `liferaft sim`.

A run is determined by a seed and its options, so a failure can be repeated in any process. The
nodes execute the production code; only the clock, the network and the disks are replaced.

How a run works:

1. A `run.Simulation` checks the options, draws a schedule of faults from the seed, builds the
   cluster (`World`), and starts clients that execute a `Workload`.
2. While clients make calls, the schedule crashes nodes, partitions the network, damages disks and
   changes members. After each cycle of a node (one batch of events that its Raft core processes),
   `SafetyChecker` checks the properties of Raft.
3. At the end all faults are undone. The cluster must work again, the workload's checks must pass,
   and all replicas must be equal.
4. The outcome is a `SimulationResult`, or `SimulationFailed` with the command that repeats the run.

Each module imports only modules further down in this list:

- `seeds`: runs many seeds, and reduces a failing run to a shorter one with the same failure.
- `isolation`: runs a user's class in a new process for each seed.
- `run`: one run and its result.
- `faults`: the faults and their schedule.
- `options`: the options of a run, and the command line that repeats it.
- `worker`, `client`, `threads`: run the workers of actors and the helpers of recipes.
- `workloads`: the simulated clients, and the workload that consists of a user's functions.
- `world`: the cluster; starts, crashes and pauses its nodes.
- `settings`: the settings of the nodes, which a run draws from its seed.
- `disk_damage`: the damaged disks, and how much more damage the cluster survives.
- `checks`: safety properties and coverage.
- `report`: the event file and the HTML timeline.
- `triggers`: actions at an exact moment, such as a crash right after a commit.
- `environment`: the virtual event loop, clocks, network and disks.

Users' tests control a simulated cluster with `liferaft.testing.simulated.SimulatedCluster`.
The workloads for liferaft's own recipes and actors are not installed: see `tools.sim`.
"""
