"""The last hour of a cluster: one `Moment` for each second, and the events of the nodes."""

import asyncio
import time
import zlib
from bisect import bisect_left
from collections import deque
from collections.abc import Iterable
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from liferaft.admin.health import ClusterStatus
from liferaft.admin.monitor import AsyncMonitor, QuoteFreeMonitor, answering_addresses
from liferaft.client.client import Client
from liferaft.cluster.status.problems import ProblemKind
from liferaft.cluster.status.report import NodeEvent, NodeStatus, Problem
from liferaft.errors import LiferaftError

INTERVAL: Final = 1.0
NODE_TIMEOUT: Final = 0.8
"""Seconds to wait for a node. With `INTERVAL`, it lets a lost leader show within two seconds."""

SECONDS_KEPT: Final = 3600
EVENTS_MAX: Final = 500


class NodeView(msgspec.Struct, frozen=True):
    """One column of the table of nodes.

    A node that does not answer keeps its last `status`, which is from `seen_wall`;
    `problem` says why. `lag` is the number of committed entries that the node has not applied.
    `sync_p99` is from the last second in which the node synced its log.
    """

    name: str
    address: str
    problem: str = ""
    seen_wall: float | None = None
    status: NodeStatus | None = None
    lag: int | None = None
    sync_p99: float | None = None


class Sample(msgspec.Struct, frozen=True):
    """The values of the charts in one second. Rates are per second, and None means no data."""

    time_wall: float
    health: str
    leader: str | None
    term: int | None
    commands: float | None
    queries: float | None
    commit_p50: float | None
    commit_p99: float | None
    sync_p99: float | None
    lag: int | None


class Moment(msgspec.Struct, frozen=True):
    """What the overview shows for one second. `nodes` replaces the nodes' parts of `status`."""

    sample: Sample
    status: ClusterStatus
    nodes: list[NodeView]


class History:
    """The moments of the last hour. `run` adds them."""

    def __init__(self) -> None:
        self.samples: Final[deque[Sample]] = deque(maxlen=SECONDS_KEPT)
        self.events: Final[deque[NodeEvent]] = deque(maxlen=EVENTS_MAX)
        self.nodes: dict[str, NodeView] = {}
        self.leader_address: str | None = None
        self.different_clusters: Problem | None = None
        """Is set while the addresses belong to several clusters, of which the page shows one."""
        self.updated = asyncio.Event()
        """Is set and replaced after each new moment."""
        # Compressed JSON, because an hour of moments would take 100 MB as objects.
        self._moments: deque[bytes] = deque(maxlen=SECONDS_KEPT)

    async def run(self, client: Client, *, shows_data: bool) -> None:
        """Add a moment each second until this is cancelled.

        Without `shows_data`, problems and events quote no stored key, value or error.

        This also sets `client.address` to the members that answer, so that the dashboard's other
        requests outlive the nodes whose addresses it was given.
        """
        loop = asyncio.get_running_loop()
        monitor_class = AsyncMonitor if shows_data else QuoteFreeMonitor
        async with monitor_class(client) as monitor:
            while True:
                began = loop.time()
                try:
                    status = await monitor.status(NODE_TIMEOUT)
                except LiferaftError as error:
                    problem = Problem("client_refused", text=str(error))
                    status = ClusterStatus("unavailable", [problem])
                self.different_clusters = ProblemKind.DIFFERENT_CLUSTERS.among(status.problems)
                if answering := answering_addresses(monitor, status):
                    client.address = ",".join(answering)
                self.add(status, time.time())
                await asyncio.sleep(began + INTERVAL - loop.time())

    def moment(self, time_wall: float = float("inf")) -> bytes:
        """Return the `Moment` at this time as JSON, by default the newest, or else null."""
        if not self._moments:
            return b"null"
        place = bisect_left(self.samples, time_wall, key=lambda each: each.time_wall)
        return zlib.decompress(self._moments[min(place, len(self._moments) - 1)])

    def add(self, status: ClusterStatus, now: float) -> None:
        """Add the moment with this status."""
        # A restarted node has new counters, and one that was silent has none for this second.
        earlier = {name: view.status for name, view in self.nodes.items() if not view.problem}
        pairs = {
            name: (new, old)
            for name, new in status.nodes.items()
            if (old := earlier.get(name)) and old.uptime < new.uptime
        }
        syncs = {name: new.sync.quantile(0.99, old.sync) for name, (new, old) in pairs.items()}
        names = dict.fromkeys([*(status.addresses or self.nodes), *status.nodes])
        self.nodes = {name: self._view(name, status, now, syncs.get(name)) for name in names}
        if status.leader is not None:
            self.leader_address = status.addresses.get(status.leader)

        commands = queries = p50 = p99 = None
        if pairs:
            commands = queries = 0.0
            for new, old in pairs.values():
                seconds = new.uptime - old.uptime
                commands += (new.commands - old.commands) / seconds
                queries += (sum(new.queries.values()) - sum(old.queries.values())) / seconds
        if status.leader in pairs:
            new, old = pairs[status.leader]
            p50, p99 = (new.commit.quantile(each, old.commit) for each in (0.5, 0.99))
        sample = Sample(
            now,
            status.health,
            status.leader,
            status.term,
            commands,
            queries,
            p50,
            p99,
            _greatest(syncs.values()),
            _greatest(each.lag for each in self.nodes.values()),
        )
        moment = Moment(
            sample,
            replace(status, nodes={}, events=[]),
            [_without_methods(each) for each in self.nodes.values()],
        )
        self.samples.append(sample)
        self._moments.append(zlib.compress(msgspec.json.encode(moment), 1))
        # A node that is reached at a new address repeats its events.
        known = set(map(key_of, self.events))
        self.events.extend(each for each in status.events if key_of(each) not in known)
        updated, self.updated = self.updated, asyncio.Event()
        updated.set()

    def _view(
        self, name: str, status: ClusterStatus, now: float, sync_p99: float | None
    ) -> NodeView:
        view = self.nodes.get(name, NodeView(name, ""))
        view = replace(view, address=status.addresses.get(name, view.address))
        if name in status.nodes:
            view = NodeView(
                name,
                view.address or status.nodes[name].address,
                seen_wall=now,
                status=status.nodes[name],
                sync_p99=sync_p99 or view.sync_p99,
            )
        else:
            failure = status.unreachable.get(name)
            view = replace(view, problem="no answer" if failure is None else failure.cause)
        if status.leader is None or view.status is None:
            return replace(view, lag=None)
        lag = status.nodes[status.leader].commit_index - view.status.applied_index
        return replace(view, lag=max(0, lag))


def key_of(event: NodeEvent) -> tuple[str, int]:
    """Return what identifies an event. The event itself has no hash, because of its facts."""
    return event.node_id, event.number


def _without_methods(view: NodeView) -> NodeView:
    return view if view.status is None else replace(view, status=replace(view.status, methods=()))


def _greatest(values: Iterable[Any]) -> Any:
    return max((each for each in values if each is not None), default=None)
