"""Checks of the nodes that only runs of liferaft's own workloads have.

- `releases`: tracks which code and environment each machine has, and checks their use.
- `quotas`: recounts the memory of the recipes.
- `actors`: recounts the stats of `ActorStore`, and finds mail that has not finished.
- `overlaps`: finds commands of one actor that run at once, although no lease was lost.
- `blobs`: compares the blobs on stable storage with the snapshots and the state.
"""
