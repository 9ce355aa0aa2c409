"""`Cron` and `AsyncCron`: the helpers of `Schedule`. They run a function on one of many machines.

cronsim computes the run times. It follows Debian's cron, also when daylight saving time begins or
ends. It comes with the extras `cron` and `cli`.
"""

import asyncio
import hashlib
from bisect import bisect_left
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from itertools import islice, takewhile
from typing import TYPE_CHECKING, Final, Literal, get_args
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from liferaft.client.client import stand_in_for
from liferaft.errors import BadInput, ConfigurationError
from liferaft.recipes.errors import check_name, check_range
from liferaft.recipes.helpers.base import (
    TEMPORARY,
    Cluster,
    describe,
    log,
    pause_after,
    persist,
)
from liferaft.recipes.helpers.blocking import blocking
from liferaft.recipes.helpers.worker import AsyncWorker, BlockingWorker, Pool
from liferaft.recipes.schedule import ANSWER_WAIT, LATE_MAX, Claimed, Definition, Run, Schedule
from liferaft.rpc.runtime.typed_calls import acall
from liferaft.system.durations import Duration

if TYPE_CHECKING:
    from cronsim import CronSim

Missed = Literal["skip", "once", "all"]

CLOCK_INTERVAL: Final = 10.0
"""A waiting worker reads its wall clock this often, because the clock may be set."""

REFUSED_PAUSE: Final = 1.0
"""Seconds between two claims of a run time that is not due by the leader's clock."""

POLL_INTERVAL: Final = 1.0
"""An outdated worker asks for the schedule this often, and a busy one looks for skipped times."""

CLAIM_WAIT: Final = 2.0
"""Seconds that a busy worker leaves to the free ones before it reports a run time."""

SKIPS_LISTED: Final = 10
"""Of a longer gap, only this many run times are reported singly, and the others as one range."""

_NICKNAMES: Final = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
}


@dataclass(frozen=True)
class Firing:
    """A run that this worker has claimed: its planned time, and its fencing token."""

    time: datetime
    token: int


@dataclass
class _Worker:
    """One call of `AsyncCron.run`, and what it last learned from the cluster."""

    stub: Schedule
    name: str
    last_wall: int = 0
    has_joined: bool = False
    is_outdated: bool = False


class AsyncCron(AsyncWorker[Schedule]):
    """A schedule for asyncio. Of all workers with the same `name`, one gets each run time.

    `run` stores the expression and the time zone in the cluster, and a changed one begins then. If
    workers differ, the newest definition that has a living worker is in force.

    The helper connects at its first call. Its methods can also raise the errors of any remote call,
    such as `Unreachable` or `CommandTimedOut`: see docs/explanation/delivery.md.

    Args:
        name: the name of the schedule, of 1 to 256 characters.
        expression: five fields as in a crontab, six with the seconds first, or "@daily".
        cluster: the addresses of the nodes, or a `liferaft.Client`; by default the configured ones.
        time_zone: a name such as "Europe/Berlin".
        missed: what to do with run times that passed while no worker could claim them. "once" runs
            the last of them, and "all" runs each. "skip" runs the last only within 60 seconds.

    Raises:
        BadInput: if the name, the expression, the time zone or `missed` is invalid.
        ConfigurationError: if `liferaft[cron]` is not installed, or a setting of the client is
            invalid.
    """

    def __init__(
        self,
        name: str,
        expression: str,
        *,
        cluster: Cluster = "",
        time_zone: str = "UTC",
        missed: Missed = "skip",
    ) -> None:
        check_name("the schedule's name", name)
        if missed not in get_args(Missed):
            raise BadInput(f"missed is {missed!r}: use one of {', '.join(get_args(Missed))}")
        if not isinstance(expression, str):
            raise BadInput(f"the cron expression is {expression!r}: give text, such as '0 3 * * *'")
        if not isinstance(time_zone, str):
            raise BadInput(f"the time zone is {time_zone!r}: give a name, such as 'Europe/Berlin'")
        super().__init__(Schedule, cluster)
        self._name = name
        self._missed = missed
        self._expression = _NICKNAMES.get(expression.strip(), expression)
        try:
            self._zone = ZoneInfo(time_zone)
        except (ZoneInfoNotFoundError, ValueError, OSError):
            raise BadInput(
                f"the time zone {time_zone!r} is unknown: use a name such as Europe/Berlin"
            ) from None
        # This also parses the expression, so a wrong one is refused without a cluster.
        self._seconds = sorted(self._parse(self._expression, 0).seconds)
        if not self.next_runs(1):
            raise BadInput(f"the cron expression {expression!r} has no run in the next 50 years")
        check_name("the cron expression", expression)
        self._definition = Definition(" ".join(expression.split()), time_zone, self._key())

    def next_runs(self, count: int = 5) -> list[datetime]:
        """Compute the next run times. This needs no cluster.

        Args:
            count: the number of run times, from 0 to 100,000.

        Returns:
            The times in the schedule's time zone, the earliest first.

        Raises:
            BadInput: if `count` is out of range.
        """
        check_range("count", count, 0, 100_000)
        client = stand_in_for(self._given) or self._given
        times = islice(self._times(client.process.now()), count)
        return [datetime.fromtimestamp(each, self._zone) for each in times]

    async def run(
        self, function: Callable[[Firing], Awaitable[object]], *, time_limit: Duration | None = None
    ) -> None:
        """Await `function(firing)` for each run time that this worker claims.

        A run that fails, or whose worker dies, is not repeated. Failures are logged, and `history`
        shows them. After `time_limit` seconds, the function is cancelled, and its run has failed.

        After `stop` or SIGTERM, this returns when a running function has ended. A second SIGTERM
        cancels the function.

        Args:
            function: the work of one run. It gets a `Firing`, and its result is ignored.
            time_limit: seconds that one run may take; by default there is no limit.

        Raises:
            BadInput: if `time_limit` is out of range.
            LimitReached: if the cluster has too many schedules.
        """
        await self._run_pool(partial(self._work, function), time_limit)

    async def history(self) -> list[Run]:
        """Read the recent runs of all workers of this schedule.

        Returns:
            The last 20 runs and the last 20 skipped run times, the oldest first.
        """
        return await acall((await self._connected()).runs, self._name)

    async def remove(self) -> bool:
        """Make the cluster forget the schedule. A worker that still runs adds it again.

        Returns:
            Whether the schedule existed.
        """
        return await acall((await self._connected()).remove, self._name)

    async def _work(self, function: Callable[[Firing], Awaitable[object]], pool: Pool) -> None:
        # The cluster gives the same token to a repeated claim with the same name, so each `run`
        # needs its own name.
        worker = _Worker(await self._connected(None), self._client.process.new_name())
        await self._join(worker)
        keeping = self._start(self._keep_definition(worker))
        try:
            while True:
                due, token = await self._claim_next(worker, pool)
                await self._fire(function, due, token, worker, pool)
                pool.end_work()
        finally:
            keeping.cancel()

    async def _fire(
        self,
        function: Callable[[Firing], Awaitable[object]],
        due: int,
        token: int,
        worker: _Worker,
        pool: Pool,
    ) -> None:
        """Call the function, and record the result of the run."""

        async def finish(result: str) -> None:
            watching.cancel()
            call = partial(acall, worker.stub.finish, self._name, token, result)
            await self._deliver(call)

        async def give_up(error: Exception | None) -> None:
            await finish("interrupted" if error is None else describe(error))

        firing = Firing(datetime.fromtimestamp(due, self._zone), token)
        watching = self._start(self._watch_while_busy(worker, due))
        try:
            await pool.call_in_own_task(function, firing, f"the run of {self._name!r}", give_up)
        except Exception as error:  # noqa: BLE001 - the schedule continues
            log.exception("the run of %r for %s failed", self._name, firing.time)
            await give_up(error)
        except asyncio.CancelledError:
            await give_up(None)
            raise
        else:
            await finish("ok")

    async def _claim_next(self, worker: _Worker, pool: Pool) -> tuple[int, int]:
        """Wait until this worker has claimed a run time. Return the time and its token."""
        stub = worker.stub
        name = self._name
        key = self._definition.key
        while True:
            if not worker.has_joined:
                await self._join(worker)
            if worker.is_outdated:
                await asyncio.sleep(POLL_INTERVAL)
                await self._join(worker)
                continue
            now = self._client.process.now()
            last = worker.last_wall
            if (first := next(self._times(last))) > now:
                await self._client.process.sleep(min(first - now, CLOCK_INTERVAL))
                continue
            skipped, due = self._apply_policy(worker, now, "no worker could claim it in time")
            following = next(self._times(due or now))
            # No other worker gets a claimed run time, so `stop` must not cancel the claim.
            pool.begin_work()
            try:
                if due is None:
                    answer = await acall(stub.skip, name, key, skipped, following)
                else:
                    run = Run(due, worker.name, 0)
                    answer = await acall(stub.claim, name, key, run, following, skipped)
            except TEMPORARY as error:
                pool.end_work()
                await pause_after(error)
                continue  # After an outage, the run time may count as missed.
            # Another worker may have claimed this time, or later ones. Continue after those.
            self._learn(worker, answer)
            if due is not None and answer.token:
                return due, answer.token
            pool.end_work()
            # No worker has this time, so the loop claims it again. Each claim is a write to the
            # log, which is the reason for the pause.
            if worker.last_wall == last and worker.has_joined and not worker.is_outdated:
                log.warning("a run of %r is due here, but not by the leader's clock", name)
                await asyncio.sleep(REFUSED_PAUSE)

    async def _join(self, worker: _Worker) -> None:
        """Report this worker's definition, and the first run time if the definition is new."""
        stub = worker.stub
        name = self._name
        definition = self._definition
        answer = await persist(
            lambda: acall(stub.join, name, definition, worker.name, self._client.process.now())
        )
        self._learn(worker, answer)
        if answer.status is not None and not worker.is_outdated and not answer.status.next_wall:
            last = answer.status.last_wall
            plan = partial(acall, stub.plan, name, definition.key, last)
            self._learn(worker, await persist(partial(plan, next(self._times(last)))))

    async def _keep_definition(self, worker: _Worker) -> None:
        """Answer workers with older definitions, and notice a newer one, also during a run."""
        wait = partial(acall, worker.stub.wait_for_rival, self._name, self._definition.key)
        while True:
            await persist(wait)
            await self._join(worker)
            await asyncio.sleep(ANSWER_WAIT / 4)

    async def _watch_while_busy(self, worker: _Worker, running: int) -> None:
        """Report the run times that no worker claims while this one runs the function."""
        stub = worker.stub
        name = self._name
        key = self._definition.key
        reason = f"the run for {self._format(running)} had not ended"
        has_warned = False
        reported = (0, 0)
        await asyncio.sleep(CLAIM_WAIT)
        while True:
            await asyncio.sleep(POLL_INTERVAL)
            now = self._client.process.now() - CLAIM_WAIT
            if worker.is_outdated or next(self._times(worker.last_wall)) > now:
                continue
            skipped, due = self._apply_policy(worker, now, reason)
            if (news := (skipped[-1].time_wall if skipped else 0, due or 0)) == reported:
                continue
            reported = news
            if skipped:
                following = next(self._times(max(skipped[-1].time_wall, skipped[-1].until_wall)))
                note = partial(acall, stub.note_skipped, name, key, skipped, following)
                self._learn(worker, await persist(note))
            else:
                status = await persist(partial(acall, stub.status, name))
                self._learn(worker, Claimed(status))
            is_overdue = worker.last_wall < (due or 0)
            if is_overdue and not (has_warned or worker.is_outdated):
                has_warned = True
                log.warning("%r is overdue: %s, and no other worker is free", name, reason)

    def _learn(self, worker: _Worker, answer: Claimed) -> None:
        """Take over the state of the schedule from an answer, and log what has happened."""
        for run in answer.skipped:
            times = " to ".join(self._format(at) for at in (run.time_wall, run.until_wall) if at)
            subject = "each run" if run.until_wall else "the run"
            log.warning("%s of %r for %s was %s", subject, self._name, times, run.result)
        worker.has_joined = answer.status is not None
        if answer.status is None:
            return
        stored = answer.status.definition
        own = self._definition
        was_outdated, worker.is_outdated = worker.is_outdated, stored.key != own.key
        worker.last_wall = answer.status.last_wall
        if worker.is_outdated and not was_outdated:
            log.warning(
                "this worker of %r is outdated: it has %r (%s), but %r (%s) is in force. It runs"
                " nothing while a worker with that definition lives",
                *(self._name, own.expression, own.time_zone, stored.expression, stored.time_zone),
            )
        elif was_outdated and not worker.is_outdated:
            log.warning(
                "%r runs by %r (%s) again, because no worker with a newer definition is left",
                *(self._name, own.expression, own.time_zone),
            )

    def _apply_policy(
        self, worker: _Worker, now: float, reason: str
    ) -> tuple[list[Run], int | None]:
        """Divide the run times that have passed into skipped ones, and the one to run now."""
        first = next(self._times(worker.last_wall))
        if self._missed == "all":
            return [], first

        def passed(start: int) -> list[int]:
            times = takewhile(lambda each: each <= now, self._times(start))
            return list(islice(times, SKIPS_LISTED + 2))

        times = passed(worker.last_wall)
        if is_long := len(times) > SKIPS_LISTED + 1:
            # A gap can have millions of run times, so find its last ones by bisection.
            starts = range(first, int(now))
            place = bisect_left(starts, True, key=lambda at: len(passed(at)) <= SKIPS_LISTED + 1)
            times = passed(starts[place])
        due = None if self._missed == "skip" and now - times[-1] > LATE_MAX else times.pop()
        result = f"skipped: {reason}"
        skipped = [Run(each, worker.name, 0, result) for each in times]
        if is_long:
            skipped[0] = Run(first, worker.name, 0, result, until_wall=times[0])
        return skipped, due

    def _format(self, wall: int) -> str:
        return str(datetime.fromtimestamp(wall, self._zone))

    def _key(self) -> str:
        """Return a hash of the parsed definition, which is equal for "@daily" and "0 0 * * *"."""
        parsed = self._parse(self._expression, 0)
        # Both 0 and 7 are Sunday.
        weekdays = {0 if each == 7 else each for each in parsed.weekdays}
        fields = (parsed.seconds, parsed.minutes, parsed.hours, parsed.days, parsed.months)
        zone = self._zone.key.removeprefix("Etc/")
        # A * changes how days and weekdays combine, and the rule for daylight saving time.
        # With six fields, the hash ignores that rule, as in 0.1.0. Another hash would redefine the
        # schedule during an upgrade, and so drop its missed runs.
        rules = (parsed.day_and, zone != "UTC" and parsed.fixup_tz is not None)
        text = repr(([sorted(map(str, each)) for each in (*fields, weekdays)], rules, zone))
        return hashlib.sha256(text.encode()).hexdigest()[:16]

    def _times(self, start: float) -> Iterator[int]:
        """Yield the run times after `start`. All are in seconds since 1970."""
        # cronsim applies the rule for daylight saving time only to five fields. So it finds the
        # minutes, beginning with the one that contains `start`, and the seconds are added here.
        minutes = self._parse(" ".join(self._expression.split()[-5:]), start - 60)
        walls = (int(each.timestamp()) + second for each in minutes for second in self._seconds)
        # In the hour that repeats in autumn, cronsim can also begin with a time of its first pass.
        return (wall for wall in walls if wall > start)

    def _parse(self, expression: str, start: float) -> "CronSim":
        try:
            from cronsim import CronSim, CronSimError  # noqa: PLC0415 - an optional extra
        except ImportError as error:
            raise ConfigurationError(
                "schedules need the package cronsim: pip install 'liferaft[cron]'"
            ) from error
        try:
            return CronSim(expression, datetime.fromtimestamp(start, self._zone))
        except CronSimError as error:
            raise BadInput(
                f"the cron expression {expression!r} is wrong ({error}): give minute, hour,"
                " day, month and weekday, as in '0 3 * * *'"
            ) from None


class Cron(BlockingWorker[AsyncCron]):
    """A schedule for blocking code. Of all workers with the same `name`, one gets each run time.

    `run` stores the expression and the time zone in the cluster, and a changed one begins then. If
    workers differ, the newest definition that has a living worker is in force.

    The helper connects at its first call. Its methods can also raise the errors of any remote call,
    such as `Unreachable` or `CommandTimedOut`: see docs/explanation/delivery.md.

    Args:
        name: the name of the schedule, of 1 to 256 characters.
        expression: five fields as in a crontab, six with the seconds first, or "@daily".
        cluster: the addresses of the nodes, or a `liferaft.Client`; by default the configured ones.
        time_zone: a name such as "Europe/Berlin".
        missed: what to do with run times that passed while no worker could claim them. "once" runs
            the last of them, and "all" runs each. "skip" runs the last only within 60 seconds.

    Raises:
        BadInput: if the name, the expression, the time zone or `missed` is invalid.
        ConfigurationError: if `liferaft[cron]` is not installed, or a setting of the client is
            invalid.
    """

    def __init__(
        self,
        name: str,
        expression: str,
        *,
        cluster: Cluster = "",
        time_zone: str = "UTC",
        missed: Missed = "skip",
    ) -> None:
        make = partial(AsyncCron, name, expression, cluster=cluster)
        super().__init__(partial(make, time_zone=time_zone, missed=missed))

    def next_runs(self, count: int = 5) -> list[datetime]:
        """Compute the next run times. This needs no cluster.

        Args:
            count: the number of run times, from 0 to 100,000.

        Returns:
            The times in the schedule's time zone, the earliest first.

        Raises:
            BadInput: if `count` is out of range.
        """
        return self._helper.next_runs(count)

    def run(
        self, function: Callable[[Firing], object], *, time_limit: Duration | None = None
    ) -> None:
        """Call `function(firing)` for each claimed run, until `stop`, SIGTERM or Ctrl-C.

        After `time_limit` seconds the run has failed. If the function has not ended a second later,
        **the process exits** with status 1. A second SIGTERM exits with status 143.

        A run that fails, or whose worker dies, is not repeated. Failures are logged, and `history`
        shows them.

        Args:
            function: the work of one run. It gets a `Firing`, and its result is ignored.
            time_limit: seconds that one run may take; by default there is no limit.

        Raises:
            BadInput: if `time_limit` is out of range.
            LimitReached: if the cluster has too many schedules.
        """
        self._work(lambda cron, call: cron.run(call, time_limit=time_limit), function)

    history = blocking(AsyncCron.history)
    remove = blocking(AsyncCron.remove)
