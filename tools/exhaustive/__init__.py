"""Exhaustive search: every order of events in a small Raft cluster. `python -m tools.exhaustive`.

A state consists of three Raft cores, the content and the unfinished writes of their disks, the
messages in transit, the committed entries, and the leader of each term. In each state, every
possible event is tried:

- a message arrives, and may arrive again (a lost message is one that never arrives);
- a disk write completes;
- a follower stops waiting for its leader, with or without starting an election;
- a leader sends a heartbeat, or steps down because it has lost its quorum;
- a client proposes a command;
- a node crashes and restarts; its unfinished writes are lost, or the first of them is kept.

There are no clocks: an event that depends on time may happen at any moment. `world` defines the
events and the safety checks, `server` is one node, and `search` visits the states.
"""
