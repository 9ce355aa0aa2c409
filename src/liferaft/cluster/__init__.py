"""One node of a cluster at run time. Only this package uses `raft`, `storage` and `rpc` together.

`node.ClusterNode` is the main class. It opens the data directory, creates the other parts, and
connects them. `driver.Driver` runs the Raft core, which does no I/O itself.

A command passes through the package in these steps:

1. A dispatcher (`replicated.dispatcher`) passes the command to `Driver.propose`.
2. `pending.Proposals` keeps it until the next turn of the driver. The driver then passes all
   waiting commands to the core as one event, and carries out the resulting effects.
3. `peers.Peers` sends the entries to the other nodes, where `peers.Mailbox` and
   `ClusterNode.receive` pass them to the driver. Meanwhile the log writes the leader's copy, on the
   event loop or on the disk's thread (see `storage.wal`).
4. When a majority has stored the entries, the core emits `Apply`. `driver.ApplyQueue` executes them
   on the state machine, and `Proposals` finds the client that waits for the result.

Modules by topic:

- Lifecycle: `config` (settings), `node` (start, stop, received messages), `founding` (which
  cluster a new node belongs to), `shutdown` (orderly stop), `event_log` (log lines about elections,
  snapshots and slow disks), `recovery` (after the loss of the majority), `tasks` (cancelling
  background tasks).
- Raft: `driver` (event loop, timer, disk), `executor` (one turn of the core), `pending` (commands,
  reads and membership changes that wait for their outcome).
- Other nodes: `peers` (connections), `envelope` (message format), `addresses` (which address is
  valid), `member_table` (disks and feature levels), `rollback` (detects an older copy of the data
  directory), `peers_option` (warns about a wrong `--peers`).
- State: `snapshots` (take, fetch, restore), `state_transfer` (when a node cannot apply an entry),
  `divergence` (comparison of the replicas).
- Upgrades: `active_code` (which class may execute the log), `upgrade_coordinator` (when that
  changes).
- Operators: `admin/` (status, membership changes, backups).
"""
