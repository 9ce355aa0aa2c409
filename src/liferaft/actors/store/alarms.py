"""`Alarms`: the times at which timers and retries of failed messages are due, by class.

When an alarm is due, the sweep removes it, and lets its actor wait for a worker. If too many timers
of a class already wait, the class is *held*: its due alarms stay here until workers catch up.
"""

import math
from collections.abc import Callable, Iterator
from typing import Final

from msgspec import Struct

from liferaft.actors.mail import class_of
from liferaft.actors.store.sweep import Sweep
from liferaft.recipes import table
from liferaft.replicated.object_api import monotonic, now
from liferaft.replicated.state.parts import StatePart

ALARMS_WAITING_MAX: Final = 256
"""The number of due timers of one class that may wait for a worker. Each of them needs a mailbox,
which uses more memory than an alarm. So further alarms are held until the workers have caught
up."""


class TimerAlarm(Struct, frozen=True, gc=False, array_like=True, tag=1):
    """The time at which the earliest timer of an actor is due."""

    due: float
    actor: str

    @property
    def key(self) -> tuple[str, float, str]:
        """The key in the table, which begins with the class."""
        return self.actor.partition("/")[0], self.due, self.actor


class RetryAlarm(Struct, frozen=True, gc=False, array_like=True, tag=2):
    """The end of the back-off of a failed message."""

    due: float
    actor: str
    retry_id: int

    @property
    def key(self) -> tuple[str, float, str, int]:
        """The key in the table, which begins with the class."""
        return self.actor.partition("/")[0], self.due, self.actor, self.retry_id


class Alarms(StatePart):
    """All alarms, sorted by class and due time.

    Invariant: unless a class is held, a sweep is planned for its earliest alarm.
    """

    def __init__(self, sweep: Sweep) -> None:
        self._sweep = sweep
        self._table: table.Table[TimerAlarm | RetryAlarm] = []
        # For each held class, log time minus wall time. A query cannot read log time, so
        # `count_held` estimates it from the wall time and this offset.
        self._held_classes: dict[str, float] = {}

    def add(self, alarm: TimerAlarm | RetryAlarm) -> None:
        """Add an alarm."""
        table.store(self._table, alarm)
        self._sweep.plan(alarm.due)

    def cancel(self, alarm: TimerAlarm | RetryAlarm) -> None:
        """Remove an alarm. Do nothing if `take_due` has already removed it."""
        table.remove(self._table, alarm.key)

    def is_held(self, alarm: TimerAlarm) -> bool:
        """Return whether an alarm is still in the table and belongs to a held class."""
        is_class_held = class_of(alarm.actor) in self._held_classes
        return is_class_held and table.find(self._table, alarm.key) is not None

    def count_held(self, class_name: str) -> int:
        """Estimate the number of due alarms that a class holds back, for the status."""
        if class_name not in self._held_classes:
            return 0
        log_time = now() + self._held_classes[class_name]
        return table.count(self._table, (class_name,), (class_name, log_time))

    def release(self, class_name: str) -> None:
        """Plan a sweep if a class is held, because it may have capacity for more due timers now."""
        if class_name in self._held_classes:
            self._sweep.plan_now()

    def take_due(
        self, class_name: str, count: int, waiting_timers: Callable[[str], int]
    ) -> Iterator[TimerAlarm | RetryAlarm]:
        """Remove and yield up to `count` due alarms of a class, and plan the sweep for the next."""
        self._held_classes.pop(class_name, None)
        for taken in range(ALARMS_WAITING_MAX - waiting_timers(class_name)):
            alarm = next(table.rows(self._table, (class_name,), (class_name, math.inf)), None)
            if alarm is None:
                return
            if alarm.due > monotonic() or taken == count:
                self._sweep.plan(alarm.due)
                return
            self.cancel(alarm)
            yield alarm
        if waiting_timers(class_name) < ALARMS_WAITING_MAX:
            self._sweep.plan_now()
        else:
            self._held_classes[class_name] = monotonic() - now()
