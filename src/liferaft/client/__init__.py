"""The address and the credentials of a cluster, and the process in which a client runs.

The recipes' helpers, `Actors` and `Admin` all take a `Client`, and get their stubs from it. Tests
and the simulator replace it, together with its `Process`. Each application loads this package, so
it imports nothing of consensus or of a node. Status and changes of a cluster are in `admin`.

    client         `Client`: makes stubs with the configured address and credentials
    settings       reads arguments, variables and the configuration file, for clients and nodes
    node_settings  `NodeSettings`: the one declaration of a node's settings
    process        `Process`: the clocks, tasks and signals that a helper uses
    termination    one handler of SIGTERM for all workers of the process
"""
