"""Reads the store for direct queries, and adds their stats to its status.

A *direct query* is a query that the leader passes to a worker from memory, without a log entry. It
changes nothing in the store; see `actors.switchboard`.
"""

from collections.abc import Iterable
from typing import Protocol, cast

from msgspec import Struct, field
from msgspec.structs import replace

from liferaft.actors.mail import StoreRoom, class_of
from liferaft.actors.status import ActorClassStatus, RunningMethod
from liferaft.actors.store.clients import Clients
from liferaft.actors.store.mailboxes import Mailboxes
from liferaft.actors.store.placement import Placement, StoredWorker, load_state
from liferaft.actors.store.recent import RecentCalls
from liferaft.actors.store.rows import Row, Rows
from liferaft.actors.store.usage import Usage
from liferaft.replicated.object_api import QueryContext, running


class Source(Struct, frozen=True):
    """The data that a direct query needs, and the workers whose code may be able to decode it."""

    row: Row
    state: bytes | None
    headroom: StoreRoom
    workers: list[StoredWorker]


class DirectReader(Struct, frozen=True):
    """Reads the parts of one store."""

    usage: Usage
    rows: Rows
    mailboxes: Mailboxes
    placement: Placement
    clients: Clients

    def source_of(self, actor: str) -> Source | None:
        """Return the data for a direct query, or None if the query must go through the log."""
        name = class_of(actor)
        # Queries from the log that already wait for a worker go first. Otherwise direct queries
        # could take each slot that becomes free, and the waiting queries would never run.
        if any(each.kind == "query" and each.class_name == name for each in self.mailboxes.lines):
            return None
        row = self.rows.read(actor)
        state = load_state(row, may_read=True)
        if state is not None and not isinstance(state, bytes):
            return None
        workers = self.placement.able_workers(name, row.version)
        return Source(row, state, self.usage.headroom(), workers)


class DirectCounts(Struct):
    """Counts the direct queries of one class that this node has handled since it started."""

    mails: int = 0
    completed: int = 0
    failures: int = 0
    crashes: int = 0
    recent: RecentCalls = field(default_factory=RecentCalls)


class DirectStats(Protocol):
    """The part of `Switchboard` that the status and the metrics read."""

    counts: dict[str, DirectCounts]

    def running(self) -> Iterable[RunningMethod]:
        """Yield the direct queries that workers have, the oldest first."""

    def held_by(self, worker_id: int) -> int:
        """Return the number of direct queries that a worker has."""


def direct_stats() -> DirectStats | None:
    """Return the stats of the node that runs this query or gauge; None without a node."""
    context = running.context
    part = context.leader_part if isinstance(context, QueryContext) else None
    # The cast is safe, because `ActorStore._LIFERAFT_LEADER_PART` names `Switchboard`.
    return cast("DirectStats | None", part)


def with_direct(status: ActorClassStatus) -> ActorClassStatus:
    """Add the direct queries to the replicated stats of a class."""
    stats = direct_stats()
    if stats is None or (counts := stats.counts.get(status.name)) is None:
        return status
    return replace(
        status,
        mails=status.mails + counts.mails,
        completed=status.completed + counts.completed,
        failures=status.failures + counts.failures,
        crashes=status.crashes + counts.crashes,
    )
