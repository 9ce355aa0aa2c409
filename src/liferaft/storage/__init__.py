"""The write-ahead log and the snapshots of one node, in its data directory.

Raft requires that a node stores its term, its vote and its entries before it answers a message
(Figure 2 of the paper), and that it never forgets them. This package does the storing. It knows the
data types of `liferaft.raft`, but not the algorithm.

Modules and packages, from the bottom up:

- `disk`: the `Disk` protocol, which all file access uses, and `SystemDisk`, the real disk. Tests
  and the simulator use `testing.sim.environment.faulty_disk` instead.
- `timed_disk`: a `SystemDisk` that measures the syncs of the log, for the node's metrics
- `memory`: a disk in memory, for a `liferaft.Node` without a data directory
- `fork`: runs a write in a forked process, so that the node continues while it saves a snapshot
- `checksum`: CRC-32
- `compression`: Zstandard
- `line_files`: small files of one line and its checksum
- `directory`: the data directory, with its lock, its identity and its file names
- `wal/`: the write-ahead log (`WriteAheadLog`); its docstring describes the write path
- `blobs/`: the large values that snapshots name (`BlobStore`)
- `snapshots/`: snapshot files (`SnapshotStore`)
- `inspection`, `repair`: examine a data directory and cut a damaged log (`liferaft wal`)

After a snapshot, the log drops the segments that the snapshot covers. A node that lacks entries
which the other nodes have dropped fetches a snapshot from them and resets its log.
"""
