"""The demonstration: a replicated to-do list on a leaky network, with a crash and a partition.

Each node is a `liferaft node` process, and each client is a process with a stub from
`liferaft.connect`, as in a real application.

- `command`: `liferaft demo` and its options
- `scenario`: `Demo` starts the clients, injects the faults, and compares the nodes at the end
- `clients`: the client processes, and a record of their calls
- `verification`: compares the state of all nodes with the replies that clients received
- `display`: the output on the terminal
"""
