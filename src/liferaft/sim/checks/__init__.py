"""Checks that observe the nodes during a run, without influencing them.

- `safety`: the safety properties of Raft.
- `replicas`: finds the first command after which replicas differ, and the differing value.
- `set_order`: gives sets another order on some nodes, so that a class that depends on it differs.
- `releases`: tracks which code and environment each machine has, and checks their use.
- `membership`: tracks the committed configuration and the program version of each member.
- `quotas`: recounts the memory of the recipes.
- `actors`: recounts the figures of `ActorStore`, and finds mail that has not finished.
- `blobs`: compares the blobs on stable storage with the snapshots and the state.
- `violation`: the exception of a failed check, with the name of the property.
- `coverage`: counts the rare situations that a run reached.

`sim.workloads` checks the results that clients receive.
"""
