"""`Schedule`: gives each run time of a schedule to one worker. `Cron` is its helper.

The workers compute the run times, and this object only remembers which were claimed. If the nodes
computed them, nodes with different time zone data would differ. If timers started the runs, each
outage would delay all later runs, because log time stands still without a leader.

A run time is in whole seconds since 1970. It can be claimed only if it is later than the last
claimed one, so none is claimed twice, however the clocks jump.
"""

import heapq
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from liferaft import generation, now, query, raises
from liferaft.recipes.errors import BadInput, LimitReached, check_name, check_range, check_room

SCHEDULES_MAX: Final = 10_000
RUNS_KEPT: Final = 20
NAMES_PER_PAGE: Final = 100
RESULT_CHARACTERS_MAX: Final = 200

EARLY_MAX: Final = 1.0
"""Seconds by which a run time may be ahead of the leader's wall clock. Without this limit, one
worker with a wrong clock could claim next year's run, and so skip all runs until then."""


class Run(Struct, frozen=True, gc=False):
    """A claimed run. `result` is empty until the worker reports "ok" or an error."""

    time_wall: int
    worker: str
    token: int
    result: str = ""


class Claimed(Struct, frozen=True):
    """The answer to a claim: the token of the run, or 0, and the last claimed run time."""

    token: int
    last_wall: int


class _Schedule(Struct):
    last_wall: int
    runs: list[Run] = []


class Schedule:
    """The claimed run times of named schedules."""

    liferaft_version = 1

    def __init__(self) -> None:
        self._schedules: dict[str, _Schedule] = {}
        self._last_token: int = 0

    @raises(BadInput, LimitReached)
    def join(self, name: str, worker_wall: float) -> int:
        """Return the last claimed run time. A new schedule begins now, with no missed runs."""
        check_name("the schedule's name", name)
        check_range("the time", worker_wall, 0, 2**40)
        if name not in self._schedules:
            check_room("schedules", len(self._schedules), SCHEDULES_MAX)
            # Take the earlier clock: a clock that is ahead would block the schedule.
            self._schedules[name] = _Schedule(int(min(worker_wall, now())))
        return self._schedules[name].last_wall

    @raises(BadInput, LimitReached)
    def claim(self, name: str, time_wall: int, worker: str) -> Claimed:
        """Claim a run time. It is refused if it is not after the last one, or is not due yet.

        `worker` must be unique. A worker that repeats its claim gets the same token again.
        """
        check_name("the worker's name", worker)
        # The schedule may have been removed since this worker joined.
        self.join(name, time_wall)
        schedule = self._schedules[name]
        if schedule.last_wall < time_wall <= now() + EARLY_MAX:
            # A restored state has forgotten the tokens that were given out after its backup.
            self._last_token = max(self._last_token + 1, generation())
            schedule.last_wall = time_wall
            schedule.runs = [*schedule.runs, Run(time_wall, worker, self._last_token)][-RUNS_KEPT:]
        for run in schedule.runs:
            if (run.time_wall, run.worker) == (time_wall, worker):
                return Claimed(run.token, schedule.last_wall)
        return Claimed(0, schedule.last_wall)

    def finish(self, name: str, token: int, result: str) -> None:
        """Record the result of a run, if it is still among the last `RUNS_KEPT`."""
        runs = self._schedules[name].runs if name in self._schedules else []
        for place, run in enumerate(runs):
            if run.token == token:
                runs[place] = replace(run, result=result[:RESULT_CHARACTERS_MAX])

    def remove(self, name: str) -> bool:
        """Forget a schedule, and return whether it existed."""
        return self._schedules.pop(name, None) is not None

    @query
    def runs(self, name: str) -> list[Run]:
        """Return the last runs of a schedule, the oldest first."""
        return list(self._schedules[name].runs) if name in self._schedules else []

    @query
    def last_runs(self, after_name: str = "") -> dict[str, Run | None]:
        """Return a page of the schedules in order, with the last run of each."""
        names = heapq.nsmallest(NAMES_PER_PAGE, filter(after_name.__lt__, self._schedules))
        return {name: next(reversed(self._schedules[name].runs), None) for name in names}
