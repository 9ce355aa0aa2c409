"""The report of a node about itself: its state, problems, events and measurements.

Programs read the `kind` and the `facts` of a problem or an event. Its sentences are for people, and
are made from these by the tables in `problems` and `events`.

`ClusterNode.status` builds a `report.NodeStatus`, and `cluster.diagnosis` finds its problems. Parts
that only a real process has, such as `recorder` and `links`, add their fields through
`ClusterNode.status_hooks`. `admin.health` judges a cluster from the statuses of its nodes.

- `report`: `NodeStatus` and its parts, and the interface through which clients ask for it
- `problems`: the kinds of problems, with their sentences and remedies
- `events`: the kinds of events, and the log to which the parts of a node report them
- `quotes`: removes stored data from the texts, for clients that may not read it
- `observer`: what an observer of a node receives
- `member_states`: whether each member is up to date, as the leader sees it
- `tolerance`: corrects these states by the reports of the members, and counts the voters that may
  fail
- `recorder`: an observer that counts and times the work of a node, and keeps its recent events
- `links`: asks each other member for its status once a second, and so spreads revocations
"""
