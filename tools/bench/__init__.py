"""Benchmarks: `make bench`, or `python -m tools.bench compare|page|counts|leader-change`.

`compare` runs sections. Each section measures several systems in turns and yields `Sample`s.

- `replication` has the sections for replicated key-value stores. The package `stores` runs the
  clusters of liferaft, etcd and PySyncObj for them.
- `long_run` writes at a constant rate for ten minutes, and `locks` compares locks.
- `stability` counts elections and failed writes under pauses and network delay.
- `first_call` compares the calls of the README's first example with other libraries, and
  `large_results` compares calls that return the values of `shapes`. `blocking` starts the servers
  and connects the clients for both.
- `rpc` compares many calls in flight with gRPC and RPyC. `rpc_service` defines the measured method;
  `rpc_servers` and `rpc_clients` serve and call it with each library.
- The package `actors` measures actors, beside Restate and PostgreSQL.
- `recipes` measures a large key-value store, and `upgrade` the pause after a change of a class.
- `samples` defines the options and the results of a section, and `builds` finds the builds of
  liferaft that are compared: the working tree and an earlier commit.
- `steal` measures the CPU time that the host of a virtual machine takes. `samples.Recorder` stores
  it with each sample, and repeats the rounds that had too much.
- `sections` lists the sections with their texts, and `summary` chooses the figures for users.
  `page` and `plots` present the results.
- `load` has the load generators, and `worker` runs them in other processes.

`counts` counts the work per write, which the tests compare with budgets.json.
`leader_change` measures the elections and delays that a change of leader causes under many watches.
`elections` compares random and ranked election timeouts in the simulator.
`invalid_state` measures the snapshots of a state that does not fit its annotations.
"""
