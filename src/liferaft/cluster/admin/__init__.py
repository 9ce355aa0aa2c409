"""The remote object through which operators inspect a node and change the membership.

- `interface`: `NodeAdmin` and its result types; clients such as the CLI need no `service`
- `service`: the implementation, which every node serves under the name `_node`
- `backup`: copies a snapshot and its blobs through this interface into a file
"""
