"""The remote object through which operators inspect a node and change the membership.

- `interface`: `NodeAdmin` and its result types; clients such as the CLI import only this module
- `service`: the implementation, which every node serves under the name `_node`
"""
