"""Replicated objects: a plain Python class as the state machine of a cluster.

`node.replicated_node` makes a node that hosts such objects. `machine.ReplicatedMachine` executes
the commands, and `dispatcher.ReplicatedDispatcher` answers the clients.

A command passes through the package in these steps:

1. `ReplicatedDispatcher.dispatch` collects the calls of one socket read, and `flush` starts them.
   A call that was already executed gets the stored reply. `admission` refuses a new call if the
   node is overloaded.
2. `proposer.Proposer` puts a header before the client's frame (`command`): the session, the
   leader's clocks and a random seed. The proposer passes header and frame to the driver of the
   `cluster` package.
3. When the entry is committed, `ReplicatedMachine.apply` runs the due timers and then the method on
   every node, and stores the reply in the session table (`sessions`).
4. The leader's dispatcher sends the reply to the client.

A query is not written to the log. The dispatcher waits until the driver permits a linearizable
read, and executes the method on the present state. If the method raises `NotYet`,
`waiting.WaitingQueries` keeps the call and evaluates it again after a change.

Modules by topic:

- Functions that a replicated class calls: `object_api` (time, random numbers, `after`,
  `cancel_timer`, `depends_on`, `changed`), `version_gate` (`version`).
- Commands: `command` (format in the log), `log_time` (the cluster's monotonic clock), `recursion`
  (the same recursion limit in every process).
- Timers: `timers` (the pending timers), `proposer` (entries that run them when no client calls).
- Waiting: `waiting` (queries without an answer yet), `wakeups` (the keys that wake them). The
  client's side of a watch is in `rpc.client.watch`.
- Changes of the code: `version_gate` (which class may execute an entry), `fingerprint` (whether a
  class has changed), `upgrade_check` (a trial of a new class on a recorded log).
  `cluster.upgrade_coordinator` decides when the version rises.
- Snapshots: `snapshot` (format), `state/` (the state of one object as bytes).
- Comparison of replicas: `state.digest` encodes the state, and `cluster.divergence` compares it.
- Command line: `loader` finds the classes to host.
"""
