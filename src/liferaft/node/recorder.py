"""Counts and times the work of a node, once for each turn of its driver."""

import asyncio
import logging
import os
import time
from collections import deque
from collections.abc import Sequence
from typing import Final

from typing_extensions import override

from liferaft.cluster.engine.driver import Driver
from liferaft.cluster.status.report import Event, Histogram
from liferaft.raft.effects import Accepted, Effect, RoleChanged
from liferaft.raft.types import NodeId
from liferaft.storage.directory import NEW_SUFFIX, segment_numbers
from liferaft.storage.disk import File, SystemDisk, SystemFile

TICK: Final = 0.1
"""Seconds between two measurements of the event loop's delay."""

EVENTS_MAX: Final = 200


class Recorder:
    """The counters and the recent events of one node; `NodeFigures` describes them."""

    def __init__(self, node_id: NodeId) -> None:
        self.commit: Final = Histogram()
        self.apply: Final = Histogram()
        self.loop_delay: Final = Histogram()
        self.events: Final[deque[Event]] = deque(maxlen=EVENTS_MAX)
        self.commands = 0
        self.commands_lost = 0
        self.leader_changes = 0
        self.started_at: Final = time.monotonic()
        self.ticked_at = self.started_at
        """When the event loop last ran a timer. Other threads read it."""
        self._node_id = node_id
        self._applied_index = 0
        self._led_term = 0
        # The appended batches that are not applied yet: last index, size, and time of the append.
        self._batches: deque[tuple[int, int, float]] = deque()

    @property
    def commands_pending(self) -> int:
        """The number of commands that this node has appended as the leader, and not applied."""
        return sum(count for _, count, _ in self._batches)

    def turn_ended(self, driver: Driver, effects: Sequence[Effect]) -> None:
        """Count the work of one turn."""
        batches = self._batches
        for effect in effects:
            if type(effect) is Accepted:
                batches.append((effect.first + effect.count - 1, effect.count, time.perf_counter()))
            elif type(effect) is RoleChanged:
                self._role_changed(effect)
        applied_index = driver.applied_index
        if applied_index != self._applied_index:
            self._applied_index = applied_index
            self.apply.observe(driver.applying.slice_seconds)
            while batches and batches[0][0] <= applied_index:
                _, count, appended_at = batches.popleft()
                self.commands += count
                self.commit.observe(time.perf_counter() - appended_at, count)

    def _role_changed(self, effect: RoleChanged) -> None:
        if effect.role != "leader":
            self.commands_lost += self.commands_pending
            self._batches.clear()
        if effect.leader is not None and effect.term != self._led_term:
            # The first leader that a node sees after its start is no change.
            self.leader_changes += bool(self._led_term)
            self._led_term = effect.term

    def note_event(self, topic: str, level: int, text: str) -> None:
        """Keep a line of the node's `EventLog`."""
        now = time.time()
        number = max(round(now * 1e6), self.events[-1].number + 1 if self.events else 0)
        name = logging.getLevelName(level).lower()
        self.events.append(Event(self._node_id, number, now, topic, name, text))

    async def watch_loop(self) -> None:
        """Measure the delay of the event loop until this is cancelled."""
        while True:
            await asyncio.sleep(TICK)
            before, self.ticked_at = self.ticked_at, time.monotonic()
            self.loop_delay.observe(max(0.0, self.ticked_at - before - TICK))


class TimedDisk(SystemDisk):
    """A `SystemDisk` that measures how long each sync of the log takes."""

    def __init__(self) -> None:
        super().__init__()
        self.sync_times: Final = Histogram()

    @override
    def open(self, path: str, *, create: bool = False) -> File:
        # A segment stays open when it is renamed from its temporary name.
        if not segment_numbers([path.rpartition("/")[2].removesuffix(NEW_SUFFIX)]):
            return super().open(path, create=create)
        flags = os.O_RDWR | os.O_CLOEXEC | (os.O_CREAT if create else 0)
        return _TimedFile(os.open(path, flags, 0o600), self.sync_times)


class _TimedFile(SystemFile):
    def __init__(self, descriptor: int, times: Histogram) -> None:
        super().__init__(descriptor)
        self._times = times

    @override
    def sync(self) -> None:
        began = time.perf_counter()
        super().sync()
        self._times.observe(time.perf_counter() - began)
