"""Which nodes belong to the cluster, with which disks and at which addresses.

Raft's own membership changes are in `raft.membership`. This package adds what Raft assumes: that a
name always means the same node of the same cluster, with a disk that forgets nothing.

- `bootstrap`: how new nodes create a cluster together, and how a node finds its cluster
- `auto_join`: renames a node that has lost its disk, and asks the leader to add it
- `names`: the configured name of a member that `auto_join` has renamed
- `member_table`: the disk, the address and the feature level of each member
- `envelope`: the format of the messages between nodes, which carry these facts
- `addresses`: which address of a node is valid
- `peers_option`: warns if `--peers` differs from the members
- `revocation`: locks out removed members and revoked clients
- `stale_disk`: stops a node whose data directory is an older copy
- `commit_note`, `lost_writes`: protect and report the writes that such a copy makes a cluster lose
- `exclusion`: keeps such nodes, and a removed one, from starting again
- `force_new`: makes a new cluster from one node after the loss of the majority (`liferaft recover`)
"""
