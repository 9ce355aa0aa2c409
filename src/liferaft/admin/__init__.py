"""Observes and changes a cluster from outside: its status, its members and its backups.

`liferaft status`, `liferaft member` and the dashboard use this package. It runs in the operator's
process, and calls the objects that each node serves for that (`cluster.status`, `cluster.admin`).
For a status, `monitor` collects the report of each node, and `health` judges them together.

    monitor           `status` and `AsyncMonitor`: ask all nodes for their reports
    node_connection   a connection to one node that says at once why it fails
    health            `ClusterStatus`: the health, the problems, and what to do about them
    recipe_warnings   the warnings about actors, queues, quotas and backups
    admin             `Admin` and `AsyncAdmin`: change the members, and save backups
"""
