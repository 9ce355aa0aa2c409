"""`NodeSettings`: the one declaration of the settings of a node.

Each field is an option of `liferaft node`, an argument of `liferaft.Node`, a variable and a key of
the configuration file. Its docstring is the help of the option.

A client needs these names to tell them from misspelled ones in a file that it shares with a node.
So this module imports no code of a node, and spells out the defaults.
"""

from dataclasses import dataclass
from pathlib import PurePath
from typing import Final, Literal

from liferaft.errors import ConfigurationError


@dataclass(frozen=True, kw_only=True)
class NodeSettings:
    """The settings of a node as users write them."""

    id: str
    """Name of this node."""

    peers: str
    """Names and addresses of all nodes, including this one, for example
    n1=10.0.0.1:7400,n2=10.0.0.2:7400,n3=10.0.0.3:7400. At the first start these nodes form the
    cluster as soon as all of them run. Later the list only supplies addresses; use `liferaft
    member` to add and remove members."""

    data: str
    """Data directory of this node. It is created if it does not exist."""

    object: list[str] | None = None
    """Class to host, as NAME=module:Class, or module:Class to use the class name. Repeat the option
    for several; without it, the node hosts the recipes. All nodes of a cluster must host the same
    objects."""

    recipes: bool = False
    """Host the recipes (locks, key-value store, queues and others) in addition to --object."""

    remove_object: list[str] | None = None
    """Name of an object that the cluster no longer hosts. Its state and its timers are deleted when
    a majority of the nodes runs with this option. See
    docs/guides/operations/rolling-upgrades.md."""

    rename_object: list[str] | None = None
    """OLD=NEW gives the state of the object OLD to the hosted object NEW, when a majority of the
    nodes runs with this option."""

    listen: str = ""
    """Address to listen on; by default this node's address in --peers."""

    join: bool = False
    """Join a running cluster: wait until `liferaft member add` adds this node. --peers then
    contains this node and some members. Only the first start needs this option."""

    auto_join: bool = False
    """If the data directory is empty and the nodes in --peers have a cluster, join it without
    `liferaft member add`. A node that has lost its disk gets a new name, and replaces its old
    member. See docs/guides/operations/docker-and-kubernetes.md."""

    replaces: str = ""
    """With --auto-join: name of a voter that is removed when this node has caught up."""

    http_listen: str = ""
    """Address for /metrics, /livez and /readyz over HTTP, such as 0.0.0.0:7500. They need no token.
    See docs/guides/operations/monitoring.md."""

    backup_directory: str = ""
    """Directory into which this node writes backups of the cluster's state."""

    backup_interval: float = 3600.0
    """Seconds between two backups."""

    backup_keep: int = 24
    """Number of backups to keep. The node deletes its older ones."""

    cluster: str = "liferaft"
    """Name of the cluster. After `liferaft recover`, pass the new name."""

    segment_bytes: int = 64 * 1024 * 1024
    """Size of a log file in bytes."""

    snapshot_entries: int = 100_000
    """Take a snapshot after this number of commands, and then delete older log entries."""

    snapshot_log_bytes: int = 64 * 1024 * 1024
    """Also take a snapshot after this number of bytes in the log."""

    keep_entries: int = 5_000
    """Number of log entries to keep although a snapshot covers them, so that followers that are
    slightly behind can catch up without the snapshot. At most 64 MiB of them are kept."""

    compare_interval: float = 60.0
    """Interval in seconds at which the nodes compare their states; a node that differs copies
    the state of the others. A large state is compared less often, unless the interval is below 60.
    0 disables the comparison. Must be equal on all nodes."""

    wait_max: float = 0.3
    """Maximum queueing delay of a command in seconds. If a command would be queued for longer, the
    leader refuses it, and the client automatically resends it later, until the call's deadline. See
    docs/reference/limits.md."""

    profile: Literal["default", "lan", "wan"] = "default"
    """Election timeout: 1 s (default), 0.1 s (lan) or 3 s (wan). Must be equal on all nodes."""

    log_level: Literal["debug", "info", "warning", "error"] = "info"
    """Lowest level of log messages on stderr. "info" reports changes of the leader, the members and
    the disk. See docs/guides/operations/monitoring.md."""

    log_format: Literal["text", "json"] = "text"
    """With "json", each log message is a JSON object on one line."""

    loss: float = 0.0
    """For tests: probability that a frame that this node sends is dropped, from 0 to 1."""

    delay_max: float = 0.0
    """For tests: maximum random delay of the frames that this node sends, in seconds."""

    duplicate: float = 0.0
    """For tests: probability that a frame that this node sends is duplicated, from 0 to 1."""

    seed: int = 0
    """For tests: random seed of --loss, --delay-max and --duplicate."""

    control: str = ""
    """For tests: address, such as unix:/tmp/n1.sock, at which other processes can change the faults
    of this node's connections."""

    tls_certificate: str = ""
    """File with the certificate of this node (PEM), which enables TLS. The node reloads it when it
    changes."""

    tls_key: str = ""
    """File with the key of the certificate (PEM)."""

    tls_authority: str = ""
    """File with the certificate authority (PEM) that must have signed the certificates of all
    clients and nodes."""

    tokens: str = ""
    """File with the digests of the accepted tokens, from `liferaft certs token --file`. With it,
    each client needs a token, or a certificate with a role. Nodes need the role peer, and `liferaft
    member` needs the role admin."""

    token_file: str = ""
    """File with the token that this node sends to the other nodes."""

    insecure: bool = False
    """Allow listening on an address that other machines can reach without TLS, or without a check
    of the clients. Anyone who reaches the address can then make calls."""

    accept_changed_code: bool = False
    """Execute log entries that no node has executed yet, although the hosted classes or their
    environment have changed since the entries were written. Use it only if a log message asks for
    it, and first try to start one node with the old code, which loses nothing. With this option,
    results may change, and an acknowledged call is lost if its method was renamed or now fails. The
    node also continues after a replay that gave other results, and starts although the migration
    fails on its snapshot, or the old code could not store its state.
    See docs/guides/operations/stuck-commands.md."""

    skip_entry: str = ""
    """Skip this command, which no node can execute: a log index such as 7, or 7.2 for the second of
    several commands in entry 7. Use it only if a log message names the entry. If the command runs
    out of memory, first give the nodes more memory. The changes of a skipped command are lost. See
    docs/guides/operations/stuck-commands.md."""


PATHS: Final = (
    "data",
    "tls_certificate",
    "tls_key",
    "tls_authority",
    "tokens",
    "token_file",
    "backup_directory",
)
"""The settings that are paths. In a configuration file, they are relative to its directory."""

_NEVER_EMPTY: Final = (
    "address",
    "peers",
    "cluster",
    "config",
    "data",
    "listen",
    "tokens",
    "tls_certificate",
    "tls_authority",
)
"""The settings whose absence weakens access, or chooses another cluster or other data."""

MEMORY: Final = ":memory:"
"""As the argument `data` of `liferaft.Node`, this text makes a node that stores nothing."""


def refuse_empty(name: str, value: object, source: str) -> None:
    """Raise `ConfigurationError` for an empty value, as an unset variable leaves it."""
    if name in _NEVER_EMPTY and value == "":
        raise ConfigurationError(
            f"{name} is empty in {source}, perhaps because a variable was not set. Nothing was"
            " executed. Give it a value, or remove it if you want none or the default"
        )


def refuse_memory(data: str) -> None:
    """Raise `ConfigurationError` if the path of a data directory was meant as `MEMORY`.

    A forgotten variable or line of a file must not make a node lose its data at each restart.
    """
    if PurePath(data).name.strip().lower() == MEMORY:
        raise ConfigurationError(
            f"data is {data!r}, but needs a directory here. Nothing was changed. Only the exact"
            f' argument data="{MEMORY}" of liferaft.Node keeps the state in memory'
        )
