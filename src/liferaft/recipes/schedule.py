"""`Schedule`: gives each run time of a schedule to one worker. `Cron` is its helper.

The workers compute the run times, and this object only remembers what they report. If the nodes
computed them, nodes with different time zone data would differ. If timers started the runs, each
outage would delay all later runs, because log time stands still without a leader.

A run time is in whole seconds since 1970. It can be claimed only if it is later than the last
claimed one, so none is claimed twice, however the clocks jump.

During a deployment, workers have different definitions. The newest one that has a living worker is
in force. The order in which workers start cannot decide this, because the restart of an old worker
looks like a rollback. So a worker with an older definition asks for the schedule, and gets it if no
worker with the present one answers. While all workers agree, none has to prove that it lives.
"""

import heapq
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from liferaft.errors import BadInput, LimitReached, NotYet
from liferaft.recipes.errors import check_limit, check_name, check_range
from liferaft.replicated.object_api import (
    Gauge,
    changed,
    depends_on,
    generation,
    monotonic,
    now,
    query,
)
from liferaft.rpc.schema.decorators import raises

SCHEDULES_MAX: Final = 10_000
NAMES_PER_PAGE: Final = 100
RESULT_CHARACTERS_MAX: Final = 200
DEFINITIONS_KEPT: Final = 10

RUNS_KEPT: Final = 20
"""The history has this many claimed runs, and as many entries for skipped run times."""

EARLY_MAX: Final = 1.0
"""Seconds by which a run time may be ahead of the leader's wall clock. Without this limit, one
worker with a wrong clock could claim next year's run, and so skip all runs until then."""

LATE_MAX: Final = 60.0
"""Seconds after which a run time counts as missed."""

OVERDUE_AFTER: Final = 5.0
"""Seconds after which a run time that no worker has claimed is shown as overdue."""

ANSWER_WAIT: Final = 10.0
"""Seconds of log time that the workers have to answer a worker with an older definition."""


class Definition(Struct, frozen=True, gc=False):
    """When a schedule runs. All spellings of the same run times have the same `key`."""

    expression: str
    time_zone: str
    key: str


class Run(Struct, frozen=True, gc=False):
    """An entry of the history: a claimed run, or a skipped run time, whose `token` is 0.

    `result` is empty until the worker reports "ok" or an error. A skipped time has "skipped: " and
    the reason. If `until_wall` is not 0, all run times up to it were skipped too.
    """

    time_wall: int
    worker: str
    token: int
    result: str = ""
    until_wall: int = 0


class ScheduleStatus(Struct, frozen=True):
    """A schedule at one moment.

    No run time up to `last_wall` can be claimed. `next_wall` is the first one after it, or 0 until
    a worker has reported it. `last_run` is the newest entry of the history.
    """

    name: str
    definition: Definition
    last_wall: int
    next_wall: int
    is_overdue: bool
    last_run: Run | None


class Claimed(Struct, frozen=True):
    """The answer to a worker's command.

    It has the schedule, unless that was removed; the token of the claimed run, or 0; and the
    skipped times that the command has added to the history.
    """

    status: ScheduleStatus | None
    token: int = 0
    skipped: list[Run] = []


class _Schedule(Struct):
    definition: Definition
    keys: list[str]
    """The keys of the last definitions, in the order of their first use."""
    last_wall: int
    next_wall: int = 0
    unnoted_wall: int = 0
    """The first run time after those that a busy worker has added to the history, or 0."""
    asked_at: float | None = None
    """The log time since which a worker with an older definition waits for an answer."""
    runs: list[Run] = []


class Schedule:
    """The definitions and the claimed run times of named schedules."""

    liferaft_version = 1

    def __init__(self) -> None:
        self._schedules: dict[str, _Schedule] = {}
        self._last_token: int = 0

    @raises(BadInput, LimitReached)
    def join(self, name: str, definition: Definition, worker: str, worker_wall: float) -> Claimed:
        """Report that a worker with this definition lives. A new definition begins now.

        A worker whose definition is not in force afterwards repeats this every few seconds.
        """
        check_name("the schedule's name", name)
        check_name("the worker's name", worker)
        check_name("the cron expression", definition.expression)
        check_name("the time zone", definition.time_zone)
        check_name("the definition's key", definition.key)
        check_range("the time", worker_wall, 0, 2**40)
        # Take the earlier clock: a clock that is ahead would block the schedule.
        begin = min(worker_wall, now())
        key = definition.key
        if name not in self._schedules:
            check_limit("schedules", len(self._schedules), SCHEDULES_MAX)
            self._schedules[name] = _Schedule(definition, [key], int(begin))
        schedule = self._schedules[name]
        skipped = []
        if key == schedule.definition.key:
            schedule.asked_at = None
        elif key not in schedule.keys[: schedule.keys.index(schedule.definition.key)]:
            skipped = _redefine(schedule, definition, worker, int(begin))
        # A much older question comes from a worker that has ended since.
        elif schedule.asked_at is None or monotonic() - schedule.asked_at > 2 * ANSWER_WAIT:
            schedule.asked_at = monotonic()
        elif (waited := monotonic() - schedule.asked_at) >= ANSWER_WAIT:
            # Begin when the worker asked, so that the wait costs no run.
            skipped = _redefine(schedule, definition, worker, int(begin - waited))
        changed(name)
        return Claimed(self.status(name), 0, skipped)

    def plan(self, name: str, key: str, last_wall: int, next_wall: int) -> Claimed:
        """Report the first run time after `last_wall`, at which a definition has begun."""
        schedule = self._in_force(name, key)
        if schedule is not None and schedule.last_wall == last_wall:
            schedule.next_wall = next_wall
        return Claimed(self.status(name))

    @raises(BadInput)
    def claim(self, name: str, key: str, run: Run, next_wall: int, skipped: list[Run]) -> Claimed:
        """Claim the time of `run` for its worker, and skip the unclaimed times before it.

        The claim is refused if the definition `key` is not in force, or if the time is not after
        the last one, or not due yet. The worker's name must be unique. A worker that repeats its
        claim gets the same token again.
        """
        _check_runs([*skipped, run])
        schedule = self._in_force(name, key)
        added = []
        if schedule is not None and schedule.last_wall < run.time_wall <= now() + EARLY_MAX:
            # A restored state has forgotten the tokens that were given out after its backup.
            self._last_token = max(self._last_token + 1, generation())
            # A busy worker may have reported this time as skipped.
            schedule.runs = [
                replace(each, until_wall=min(each.until_wall, run.time_wall - 1))
                for each in schedule.runs
                if each.time_wall < run.time_wall
            ]
            added = _add_skipped(schedule, skipped)
            _add(schedule, Run(run.time_wall, run.worker, self._last_token))
            schedule.last_wall = run.time_wall
            schedule.next_wall = next_wall
            schedule.unnoted_wall = 0
        for each in self.runs(name):
            if each.token and each.time_wall == run.time_wall and each.worker == run.worker:
                return Claimed(self.status(name), each.token, added)
        return Claimed(self.status(name))

    @raises(BadInput)
    def skip(self, name: str, key: str, skipped: list[Run], next_wall: int) -> Claimed:
        """Give up run times. This is refused unless they are missed by the leader's clock too."""
        _check_runs(skipped)
        schedule = self._in_force(name, key)
        added = []
        end = _end(skipped[-1])
        if schedule is not None and schedule.last_wall < end < now() - LATE_MAX:
            added = _add_skipped(schedule, skipped)
            schedule.last_wall = end
            schedule.next_wall = next_wall
        return Claimed(self.status(name), 0, added)

    @raises(BadInput)
    def note_skipped(self, name: str, key: str, skipped: list[Run], next_wall: int) -> Claimed:
        """Add run times that a busy worker cannot run to the history. `next_wall` follows them.

        A free worker can still claim them, and the schedule stays overdue.
        """
        _check_runs(skipped)
        schedule = self._in_force(name, key)
        added = []
        if schedule is not None and _end(skipped[-1]) < now():
            added = _add_skipped(schedule, skipped)
            schedule.unnoted_wall = max(schedule.unnoted_wall, next_wall)
        return Claimed(self.status(name), 0, added)

    def finish(self, name: str, token: int, result: str) -> None:
        """Record the result of a run, if it is still among the last `RUNS_KEPT`."""
        runs = self._schedules[name].runs if name in self._schedules else []
        for place, run in enumerate(runs):
            if token and run.token == token:
                runs[place] = replace(run, result=result[:RESULT_CHARACTERS_MAX])

    def remove(self, name: str) -> bool:
        """Forget a schedule, and return whether it existed."""
        return self._schedules.pop(name, None) is not None

    @query
    def wait_for_rival(self, name: str, key: str) -> None:
        """Wait until a worker with another definition has the schedule, or asks for it."""
        depends_on(name)
        schedule = self._schedules.get(name)
        if schedule is None or (schedule.definition.key == key and schedule.asked_at is None):
            raise NotYet

    @query
    def runs(self, name: str) -> list[Run]:
        """Return the history of a schedule, the oldest entry first."""
        return list(self._schedules[name].runs) if name in self._schedules else []

    @query
    def status(self, name: str) -> ScheduleStatus | None:
        """Return the status of a schedule, or None if it does not exist."""
        return _status(name, self._schedules[name]) if name in self._schedules else None

    @query
    def schedules(self, after_name: str = "") -> list[ScheduleStatus]:
        """Return a page of the schedules, in the order of their names."""
        names = heapq.nsmallest(NAMES_PER_PAGE, filter(after_name.__lt__, self._schedules))
        return [_status(name, self._schedules[name]) for name in names]

    def liferaft_metrics(self) -> list[Gauge]:
        """Report the number of overdue schedules. `liferaft cron` names them."""
        count = sum(map(_is_overdue, self._schedules.values()))
        return [Gauge("liferaft_schedules_overdue", "Schedules that no worker runs.", count)]

    def _in_force(self, name: str, key: str) -> _Schedule | None:
        schedule = self._schedules.get(name)
        return schedule if schedule is not None and schedule.definition.key == key else None


def _is_overdue(schedule: _Schedule) -> bool:
    return 0 < schedule.next_wall < now() - OVERDUE_AFTER


def _status(name: str, schedule: _Schedule) -> ScheduleStatus:
    is_overdue = _is_overdue(schedule)
    last_run = schedule.runs[-1] if schedule.runs else None
    return ScheduleStatus(
        name, schedule.definition, schedule.last_wall, schedule.next_wall, is_overdue, last_run
    )


def _redefine(schedule: _Schedule, definition: Definition, worker: str, begin: int) -> list[Run]:
    """Put a definition in force, and return the run times that the former one loses."""
    added = []
    first = max(schedule.next_wall, schedule.unnoted_wall)
    if 0 < first <= begin:
        lost = Run(first, worker, 0, "skipped: the definition was changed", begin)
        added = _add_skipped(schedule, [lost])
    if definition.key not in schedule.keys:
        schedule.keys = [*schedule.keys, definition.key][-DEFINITIONS_KEPT:]
    schedule.definition = definition
    schedule.asked_at = None
    schedule.unnoted_wall = 0
    schedule.last_wall = max(schedule.last_wall, begin)
    schedule.next_wall = 0
    return added


def _check_runs(runs: list[Run]) -> None:
    check_range("the number of run times", len(runs), 1, RUNS_KEPT)
    for run in runs:
        check_name("the worker's name", run.worker)
        check_range("the length of the result", len(run.result), 0, RESULT_CHARACTERS_MAX)


def _end(run: Run) -> int:
    return max(run.time_wall, run.until_wall)


def _add_skipped(schedule: _Schedule, skipped: list[Run]) -> list[Run]:
    """Add the times that are neither claimed nor in the history, and return them."""
    added = []
    for run in skipped:
        known = max([schedule.last_wall, *map(_end, schedule.runs[-1:])])
        first = max(run.time_wall, known + 1)
        end = _end(run)
        if first <= end:
            added.append(Run(first, run.worker, 0, run.result, end if first < end else 0))
            _add(schedule, added[-1])
    return added


def _add(schedule: _Schedule, run: Run) -> None:
    runs = schedule.runs
    runs.append(run)
    # The two kinds of entries are counted apart, or a hung run would push itself out.
    places = [place for place, each in enumerate(runs) if bool(each.token) == bool(run.token)]
    if len(places) > RUNS_KEPT:
        oldest = runs.pop(places[0])
        if not run.token and places[1] == places[0] + 1:
            # One entry can stand for both, so the history keeps the beginning of a long gap.
            second = runs[places[0]]
            runs[places[0]] = replace(oldest, until_wall=_end(second))
