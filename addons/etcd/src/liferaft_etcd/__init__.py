"""The etcd v3 API on a cluster's `KeyValue`, for programs that only speak etcd's protocol.

A *front* is one process that serves the API. It is a client of the cluster: it stores nothing, and
forwards each request to the leader. The README describes the command; no Python name is public.

    command    `liferaft-etcd`: the options, the signals and the log
    access     which clients may connect: the listener's rules, and revoked certificates
    server     aserve: one port for both protocols
    grpc       the methods over gRPC, on jh2's HTTP/2; the limits of a connection
    gateway    the methods as JSON over HTTP/1.1, with Starlette; probes
    methods    the table of the methods, and what replaces the missing ones
    streams    a call with many responses, as its method sees it in both protocols
    keys       Range, Put, DeleteRange, Txn and Compact
    watches    Watch: one feed of changes for all watchers
    leases     the methods of the service Lease
    locks      the services Lock and Election
    members    MemberList, Status and Alarm
    joining    one call of the cluster for the requests of one iteration of the event loop
    backend    the stubs of the cluster, and its last known state
    metrics    the stats of /metrics
    messages   the message types of etcd, and their JSON form
    errors     etcd's errors, whose texts clients compare
"""
