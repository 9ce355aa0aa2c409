"""What one node measures and reports about itself. `liferaft.ops.status` is the clients' side.

The engine has no metrics of its own. It calls `recorder.Recorder` after each turn of its driver, so
the cost is per batch of commands. `service.StatusService` combines these counts with the node's
state into a `report.NodeReport`. Clients get the report by a remote call, and Prometheus gets the
same figures from `endpoints`.

    report      the contents of a report, and the interface through which clients ask for it
    recorder    counts and times: commits, syncs, delays of the event loop; the recent events
    logs        log lines about elections and refused connections
    links       asks each other member once a second, for round-trip times and the causes of faults
    service     builds reports, and decides whether the node is ready
    state_tree  pages of an object's state, for clients with the role admin
    endpoints   /livez, /readyz and /metrics, on threads of their own
    metrics     a report in the format of Prometheus
"""
