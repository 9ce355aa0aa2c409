"""Benchmarks: `python -m tools.bench rpc|raft|failover|overload`.

- `rpc` compares remote calls with other libraries. `rpc_service` defines the measured method;
  `rpc_servers` and `rpc_clients` serve and call it with each library.
- `raft` measures replicated writes and reads; `etcd` sends the same writes to etcd.
- `failover` measures how long writes pause after the leader is killed.
- `overload` measures the throughput at twice the peak load.
- `load` has the load generators that the benchmarks share.
"""
