"""The settings of one node, and their checks."""

import math
from typing import Final

import msgspec

from liferaft.cluster.divergence import COMPARE_INTERVAL
from liferaft.cluster.engine.snapshots import SnapshotPolicy, checked_policy
from liferaft.errors import ConfigurationError
from liferaft.raft.config import RaftConfig
from liferaft.raft.types import Configuration, NodeId
from liferaft.rpc.transport.address import parse_address
from liferaft.rpc.transport.tls import Tls
from liferaft.storage.wal.log import SEGMENT_BYTES

CLUSTER_NAME_DEFAULT = "liferaft"

SEGMENT_BYTES_MIN = 4 * 1024
"""The smallest allowed log segment: the size of one block on most file systems."""

SEGMENT_BYTES_MAX = 1024 * 1024 * 1024
"""The largest allowed log segment. A starting node reads each segment into memory as a whole."""

WAIT_DEFAULT: Final = 0.3
"""The default for `wait_max`, in seconds: short enough for the renewal of a lease."""


class NodeConfig(msgspec.Struct, frozen=True):
    """The settings of one node.

    - `node_id`: the name of the node. A cluster never uses a name twice.
    - `peers`: the addresses at which nodes and clients reach the initial members, this node
      included.
    - `data`: the data directory, which no other node may use.
    - `listen`: the address at which the node listens; by default its address in `peers`.
    - `is_joining`: whether the node waits to be added to a running cluster. `peers` then has this
      node and some of the members.
    - `contacts`: the addresses at which the node asks to be added; see `startup.with_auto_join`.
    - `replaces`: the voter whose place the node asks for there, or "".
    - `cluster_name`: the name of the cluster.
    - `segment_bytes`: the size of the files of the log.
    - `snapshots`: when snapshots are taken.
    - `wait_max`: seconds that a command may wait in the queue; commands that would wait longer
      wait in their stubs instead.
    - `compare_interval`: seconds of log time between two comparisons of the replicas, 0 for none.
      It must be the same on all nodes. A large state is compared less often.
    - `tls`: keys and certificates for connections between nodes and with clients.
    - `insecure`: whether the node may listen on non-loopback addresses, and send its token to them,
      without TLS. It then needs no check of its clients either.
    - `tokens`: the file with the tokens that the node accepts (`liferaft.Tokens.from_file`).
    - `token`: the file with the node's own token, which needs the role "peer" on the other nodes.
    - `former_names`: the objects that the node no longer hosts under their stored names, each with
      its new name, or with "" if its state is to be deleted.

    With two settings an operator decides how to continue when no node can apply an entry:

    - `accepts_changed_code`: whether this node executes commands that were written for a different
      version of the hosted classes or another environment, and keeps a state or a replay that
      differs. Its start also skips the checks of `upgrades.dry_run` and `upgrades.unstorable`.
    - `skipped_entry`: a command that is not executed, such as "7", or "7.2" for the second of
      several commands in entry 7.
    """

    node_id: NodeId
    peers: dict[NodeId, str]
    data: str
    listen: str = ""
    is_joining: bool = False
    contacts: tuple[str, ...] = ()
    replaces: NodeId = ""
    cluster_name: str = CLUSTER_NAME_DEFAULT
    raft: RaftConfig = msgspec.field(default_factory=RaftConfig)
    segment_bytes: int = SEGMENT_BYTES
    snapshots: SnapshotPolicy = msgspec.field(default_factory=SnapshotPolicy)
    wait_max: float = WAIT_DEFAULT
    compare_interval: float = COMPARE_INTERVAL
    tls: Tls | None = None
    insecure: bool = False
    tokens: str = ""
    token: str = ""
    former_names: dict[str, str] = {}
    accepts_changed_code: bool = False
    skipped_entry: str = ""

    @property
    def address(self) -> str:
        """The address at which the node listens."""
        return self.listen or self.peers[self.node_id]

    @property
    def is_authenticating(self) -> bool:
        """Whether the node knows its clients by certificates or tokens."""
        return bool(self.tokens or (self.tls is not None and self.tls.authority))

    @property
    def is_token_exposed(self) -> bool:
        """Whether the node has a token that it must not send to another machine."""
        return bool(self.token) and self.tls is None and not self.insecure

    @property
    def configuration(self) -> Configuration:
        """The first configuration: all nodes in `peers` vote. Empty for a node that is joining."""
        return Configuration(voters=() if self.is_joining else tuple(sorted(self.peers)))


def checked(config: NodeConfig) -> NodeConfig:
    """Return `config` unchanged, or raise `ConfigurationError` or `AddressError`."""
    if config.node_id not in config.peers:
        known = ", ".join(sorted(config.peers)) or "none"
        raise ConfigurationError(
            f"node {config.node_id!r} is not among the peers ({known}): "
            "name every node of the cluster, this one included"
        )
    if not SEGMENT_BYTES_MIN <= config.segment_bytes <= SEGMENT_BYTES_MAX:
        raise ConfigurationError(
            f"segment_bytes is {config.segment_bytes}: give {SEGMENT_BYTES_MIN} to "
            f"{SEGMENT_BYTES_MAX}"
        )
    checked_policy(config.snapshots)
    wait_max = config.wait_max
    if not (math.isfinite(wait_max) and wait_max > 0):
        raise ConfigurationError(f"wait_max must be a positive number of seconds, not {wait_max}")
    if not 0 <= config.compare_interval < math.inf:
        raise ConfigurationError(
            f"compare_interval is {config.compare_interval}: give seconds, or 0 for never"
        )
    addresses = [str(parse_address(address)) for address in config.peers.values()]
    if len(set(addresses)) != len(addresses):
        raise ConfigurationError("two peers have the same address: give each node its own")
    parse_address(config.address)
    return config
