"""The faults of a chaos run.

`process`, `network`, `disk` and `membership` each define one family of faults. `schedule` lists all
faults and orders them for a round. `context` gives a fault access to the cluster and its clients.
"""
