"""Moves blobs, the large values of a state, between memory, the node's disk and other members.

    command --> memory --writer--> disk <--repair-- other members
    query <---- memory <--keeper---'

A blob is immutable, and the replicated state contains only its id. A state or a snapshot *names* a
blob if it contains that id. The *manifest* of a snapshot lists all blobs that it names.

A command creates a blob in memory. After a crash, replaying the log creates the blob again, so it
need not be on disk until a snapshot names it. A query that needs a blob from the disk waits while a
thread reads it. In the background, the *scrub* reads all blobs regularly to find damage.

Modules:

- `keeper`: runs the other parts, and reads blobs for queries, members, backups and the scrub
- `memory`: the unwritten blobs, a cache, and which blobs the state may name
- `writer`: writes blobs, and deletes those that neither the state nor a snapshot names
- `missing`: the blobs that the disk lacks
- `repair`: restores missing blobs, and fetches the blobs of an incoming snapshot
- `members`: asks the other nodes for blobs
- `transfer`: reads many blobs from a node, in the order of its file

`replicated.blob` has the functions for commands and queries, and `storage.blobs` the files.
docs/development/large-state.md lists the rules, each with the failure that it prevents.
"""
