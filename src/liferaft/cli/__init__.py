"""The command `liferaft`: one module per subcommand.

`main` lists the subcommands, runs them and reports errors; `exits` defines the exit statuses.

    call, describe, shell, http    work with any server, without its interface
    run_node, member, demo         run and change clusters; `transfer` is in member
    status                         reports the health of a cluster
    upgrade                        shows or holds the version of the classes, and tests a new class
    snapshot, wal, recover         work with data directories and backups
    sim, check                     are for tests
    certs                          creates certificates and tokens

Several commands share `connection` (TLS and token options, finding the leader) and `remote` (stubs
made from a server's description, arguments parsed from text).

The docstring of a command is its `--help`, and the source of docs/reference/cli.md. The package
needs `liferaft[cli]`; importing it does not import cyclopts or rich.
"""
