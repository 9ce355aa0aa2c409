"""Counts and times the work of a node, once for each cycle of its driver."""

import asyncio
import time
from collections import deque
from typing import Final

from msgspec.structs import replace

from liferaft.cluster.status.observer import DriverCycle, Observation
from liferaft.cluster.status.report import Histogram, NodeEvent, NodeStatus
from liferaft.raft.effects import Accepted, RoleChanged

TICK: Final = 0.1
"""Seconds between two measurements of the event loop's delay."""

EVENTS_MAX: Final = 200


class Recorder:
    """An observer that keeps the counters and the recent events; `NodeStatus` describes them."""

    def __init__(self) -> None:
        self._started_at = time.monotonic()
        self.ticked_at = self._started_at
        """When the event loop last ran a timer. Other threads read it."""
        self.sync: Final = Histogram()
        """The syncs of the log. A `TimedDisk` adds them."""
        self._commit = Histogram()
        self._apply = Histogram()
        self._loop_delay = Histogram()
        self._events: deque[NodeEvent] = deque(maxlen=EVENTS_MAX)
        self._commands = 0
        self._commands_lost = 0
        self._leader_changes = 0
        self._applied_index = 0
        self._led_term = 0
        # The appended batches that are not applied yet: last index, commands, time of the append.
        self._batches: deque[tuple[int, int, float]] = deque()

    def __call__(self, observation: Observation) -> None:
        """Count the work of a cycle, or keep an event."""
        if type(observation) is NodeEvent:
            self._events.append(observation)
        if type(observation) is not DriverCycle:
            return
        batches = self._batches
        counts = iter(observation.command_counts)
        for effect in observation.effects:
            if type(effect) is Accepted:
                batches.append((effect.first + effect.count - 1, next(counts), time.perf_counter()))
            elif type(effect) is RoleChanged:
                self._role_changed(effect)
        applied_index = observation.applied_index
        if applied_index != self._applied_index:
            self._applied_index = applied_index
            self._apply.observe(observation.apply_seconds)
            while batches and batches[0][0] <= applied_index:
                _, count, appended_at = batches.popleft()
                self._commands += count
                self._commit.observe(time.perf_counter() - appended_at, count)

    def complete(self, status: NodeStatus) -> NodeStatus:
        """Add the counters and the events to a status."""
        return replace(
            status,
            events=tuple(self._events),
            uptime=time.monotonic() - self._started_at,
            leader_changes=self._leader_changes,
            commands=self._commands,
            commands_pending=self._count_pending(),
            commands_failed=status.commands_failed + self._commands_lost,
            commit=self._commit.copy(),
            apply=self._apply.copy(),
            sync=self.sync.copy(),
            loop_delay=self._loop_delay.copy(),
        )

    def _count_pending(self) -> int:
        return sum(count for _, count, _ in self._batches)

    def _role_changed(self, effect: RoleChanged) -> None:
        if effect.role != "leader":
            self._commands_lost += self._count_pending()
            self._batches.clear()
        if effect.leader is not None and effect.term != self._led_term:
            # The first leader that a node sees after its start is no change.
            if self._led_term:
                self._leader_changes += 1
            self._led_term = effect.term

    async def watch_loop(self) -> None:
        """Measure the delay of the event loop until this is cancelled."""
        while True:
            await asyncio.sleep(TICK)
            before, self.ticked_at = self.ticked_at, time.monotonic()
            self._loop_delay.observe(max(0.0, self.ticked_at - before - TICK))
