"""A record of the faults in a run, the nodes that were down or paused, and the first violation.

`sim.report.timeline` shows this record on the HTML page of a run. Nothing reads it during the run,
so it does not influence the run. All times are seconds on the event loop's clock, not on a node's
clock.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final, Literal

import msgspec

from liferaft.raft.types import NodeId
from liferaft.testing.sim.environment.loop import running_loop

Condition = Literal["down", "paused"]


class Cut(msgspec.Struct, frozen=True):
    """A direction in which a fault drops all frames."""

    source: str
    target: str


class FaultSpan(msgspec.Struct):
    """One injected fault. `end` is None while it is active; `notes` name the affected nodes.

    `family` is network, process, disk, clock, or empty.
    """

    number: int
    kind: str
    family: str
    begin: float
    end: float | None = None
    notes: list[str | Cut] = msgspec.field(default_factory=list)


class NodeSpan(msgspec.Struct):
    """A period in which a node was down or paused. `end` is None while it lasts."""

    node_id: NodeId
    condition: Condition
    why: str
    begin: float
    end: float | None = None


_fault: ContextVar[FaultSpan | None] = ContextVar("liferaft_simulated_fault", default=None)


def note(affected: str | Cut) -> None:
    """Add a note to the fault that the current task is executing, if any. Skip duplicates."""
    fault = _fault.get()
    if fault is not None and fault.end is None and affected not in fault.notes:
        fault.notes.append(affected)


class FaultLog:
    """Records when faults were active and when nodes were down or paused during one run."""

    def __init__(self) -> None:
        self.faults: Final[list[FaultSpan]] = []
        self.nodes: Final[list[NodeSpan]] = []
        self.violated_at: float | None = None
        self.ended_at: float | None = None
        self._open: dict[tuple[NodeId, Condition], NodeSpan] = {}

    @contextmanager
    def fault(self, number: int, kind: str, family: str) -> Iterator[None]:
        """Record a fault as active for the duration of the `with` block."""
        span = FaultSpan(number, kind, family, running_loop().true_time)
        self.faults.append(span)
        token = _fault.set(span)
        try:
            yield
        finally:
            _fault.reset(token)
            span.end = running_loop().true_time

    def begin(self, node_id: NodeId, condition: Condition, why: str) -> None:
        """Record that a node is down or paused from now on, unless that is already recorded."""
        if self.ended_at is None and (node_id, condition) not in self._open:
            span = NodeSpan(node_id, condition, why, running_loop().true_time)
            self._open[node_id, condition] = span
            self.nodes.append(span)

    def end(self, node_id: NodeId, condition: Condition) -> None:
        """Record that a node is no longer down or paused, if it was."""
        span = self._open.pop((node_id, condition), None)
        if span is not None:
            span.end = running_loop().true_time

    def violated(self) -> None:
        """Record the time of the first violation."""
        if self.violated_at is None:
            self.violated_at = running_loop().true_time

    def finish(self) -> None:
        """Record the end of the run. Nodes that stop later are not recorded."""
        if self.ended_at is None:
            self.ended_at = running_loop().true_time
