"""Snapshot files. For this package, the state in a snapshot is only a sequence of bytes.

`store.SnapshotStore` writes a snapshot under a temporary name, syncs it and renames it, so a crash
never leaves an incomplete snapshot. `cluster.engine.snapshots` decides when to take or fetch one,
and `replicated.snapshot` encodes the state.

Modules:

- `store`: the snapshots of one node: writing, reading, fetching, deleting old ones
- `file`: the byte format
- `backup_file`: the format of a backup, which has a snapshot and its blobs
- `restore`: creating a data directory from a backup
"""
