"""The settings of nodes and clients, from arguments, variables and a configuration file.

Each field of `NodeSettings` and `ClientSettings` has the same name in all sources. For example,
`log_level` is the option `--log-level`, a keyword argument of `liferaft.Node`, the variable
LIFERAFT_LOG_LEVEL, and a key of the file. Arguments override variables, and variables override the
file. One file can hold both kinds of settings.
"""

import difflib
import os
import tomllib
from collections.abc import Mapping
from dataclasses import dataclass, fields
from pathlib import Path
from typing import Any, Final, Literal, TypeAlias

import msgspec
from msgspec.structs import replace

from liferaft.cluster.config import CLUSTER_ID_DEFAULT, NodeConfig, checked, parse_peers
from liferaft.cluster.divergence import COMPARE_INTERVAL
from liferaft.cluster.engine.snapshots import SnapshotPolicy
from liferaft.errors import ConfigurationError
from liferaft.raft.config import PROFILES, RaftConfig
from liferaft.rpc.server.access import read_token
from liferaft.storage.wal.log import SEGMENT_BYTES
from liferaft.transport.leaky import Leak
from liferaft.transport.tls import Tls, tls_from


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
    a majority runs with this option. See docs/guides/upgrades.md."""

    rename_object: list[str] | None = None
    """OLD=NEW gives the state of the object OLD to the hosted object NEW, when a majority runs with
    this option."""

    listen: str = ""
    """Address to listen on; by default this node's address in --peers."""

    join: bool = False
    """Join a running cluster: wait until `liferaft member add` adds this node. --peers then
    contains this node and some members. Only the first start needs this option."""

    auto_join: bool = False
    """If the data directory is empty and the nodes in --peers have a cluster, join it without
    `liferaft member add`. A node that has lost its disk gets a new name, and replaces its old
    member. See docs/guides/kubernetes.md."""

    replaces: str = ""
    """With --auto-join: name of a voter that is removed when this node has caught up."""

    http_listen: str = ""
    """Address for /metrics, /livez and /readyz over HTTP, such as 0.0.0.0:7500. They need no token.
    See docs/guides/operations.md."""

    etcd_listen: str = ""
    """Address for the etcd v3 API, such as 127.0.0.1:2379. It uses the node's TLS settings. See
    docs/guides/etcd.md."""

    backup_directory: str = ""
    """Directory into which this node writes backups of the cluster's state."""

    backup_interval: float = 3600.0
    """Seconds between two backups."""

    backup_keep: int = 24
    """Number of backups to keep. The node deletes its older ones."""

    cluster: str = CLUSTER_ID_DEFAULT
    """Name of the cluster. After `liferaft recover`, pass the new name."""

    segment_bytes: int = SEGMENT_BYTES
    """Size of a log file in bytes."""

    snapshot_entries: int = SnapshotPolicy().entries
    """Take a snapshot after this number of log entries, and then delete older entries."""

    snapshot_log_bytes: int = SnapshotPolicy().log_bytes
    """Also take a snapshot after this number of bytes in the log."""

    keep_entries: int = RaftConfig().keep_entries
    """Number of log entries to keep although a snapshot covers them, so that followers that are
    slightly behind can catch up without the snapshot."""

    compare_interval: float = COMPARE_INTERVAL
    """Interval in seconds at which the nodes compare their states; a node that differs copies
    the state of the others. 0 disables the comparison. Must be equal on all nodes."""

    lease_clock_error: float | None = None
    """Enable reads="lease", which the leader answers without a round of heartbeats. The value is
    the largest relative difference between the clock rates of two nodes, for example 0.1; a larger
    difference can cause stale reads. Must be equal on all nodes. See docs/explanation/reads.md."""

    wait_max: float | None = None
    """Maximum queueing delay of a command in seconds; the node refuses commands that would wait
    longer. By default the election timeout of --profile, and at least 0.25. See
    docs/reference/limits.md."""

    profile: Literal["default", "lan", "wan"] = "default"
    """Election timeout: 0.3 to 0.6 s (default), 0.1 to 0.2 s (lan) or 1.5 to 3 s (wan). Must be
    equal on all nodes."""

    log_level: Literal["debug", "info", "warning", "error"] = "info"
    """Lowest level of log messages on stderr. "info" reports changes of the leader, the members and
    the disk. See docs/guides/operations.md."""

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
    """Allow listening without TLS on an address that other machines can reach. They can then read
    the traffic and make calls."""

    accept_changed_code: bool = False
    """Execute log entries that no node has executed yet, although the hosted classes or their
    environment have changed since the entries were written. Use it only if a log message asks for
    it. See docs/guides/upgrades.md."""

    skip_entry: int = 0
    """Skip the command at this log index, which no node can execute. Use it only if a log message
    asks for it."""

    def node_config(self) -> NodeConfig:
        """Return the checked configuration; raises `ConfigurationError` or `AddressError`."""
        if self.skip_entry < 0:
            raise ConfigurationError(f"--skip-entry is {self.skip_entry}: give a log index")
        if not (self.backup_interval >= 1 and self.backup_keep >= 1):
            raise ConfigurationError("--backup-interval and --backup-keep must be at least 1")
        if self.replaces and not self.auto_join:
            raise ConfigurationError("--replaces needs --auto-join")
        former_names = dict.fromkeys(self.remove_object or (), "")
        for each in self.rename_object or ():
            old, _, former_names[old] = each.partition("=")
            if not (old and former_names[old]):
                raise ConfigurationError(f"--rename-object is {each!r}: give OLD=NEW")
        config = NodeConfig(
            former_names=former_names,
            node_id=self.id,
            peers=dict(parse_peers(self.peers)),
            data=str(Path(self.data)),
            listen=self.listen,
            is_joining=self.join,
            cluster_id=self.cluster,
            segment_bytes=self.segment_bytes,
            raft=replace(
                PROFILES[self.profile],
                keep_entries=self.keep_entries,
                lease_clock_error=self.lease_clock_error,
            ),
            snapshots=SnapshotPolicy(
                entries=self.snapshot_entries, log_bytes=self.snapshot_log_bytes
            ),
            wait_max=self.wait_max,
            compare_interval=self.compare_interval,
            tls=tls_from(self.tls_certificate, self.tls_key, self.tls_authority),
            is_insecure=self.insecure,
            tokens=self.tokens,
            token=self.token_file,
            accepts_changed_code=self.accept_changed_code,
            skipped_entry=self.skip_entry,
        )
        return checked(config)

    def leak(self) -> Leak:
        """Return the faults for the frames that the node sends."""
        return Leak(loss=self.loss, delay_max=self.delay_max, duplicate=self.duplicate)


@dataclass(frozen=True, kw_only=True)
class ClientSettings:
    """How a client reaches a cluster or a server."""

    address: str = ""
    """Address of the server or of the nodes: 127.0.0.1:7400, unix:/path, or several separated by
    commas. By default the addresses of the setting peers, or the cluster of `liferaft up`."""

    timeout: float = 10.0
    """Time limit for connecting and for each call, in seconds. Streams have no limit."""

    tls: bool = False
    """Use TLS, and trust the certificate authorities of this system."""

    tls_authority: str = ""
    """Use TLS, and trust only the certificate authority in this file (PEM)."""

    tls_certificate: str = ""
    """File with the client certificate, if the server requires one (PEM)."""

    tls_key: str = ""
    """File with the key of the client certificate (PEM)."""

    tls_name: str = ""
    """Host name in the server's certificate, if it differs from the address."""

    token_file: str = ""
    """File with the token for the server. By default the variable LIFERAFT_TOKEN is used."""

    insecure: bool = False
    """Allow sending the token without TLS to another machine."""

    def credentials(self) -> Tls | None:
        """Return the TLS settings, or None for a connection without TLS."""
        found = tls_from(self.tls_certificate, self.tls_key, self.tls_authority, self.tls_name)
        return Tls() if found is None and self.tls else found

    def token(self) -> str:
        """Return the token, or "" if there is none; raises `ConfigurationError`."""
        if self.token_file:
            return read_token(self.token_file)
        return os.environ.get(TOKEN_VARIABLE, "")


CONFIG_VARIABLE: Final = "LIFERAFT_CONFIG"
"""The environment variable with the path of the configuration file."""

TOKEN_VARIABLE: Final = "LIFERAFT_TOKEN"  # noqa: S105 - a name, not a secret
"""The environment variable with a client's token. A token is never a command-line option, because
other users can list the arguments of processes."""

CONFIG_DEFAULT: Final = "liferaft.toml"

ADDRESS_DEFAULT: Final = "127.0.0.1:7401,127.0.0.1:7402,127.0.0.1:7403"

_NODE_TYPES: Final = {field.name: field.type for field in fields(NodeSettings)}
_CLIENT_TYPES: Final = {field.name: field.type for field in fields(ClientSettings)}
_TYPES: Final = _NODE_TYPES | _CLIENT_TYPES
_PATHS: Final = (
    "data",
    "tls_certificate",
    "tls_key",
    "tls_authority",
    "tokens",
    "token_file",
    "backup_directory",
)

ConfigPath: TypeAlias = str | os.PathLike[str] | None


def find_config(config: ConfigPath) -> ConfigPath:
    """Return `config`, or the file of LIFERAFT_CONFIG, or `CONFIG_DEFAULT` if that file exists."""
    default = CONFIG_DEFAULT if Path(CONFIG_DEFAULT).exists() else None
    return config or os.environ.get(CONFIG_VARIABLE) or default


def read_settings(config: ConfigPath, **arguments: object) -> dict[str, Any]:
    """Return a node's settings that the file `config`, the environment and `arguments` contain.

    Empty variables and arguments that are None count as missing. Raises `ConfigurationError` for an
    unknown name, a value of the wrong type, or a file that cannot be read.
    """
    return _read(config, arguments, _NODE_TYPES)


def read_client_settings(config: ConfigPath, **arguments: object) -> dict[str, Any]:
    """Return the settings of a client, which always contain an address; see `read_settings`."""
    settings = _read(config, arguments, _CLIENT_TYPES | {"peers": str})
    peers = settings.pop("peers", "")
    if not settings.get("address"):
        addresses = dict(parse_peers(peers)).values() if peers else [ADDRESS_DEFAULT]
        settings["address"] = ",".join(addresses)
    return settings


def environment_without_settings() -> dict[str, str]:
    """Return the environment for a node that must take its settings only from its options."""
    hidden = set(map(_variable_of, _NODE_TYPES))
    kept = {name: value for name, value in os.environ.items() if name not in hidden}
    return kept | {CONFIG_VARIABLE: os.devnull}


def _read(
    config: ConfigPath, arguments: Mapping[str, object], types: Mapping[str, Any]
) -> dict[str, Any]:
    in_file = _read_file(Path(config)) if config else {}
    settings = {name: value for name, value in in_file.items() if name in types}
    for name in types:
        if text := os.environ.get(_variable_of(name)):
            source = f"the environment variable {_variable_of(name)}"
            settings[name] = _converted(name, text, source, types)
    for name, value in arguments.items():
        if value is not None:
            settings[name] = _converted(name, value, "the arguments", types)
    return settings


def _variable_of(name: str) -> str:
    return f"LIFERAFT_{name.upper()}"


def _read_file(path: Path) -> dict[str, Any]:
    try:
        table = tomllib.loads(path.read_text(encoding="utf-8"))
    except OSError as error:
        raise ConfigurationError(
            f"the configuration file {path} cannot be read: {error.strerror}"
        ) from error
    except ValueError as error:
        raise ConfigurationError(f"{path} is not a valid TOML file: {error}") from error
    settings: dict[str, Any] = {}
    for key, value in table.items():
        name = key.replace("-", "_")
        if name in settings:
            raise ConfigurationError(f"{path} sets {name} twice: remove one of the lines")
        settings[name] = _converted(name, value, str(path), _TYPES)
        if name in _PATHS and value:
            # A node that is started from another directory must still find its data.
            settings[name] = str(path.parent / value)
    return settings


def _converted(name: str, value: object, source: str, types: Mapping[str, Any]) -> object:
    """Return the value with the type of its setting."""
    if name not in types:
        nearest = difflib.get_close_matches(name, types, n=1)
        advice = f"did you mean {nearest[0]}?" if nearest else "see `liferaft node --help`"
        raise ConfigurationError(f"unknown setting {name!r} in {source}: {advice}")
    if isinstance(value, os.PathLike):
        value = os.fspath(value)
    elif name == "peers" and isinstance(value, Mapping):
        if misplaced := [key for key in value if key.replace("-", "_") in _TYPES]:
            raise ConfigurationError(
                f"the setting {misplaced[0]} is inside the table [peers] in {source}: move it above"
            )
        value = ",".join(f"{node}={address}" for node, address in value.items())
    elif name == "address" and isinstance(value, list):
        value = ",".join(map(str, value))
    elif name.endswith("object") and isinstance(value, str):
        value = value.replace(",", " ").split()
    if name == "data" and value == "":
        raise ConfigurationError(f"data is empty in {source}: give a directory")
    try:
        return msgspec.convert(value, types[name], strict=False)
    except msgspec.ValidationError as error:
        raise ConfigurationError(f"{name} is {value!r} in {source}: {error}") from error
