"""The classes with which a program uses, observes and changes a cluster.

- `client`: `Client`: the address and the credentials, from the configuration
- `process`: `Process`: the clocks, tasks and signals that a helper uses, and a simulation replaces
- `termination`: one handler of SIGTERM for all workers of the process
- `monitor`: `status` and `AsyncMonitor` ask all nodes for their status
- `health`: judges these answers: the health, the problems, and what to do
- `admin`: `Admin` and `AsyncAdmin` change the members, and save backups
- `node_connection`: a connection to one node that says at once why it fails

Every application imports `client`, so that module imports nothing that only a node needs.
"""
