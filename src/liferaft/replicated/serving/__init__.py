"""Answers clients. This code runs only on the node that a client calls, and is not deterministic.

- `dispatcher`: receives the calls for one object, and redirects, refuses or answers them
- `commands`: joins the commands of all connections into log entries, and sends their replies
- `admission`: which commands a leader accepts when it is overloaded
- `proposer`: adds the header to entries, and proposes entries that run timers
- `query_queue`: executes queries in time slices, between the commands and the heartbeats
- `leader_part`: lets the store of actors answer some queries from the leader's memory, and delay
  some replies
- `waiting`: queries that have no answer yet. The client's side of a watch is `rpc.client.watch`
"""
