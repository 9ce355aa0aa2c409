"""The interface `NodeAdmin`, through which operators ask for the status and change the members."""

from collections import Counter
from typing import Final, Literal, Protocol

import msgspec

from liferaft.errors import ChangeRefused
from liferaft.raft.types import NodeId
from liferaft.rpc.schema.interface import raises, role

ADMIN_OBJECT: Final = "_node"


class VersionStatus(msgspec.Struct, frozen=True):
    """The versions of the hosted classes (docs/guides/upgrades.md).

    - `active`: the active version, by object name.
    - `newest`: the highest `liferaft_version` that a member is known to run, by object name.
    - `held_back_by`: the members that keep the version from rising, because they are unreachable
      or do not run the newest class. Only the leader knows them.
    - `is_held`: whether `liferaft upgrade --hold` keeps the version from rising.
    - `environment`: this node's versions of Python and of the distributions that the classes use,
      and the checksums of their constants.
    - `is_environment_mixed`: whether the environments of the members differ.
    """

    active: dict[str, int] = {}
    newest: dict[str, int] = {}
    held_back_by: tuple[NodeId, ...] = ()
    is_held: bool = False
    environment: dict[str, str] = {}
    is_environment_mixed: bool = False


class NodeStatus(msgspec.Struct, frozen=True):
    """One node's view of the cluster, which may be outdated. Indexes are as in the Raft paper.

    - `compared_index`: the last entry after which the state was found equal to that of a majority
      since the node started, 0 if there was no comparison yet.
    - `address`: the address of the node for other nodes, and `leader_address` that of the leader.
    - `members`: the members in the node's log; empty while it waits to be added.
    - `cluster`: the identity of its cluster, empty while it belongs to none.
    - `problem`: why the node cannot apply committed entries, empty while it can.
    - `reach`: why the node knows no leader, and which voters it reaches; empty if it knows one.
    - `log_time`: log time at the last applied entry, in seconds.
    - `pending_timers`: the number of timers that have neither run nor been cancelled.
    - `waiting_queries`: the number of waiting and watched queries on this node.
    - `disk_problem`: why the node does not store new entries, empty while it does.
    - `snapshot_problem`: why the node's last snapshot has failed, empty if it has not.
    - `difference`: the attributes in which the replicas differed recently, empty if they did not.
    - `revoked`: the names of the certificates and tokens that the cluster refuses.
    - `token_name`: the name of the token that the node presents, empty if it has none.
    """

    node_id: NodeId
    cluster_id: str
    role: str
    current_term: int
    leader: NodeId | None
    commit_index: int
    applied_index: int
    last_index: int
    compared_index: int = 0
    address: str = ""
    leader_address: str = ""
    members: tuple[NodeId, ...] = ()
    cluster: str = ""
    problem: str = ""
    reach: str = ""
    disk_problem: str = ""
    snapshot_problem: str = ""
    difference: str = ""
    log_time: float = 0.0
    pending_timers: int = 0
    waiting_queries: int = 0
    versions: VersionStatus = msgspec.field(default_factory=VersionStatus)
    revoked: tuple[str, ...] = ()
    token_name: str = ""


class QueryCounts(msgspec.Struct):
    """Counters that the dispatchers of a node update, for its status and metrics.

    `answered` counts the answered queries by read mode. `waiting` is the number of queries that
    wait for a change of the state. `refused_commands` counts the refusals because of overload.
    """

    answered: Counter[str] = msgspec.field(default_factory=Counter)
    waiting: int = 0
    refused_commands: int = 0


class StateDigest(msgspec.Struct, frozen=True):
    """The digest of the state after the entry `applied_index`.

    If two nodes have the same `applied_index` and different digests, a replica has diverged.
    """

    applied_index: int
    digest: str


ADMIN_ROLE: Final = "admin"
"""The role that a client needs to call `NodeAdmin`, if the node uses token authentication."""


MemberState = Literal[
    "up to date", "behind", "stopped applying", "unreachable", "never answered", "unknown"
]


class Member(msgspec.Struct, frozen=True):
    """One member of a cluster as its leader sees it.

    `kind` is "voter", "learner", "joining" (a learner that becomes a voter once it has caught up)
    or "leaving" (a voter until the present change is done). `match_index` is the last entry that
    its log shares with the leader's. `silence` is the number of seconds since the leader sent the
    last heartbeat that the member answered, or since the leader was elected if it answered none.

    `state` is one of:

    - "up to date": the member's log lags only slightly behind the leader's, if at all. `problem`
      is not empty if its last snapshot has failed;
    - "behind": it answers, and `match_index` is well below the leader's `commit_index`, or its
      disk is full or slow, in which case `problem` says so;
    - "stopped applying": its log is complete, and it cannot apply an entry; `problem` says why;
    - "unreachable": it has not answered for `silence` seconds;
    - "never answered": it was added and has never taken part;
    - "unknown": the leader was elected a moment ago, or the node that answers is not the leader.
      Then `silence` is None and `match_index` is 0.
    """

    node_id: NodeId
    address: str
    kind: str
    is_leader: bool
    match_index: int
    silence: float | None
    state: MemberState = "unknown"
    problem: str = ""
    has_answered: bool = True
    """Whether the member has answered the current leader. If not, `silence` is a lower bound."""


class Membership(msgspec.Struct, frozen=True):
    """The members of a cluster.

    `spare` is the number of voters that may fail while the cluster can still write. Only voters
    that are up to date are counted; the number is negative if they are not a majority. It is None
    if the node that was asked does not lead, because only the leader knows it.
    """

    members: tuple[Member, ...]
    leader: NodeId | None
    spare: int | None
    commit_index: int = 0


class TakenSnapshot(msgspec.Struct, frozen=True):
    """A stored snapshot of the state up to the entry `index` of the term `term`."""

    index: int
    term: int
    size_bytes: int
    checksum: int


@role(ADMIN_ROLE)
class NodeAdmin(Protocol):
    """Administration of a node. Only the leader changes anything; other nodes refuse.

    A change raises `ChangeRefused` if another one is in progress. Removing a node is also refused
    if the cluster tolerates a failed voter now, but would not afterwards. `is_forced` skips this
    check. No change may revoke the certificate or token of a running member or of the new node.
    """

    async def members(self) -> Membership:
        """Return the members; only the leader knows their states."""

    @raises(ChangeRefused)
    async def add(
        self, node_id: NodeId, address: str, *, is_learner: bool, replaces: NodeId
    ) -> None:
        """Add a node that was started with `--join`, and return when it is a learner.

        It becomes a voter as soon as it has caught up, and then takes the place of the voter
        `replaces`, if that is not empty. With `is_learner` it stays a learner. The leader first
        connects to the node: if no node with this name waits at the address, nothing changes.
        """

    @role(ADMIN_ROLE, "peer")
    @raises(ChangeRefused)
    async def join(self, node_id: NodeId, address: str, *, replaces: NodeId) -> None:
        """Add a node as `add` does, in place of the members at its address; see `--auto-join`.

        If no voter has this address, the node takes the place of `replaces`, if that is a voter.
        """

    @raises(ChangeRefused)
    async def remove(self, node_id: NodeId, *, is_forced: bool) -> None:
        """Remove a node, which may be the leader, and revoke its name; return when that is done."""

    @raises(ChangeRefused)
    async def revoke(self, name: str) -> None:
        """Refuse the certificates and tokens with this name for good; return when it commits."""

    @raises(ChangeRefused)
    async def promote(self, node_id: NodeId) -> None:
        """Make a learner a voter as soon as it has caught up; return when the request commits."""

    @raises(ChangeRefused)
    async def prioritize(self, node_id: NodeId, priority: int) -> None:
        """Set the priority of a voter: the available voter with the highest priority leads."""

    @raises(ChangeRefused)
    async def transfer(self, target: NodeId) -> None:
        """Hand over leadership to `target`, or to the most suitable voter if it is empty."""

    @raises(ChangeRefused)
    async def hold_version(self, *, is_held: bool) -> None:
        """Block version upgrades if `is_held`, or allow them again. The setting is replicated."""

    @raises(ChangeRefused)
    async def take_snapshot(self) -> TakenSnapshot:
        """Store a snapshot of the state with all acknowledged writes; only on the leader.

        The file can be read from this node until two newer snapshots exist. The node keeps it
        longer if a client is still reading it.
        """

    async def read_snapshot(self, index: int, term: int, offset: int, length: int) -> bytes | None:
        """Return a piece of a snapshot's file, None if the file is deleted.

        The piece has at most `length` bytes, and fits in one frame.
        """

    # Peers may call this method too: the leader requests the status of members and of new nodes.
    @role(ADMIN_ROLE, "peer")
    async def status(self) -> NodeStatus:
        """Return the node's view of itself and of the cluster."""

    async def digest(self) -> StateDigest:
        """Return the digest of the whole state. This takes time in proportion to its size."""

    async def state(self, name: str) -> bytes:
        """Return the state of one object on this node as MessagePack; it may be stale.

        Raises `NoSuchObject` if the node does not host it.
        """
