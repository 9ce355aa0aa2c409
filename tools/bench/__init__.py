"""Benchmarks: `make bench`, or `python -m tools.bench compare|page|counts`.

`compare` runs sections. Each section measures several systems in turns and yields `Sample`s.

- `replication` has the sections for replicated key-value stores. The package `stores` runs the
  clusters of liferaft, etcd and PySyncObj for them.
- `first_call` compares the calls of the README's first example and their usual variations with
  other libraries, and `large_results` compares calls that return the values of `shapes`. `blocking`
  starts the servers and connects the clients for both.
- `rpc` compares many calls in flight with gRPC and RPyC. `rpc_service` defines the measured method;
  `rpc_servers` and `rpc_clients` serve and call it with each library.
- `everyday` measures reading a range, an upload, a put beside watchers, and `liferaft status`.
- The package `actors` measures actors, beside Restate and PostgreSQL.
- `jobs` compares the workers of a job queue with those of RQ, which `rq_queue` runs.
- `upgrade` measures the pause after a change of a class.
- `samples` defines the options and the results of a section, and `builds` finds the builds of
  liferaft that are compared: the working tree and an earlier commit.
- `steal` measures the CPU time that the host of a virtual machine takes. `samples.Recorder` stores
  it with each sample, and repeats the rounds that had too much.
- `sections` lists the sections. `records` reduces their samples and stores them with their
  `origin`, and `tables` prints them.
- `topics` has the texts of docs/explanation/benchmarks.md and chooses its figures. `page` writes it
  from the records in results.json.
- `load` has the load generators, and `worker` runs them in other processes.

`counts` counts the work per write, which the tests compare with budgets.json.
`elections` compares random and ranked election timeouts in the simulator.
`invalid_state` measures the snapshots of a state that does not fit its annotations.
`early_snapshots` measures what frequent snapshots cost the writers.
"""
