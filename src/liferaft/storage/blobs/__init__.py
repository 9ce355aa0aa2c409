"""Blobs on disk: the large values of a state, each immutable and named by its hash.

The blobs of a node are only a set of values. They have no keys and no log index, so snapshot and
log stay the only truth: a surplus blob is harmless, and a missing one is always noticed.
`cluster.blobs` decides when blobs are written, read and deleted.

Modules:

- `values`: the id of a blob, its compressed form, and the `Manifest` of a snapshot
- `store`: the contract `BlobStore`, and `open_blobs`, which chooses one of the next two
- `sqlite`: the blobs of a real disk
- `files`: one file for each blob, on a disk that SQLite cannot use, such as the simulator's
"""
