"""Gigabytes of actors on real nodes, for `tools.chaos`.

- `actor`: the class `Document`, whose right state can be computed
- `load`: writes and reads the documents, and checks each answer
- `cluster`: runs the nodes, a worker and commands of `liferaft`
"""
