"""The metrics of a front, in the format of Prometheus. The README lists them."""

from collections import Counter, defaultdict
from types import SimpleNamespace
from typing import Any, Final

from prometheus_client import ProcessCollector, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily

from liferaft_etcd.errors import Status

CONTENT_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"


class Counts:
    """Plain numbers, because the library's counters would take a tenth of the time of a call."""

    def __init__(self) -> None:
        self.connections = 0
        self.watchers = 0
        self._calls = Counter[tuple[str, Status]]()
        self._seconds = defaultdict[str, float](float)

    def note(self, method: str, status: Status, seconds: float) -> None:
        """Count a call that has ended."""
        self._calls[method, status] += 1
        self._seconds[method] += seconds

    def exposition(self, streams: int, *, has_leader: bool) -> bytes:
        """Return the metrics of the front and of its process as text."""
        calls = CounterMetricFamily(
            "liferaft_etcd_calls", "Calls that have ended.", labels=["method", "code"]
        )
        for (method, status), count in sorted(self._calls.items()):
            calls.add_metric([method, status.name], count)
        durations = CounterMetricFamily(
            "liferaft_etcd_call_seconds", "The duration of these calls.", labels=["method"]
        )
        for method, seconds in sorted(self._seconds.items()):
            durations.add_metric([method], seconds)
        gauges = [
            GaugeMetricFamily(f"liferaft_etcd_{name}", description, value)
            for name, description, value in (
                ("connections", "Open connections.", self.connections),
                ("streams", "Open streams, and calls that wait for a lock.", streams),
                ("watchers", "Watchers of all streams.", self.watchers),
                ("has_leader", "Whether a leader answers the front.", has_leader),
            )
        ]
        families = [calls, durations, *gauges, *ProcessCollector(registry=None).collect()]
        registry: Any = SimpleNamespace(collect=lambda: families)
        return generate_latest(registry)
