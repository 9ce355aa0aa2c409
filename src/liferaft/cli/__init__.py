"""The command `liferaft`: one module per subcommand.

`main` lists the subcommands, runs them and reports errors; `exits` defines the exit statuses.

    lock, cron, kv, queue, quota   use the recipes; `elect` and `locks` are in lock
    worker, actors                 run and manage actors
    serve                          serves one object
    call, describe, http           work with any server, without its interface
    up, up_data, kill              run a cluster for development, and kill its nodes
    run_node, member, demo         run and change clusters; `transfer` is in member
    init, provisioning             write the configuration and the secrets of a cluster
    status, dashboard              show the health of a cluster
    upgrade, upgrade_check         show the version of the classes, and test a new class
    snapshot, wal, recover         work with data directories and backups
    sim                            tests a class on simulated clusters
    certs, revoke                  create certificates and tokens, and lock a client out
    completion                     prints a script for the shell

Several commands share `connection` (the options for address, TLS and token), `output`
(tables and JSON) and `remote` (stubs made from a server's description, arguments parsed from text).
`streams` escapes the control characters in all output.
`guarded_command` and `guard` run a user's command, and stop it when its lock is lost.
`dead_letters` has the arguments and output that `queue` and `actors` share.
`wal_entries` describes log entries for `wal`.
`http_server` serves all commands that speak HTTP. `reloading` watches the source files for
--reload, and `supervisor` runs the processes of `worker` and `serve`.

The docstring of a command is its `--help`, and the source of docs/reference/cli.md. The package
needs `liferaft[cli]`; importing it does not import cyclopts or rich.
"""
