"""The report of one node: its status, figures and recent events. It needs no role to read it.

A report contains no arguments, results or state of the hosted objects. Times are in seconds, and
counters begin at 0 when the node starts.
"""

from bisect import bisect_left
from typing import Final, Protocol

import msgspec

from liferaft.cluster.admin.interface import Membership, NodeStatus
from liferaft.rpc.schema.interface import idempotent

STATUS_OBJECT: Final = "_status"

BUCKETS: Final = (
    *(0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05),
    *(0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0),
)
"""The upper bounds of a histogram's buckets. One more bucket takes all greater values."""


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
