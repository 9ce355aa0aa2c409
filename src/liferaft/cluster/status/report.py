"""The report of one node: its status, figures and recent events. It needs no role to read it.

A report contains no arguments, results or state of the hosted objects. Times are in seconds, and
counters begin at 0 when the node starts.
"""

from bisect import bisect_left
from typing import Final, Literal, Protocol

import msgspec

from liferaft.raft.types import NodeId
from liferaft.rpc.schema.interface import idempotent

NODE_OBJECT: Final = "_node"
STATUS_OBJECT: Final = "_status"

BUCKETS: Final = (
    *(0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05),
    *(0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0),
)
"""The upper bounds of a histogram's buckets. One more bucket takes all greater values."""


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
    cluster_name: str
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


class Histogram(msgspec.Struct):
    """Durations: their number in each of the `BUCKETS`, and their sum."""

    counts: list[int] = msgspec.field(default_factory=lambda: [0] * (len(BUCKETS) + 1))
    seconds: float = 0.0

    def observe(self, seconds: float, count: int = 1) -> None:
        """Add a duration `count` times."""
        self.counts[bisect_left(BUCKETS, seconds)] += count
        self.seconds += seconds * count

    def copy(self) -> "Histogram":
        """Return a histogram that later observations do not change."""
        return Histogram(list(self.counts), self.seconds)

    def quantile(self, fraction: float, since: "Histogram") -> float | None:
        """Estimate a quantile of the durations that were added after `since`; None without any.

        Like Prometheus, this assumes that the durations in a bucket are evenly distributed.
        """
        added = [now - before for now, before in zip(self.counts, since.counts, strict=True)]
        rank = fraction * sum(added)
        for count, lower, upper in zip(added, (0, *BUCKETS), (*BUCKETS, BUCKETS[-1]), strict=True):
            if 0 < rank <= count:
                return lower + (upper - lower) * rank / count
            rank -= count
        return None


class MethodFigures(msgspec.Struct, frozen=True):
    """The executions of one method on one node. Every node executes each command.

    `errors` counts the exceptions that the interface does not declare.
    """

    object: str
    method: str
    is_query: bool
    calls: int
    errors: int
    seconds: float


class Link(msgspec.Struct, frozen=True):
    """The last request of a node to the member `node_id`: its duration, or why it has failed."""

    node_id: str
    round_trip: float | None
    problem: str = ""


class BackupFigures(msgspec.Struct, frozen=True):
    """The scheduled backups of a node. `problem` says why the last attempt has failed.

    `is_missing` is True if the node has executed a command, and has no backup in its directory.
    """

    directory: str
    newest_wall: float | None = None
    problem: str = ""
    interval: float | None = None
    is_missing: bool = False


class NodeFigures(msgspec.Struct, frozen=True, kw_only=True):
    """The measurements of one node. docs/reference/metrics.md describes the matching metrics.

    - `uptime`: seconds since the start, on the node's monotonic clock. Rates are computed with it.
    - `not_ready`: why `/readyz` fails; empty if the node is ready.
    - `commands`: the commands that this node has appended as the leader, and applied.
    - `queries`: the answered queries by kind of read.
    - `commit`: the time from the append of a command until the leader has applied it.
    - `apply`: the time for which the node applied entries without a break.
    - `loop_delay`: how late a timer of the event loop fired.
    - `comparison_age`: seconds since the state was found equal to that of a majority.
    - `disk_free_bytes`, `log_bytes`: None until the first measurement.
    - `etcd_url`: where the node serves etcd's API; empty if it does not.
    """

    liferaft: str
    data: str
    uptime: float
    not_ready: str
    leader_changes: int
    elections: int
    invalid_messages: int
    commands: int
    commands_pending: int
    commands_failed: int
    queries: dict[str, int]
    sessions: int
    connections: int
    refused_connections: int
    methods: list[MethodFigures]
    links: list[Link]
    commit: Histogram
    apply: Histogram
    sync: Histogram
    round_trip: Histogram
    loop_delay: Histogram
    memory_bytes: int
    disk_free_bytes: int | None
    log_bytes: int | None
    snapshot_index: int
    snapshot_bytes: int
    comparison_age: float | None
    certificate_expiry_wall: float | None
    backups: BackupFigures | None
    etcd_url: str = ""


class Event(msgspec.Struct, frozen=True):
    """A log line of a node. `level` is "info", "warning" or "error".

    `number` rises with each event of the node, also across restarts unless its clock goes back.
    """

    node_id: str
    number: int
    time_wall: float
    topic: str
    level: str
    text: str


class NodeReport(msgspec.Struct, frozen=True):
    """All that a node reports. Only the `membership` of a leader has the states of the members."""

    status: NodeStatus
    membership: Membership
    figures: NodeFigures
    events: list[Event]


class StatusSource(Protocol):
    """The remote object through which clients read the report of a node."""

    @idempotent
    async def report(self, after_event: int = 0) -> NodeReport:
        """Return the report, with the recent events whose number is above `after_event`."""
