"""The replicated key-value stores that are compared, each as three processes on this machine.

`base.Store` starts, kills and observes the nodes. `liferaft`, `etcd` and `pysyncobj` derive from it
and add the clients of their system. `grpc_client` is a small client for etcd that needs little CPU
time, and `etcd_client` is the usual client of a Python program.
"""
