"""Moves blobs, the large values of a state, between memory, the node's disk and other members.

    command --> memory --writer--> disk <--repair-- other members
    query <---- memory <--keeper---'

A command makes a blob in memory. The log can make it again after a crash, so it need not be on disk
before a snapshot names it. A query that needs a blob from the disk waits, while a thread reads it.

Modules:

- `keeper`: runs the other parts, and reads blobs for queries, members and backups
- `memory`: the unwritten blobs, a cache, and which blobs the state may name
- `writer`: writes blobs, and deletes those that nothing names
- `repair`: finds damaged and missing blobs, and copies blobs from other members
- `transfer`: reads many blobs from a node, in the order of its file

`replicated.blob` has the functions for commands and queries, and `storage.blobs` the files.
docs/development/large-state.md lists the rules, each with the failure that it prevents.
"""
