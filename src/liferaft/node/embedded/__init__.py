"""`liferaft.Node`: a node that an application starts, and that runs in a separate process.

If the application and the node shared one process, a busy application would delay heartbeats and
cause elections, and the node could not fork safely for snapshots while the application's threads
hold locks.

- `handle` has the public class, which reads the settings and makes stubs.
- `process` starts the node's process, receives its reports, and stops it.
- `main` is the entry point of the node's process.
- `messages` defines the messages between the two processes, which use a pair of Unix sockets.
- `classes` tells the node's process where the hosted classes are, and loads them there.
"""
