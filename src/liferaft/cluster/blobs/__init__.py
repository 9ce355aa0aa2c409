"""Moves blobs, the large values of a state, between memory, the node's disk and other members.

    command --> memory --writer--> disk <--repair-- other members
    query <---- memory <--keeper---'

A command makes a blob in memory. The log can make it again after a crash, so it need not be on disk
before a snapshot names it. A query that needs a blob from the disk waits, while a thread reads it.

Modules:

- `keeper`: runs the other parts, and reads blobs for queries, members, backups and the scrub
- `memory`: the unwritten blobs, a cache, and which blobs the state may name
- `writer`: writes blobs, and deletes those that nothing names
- `missing`: the blobs that the disk lacks
- `repair`: stores them again, and those of an incoming snapshot
- `members`: asks the other nodes for blobs
- `transfer`: reads many blobs from a node, in the order of its file

`replicated.blob` has the functions for commands and queries, and `storage.blobs` the files.
docs/development/large-state.md lists the rules, each with the failure that it prevents.
"""
