"""A node's status in the format of Prometheus. Needs `liferaft[prometheus]`.

docs/reference/metrics.md lists the metrics, and deploy/monitoring has alerts and a dashboard.
"""

from collections.abc import Iterator, Mapping, Sequence
from itertools import accumulate
from typing import Final

from prometheus_client import CollectorRegistry, ProcessCollector, generate_latest
from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
    SummaryMetricFamily,
)
from prometheus_client.registry import Collector
from typing_extensions import override

from liferaft.cluster.status.problems import ProblemKind
from liferaft.cluster.status.report import BUCKETS, Histogram, Membership, NodeStatus
from liferaft.replicated.object_api import Gauge

_Values = float | None | Mapping[str, float | None]
"""One value, or one for each value of a label. None leaves the sample out."""

_Gauges = Mapping[str, Sequence[Gauge]]
"""The gauges of the hosted objects, by object name."""

_DIFFERENCES: Final = (
    ProblemKind.WRITES_LOST,
    ProblemKind.REPLICAS_DIFFER,
    ProblemKind.NOT_COMPARED,
    ProblemKind.STATE_SET_ASIDE,
)
"""The problems that raise the alert about replicas that differ."""


def exposition(status: NodeStatus, membership: Membership, gauges: _Gauges | None = None) -> bytes:
    """Return the metrics of the node, of its objects and of its process as text."""
    registry = CollectorRegistry()
    registry.register(_StatusCollector(status, membership, gauges or {}))
    ProcessCollector(registry=registry)
    return generate_latest(registry)


class _StatusCollector(Collector):
    def __init__(self, status: NodeStatus, membership: Membership, gauges: _Gauges) -> None:
        self._gauges = gauges
        self._status = status
        self._membership = membership
        # Alerts group by these labels, so they work with any configuration of Prometheus.
        self._labels = {
            "cluster_name": status.cluster_name,
            "node_id": status.node_id,
        }

    @override
    def collect(self) -> Iterator[Metric]:
        yield from self._raft()
        yield from self._calls()
        yield from self._resources()
        yield from self._objects()

    def _raft(self) -> Iterator[Metric]:
        status, gauge, counter = self._status, self._gauge, self._counter
        members, versions = self._membership.members, status.versions
        is_known = all(each.state != "unknown" for each in members)
        silences = {each.node_id: each.silence for each in members if not each.is_leader}
        yield gauge("info", "The version of liferaft.", {status.release: 1}, "version")
        yield gauge("ready", "Whether /readyz succeeds.", not status.not_ready)
        yield gauge("has_leader", "Whether the node knows a leader.", status.leader is not None)
        yield gauge("is_leader", "Whether the node is the leader.", status.role == "leader")
        yield gauge("term", "The current term.", status.current_term)
        yield counter("leader_changes", "New leaders that the node saw.", status.leader_changes)
        yield counter("election_timeouts", "Election timeouts of the node.", status.elections)
        yield gauge("members", "Voters and learners.", len(members))
        # A new leader does not know the members' states yet. A count would then be too low.
        spare = self._membership.spare if is_known else None
        yield gauge("spare_voters", "Voters that may still fail; only on the leader.", spare)
        yield gauge(
            "peer_silence_seconds",
            "Time since a member answered; only on the leader.",
            silences if status.role == "leader" else {},
            "peer",
        )
        links = {node_id: not each.failure for node_id, each in status.peers.items()}
        yield gauge("peer_up", "Whether the node reaches a member.", links, "peer")
        yield self._histogram("peer_round_trip", "Requests to members.", status.round_trip)
        yield gauge("last_index", "The last entry of the log.", status.last_index)
        yield gauge("commit_index", "The last committed entry.", status.commit_index)
        yield gauge("applied_index", "The last applied entry.", status.applied_index)
        has_stopped = self._has(ProblemKind.STOPPED_APPLYING)
        yield gauge("applying_stopped", "Whether entries cannot be applied.", has_stopped)
        have_differed = any(map(self._has, _DIFFERENCES))
        yield gauge("replicas_differed", "Whether states differed, or may differ.", have_differed)
        age = status.comparison_age
        yield gauge("comparison_age_seconds", "Time since the states were found equal.", age)
        yield gauge("object_version", "The active version of a class.", versions.active, "object")
        other_code = len(versions.held_back_by)
        yield gauge("members_holding_upgrade", "Members without the newest class.", other_code)
        is_mixed = versions.is_environment_mixed
        yield gauge("environments_differ", "Whether the members' packages differ.", is_mixed)

    def _calls(self) -> Iterator[Metric]:
        status, gauge, counter = self._status, self._gauge, self._counter
        yield counter("proposals", "Commands that the node led to their end.", status.commands)
        yield gauge("proposals_pending", "Appended, unapplied commands.", status.commands_pending)
        yield counter("proposals_failed", "Refused or lost commands.", status.commands_failed)
        yield counter("queries", "Answered queries.", status.queries, "reads")
        yield self._histogram("commit", "Time from the append to the result.", status.commit)
        yield self._histogram("apply", "Time spent applying without a break.", status.apply)
        names = [*self._labels, "object", "method"]
        calls = CounterMetricFamily(
            "liferaft_server_calls", "Executions of a method.", labels=[*names, "outcome"]
        )
        seconds = SummaryMetricFamily(
            "liferaft_server_call_seconds", "Time in a method.", labels=names
        )
        for each in status.methods:
            values = [*self._labels.values(), each.object, each.method]
            calls.add_metric([*values, "ok"], each.calls - each.errors)
            calls.add_metric([*values, "error"], each.errors)
            seconds.add_metric(values, each.calls, each.seconds)
        yield from (calls, seconds)
        yield gauge("timers", "Pending timers.", status.pending_timers)
        yield gauge("sessions", "Client sessions.", status.sessions)
        yield gauge("waiting_queries", "Waiting and watched queries.", status.waiting_queries)
        yield gauge("connections", "Open connections.", status.connections)
        refused = status.refused_connections
        yield counter("refused_connections", "Refusals because of TLS or a token.", refused)

    def _resources(self) -> Iterator[Metric]:
        status, gauge = self._status, self._gauge
        yield self._histogram("wal_sync", "Syncs of the log.", status.sync)
        yield self._histogram("loop_delay", "Delays of the event loop.", status.loop_delay)
        is_blocked = self._has(ProblemKind.DISK_FULL) or self._has(ProblemKind.DISK_SLOW)
        yield gauge("disk_blocked", "Whether the disk is full or too slow.", is_blocked)
        yield gauge("disk_free_bytes", "Free space for the data.", status.disk_free_bytes)
        yield gauge("log_bytes", "Size of the log's files.", status.log_bytes)
        yield gauge("snapshot_bytes", "Size of the newest snapshot.", status.snapshot_bytes)
        yield gauge("missing_values", "Large values that the disk lacks.", status.missing_values)
        has_failed = self._has(ProblemKind.SNAPSHOT_FAILED)
        yield gauge("snapshot_failed", "Whether the last snapshot has failed.", has_failed)
        is_invalid = self._has(ProblemKind.STATE_INVALID)
        yield gauge("state_invalid", "Whether a value does not fit its annotation.", is_invalid)
        expiry = status.certificate_expiry_wall
        yield gauge("certificate_expiry_timestamp_seconds", "End of the certificate.", expiry)
        backups = status.backups
        newest = None if backups is None else backups.newest_wall
        if backups is not None and backups.is_missing:
            newest = 0.0  # An alert cannot compare the age of a series that does not exist.
        yield gauge("backup_timestamp_seconds", "Time of the newest backup, or 0.", newest)
        interval = None if backups is None else backups.interval
        yield gauge("backup_interval_seconds", "Configured time between two backups.", interval)
        is_failing = None if backups is None else self._has(ProblemKind.BACKUP_FAILED)
        yield gauge("backup_failed", "Whether the last backup has failed.", is_failing)

    def _objects(self) -> Iterator[Metric]:
        families: dict[str, Metric] = {}
        for name, gauges in self._gauges.items():
            for each in gauges:
                if each.name not in families:
                    families[each.name] = Metric(each.name, each.description, "gauge")
                labels = each.labels | self._labels | {"object": name}
                families[each.name].add_sample(each.name, labels, each.value)
        yield from families.values()

    def _has(self, kind: ProblemKind) -> bool:
        return kind.among(self._status.problems) is not None

    def _gauge(self, name: str, text: str, values: _Values, label: str = "") -> Metric:
        return self._family(GaugeMetricFamily, name, text, values, label)

    def _counter(self, name: str, text: str, values: _Values, label: str = "") -> Metric:
        return self._family(CounterMetricFamily, name, text, values, label)

    def _family(
        self,
        kind: type[GaugeMetricFamily | CounterMetricFamily],
        name: str,
        text: str,
        values: _Values,
        label: str,
    ) -> Metric:
        family = kind(f"liferaft_{name}", text, labels=[*self._labels, *filter(None, [label])])
        for key, value in (values if isinstance(values, Mapping) else {"": values}).items():
            if value is not None:
                family.add_metric([*self._labels.values(), *filter(None, [key])], value)
        return family

    def _histogram(self, name: str, text: str, times: Histogram) -> Metric:
        family = HistogramMetricFamily(f"liferaft_{name}_seconds", text, labels=list(self._labels))
        # In Prometheus, each bucket also counts the values of all smaller buckets.
        buckets = zip([*map(str, BUCKETS), "+Inf"], accumulate(times.counts), strict=True)
        family.add_metric(list(self._labels.values()), list(buckets), times.seconds)
        return family
