"""`liferaft cron`: run a command on a schedule, on one of several machines."""

import asyncio
import sys
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime
from typing import Annotated, TypeVar

from cyclopts import Parameter

from liferaft.cli.connection import UNSET, ConnectionOptions
from liferaft.cli.exits import ExitStatus
from liferaft.cli.guarded_command import Runner
from liferaft.cli.output import Json, report, table
from liferaft.client.client import Client
from liferaft.errors import ConfigurationError, LiferaftError
from liferaft.recipes.helpers.base import AsyncHelper
from liferaft.recipes.helpers.cron import AsyncCron, Firing, Missed
from liferaft.recipes.schedule import Run, Schedule, ScheduleStatus
from liferaft.rpc.runtime.typed_calls import acall

ResultT = TypeVar("ResultT")


def cron(
    name: str | None = None,
    expression: str | None = None,
    /,
    *command: str,
    time_zone: str = "UTC",
    missed: Missed = "skip",
    time_limit: float | None = None,
    next_runs: Annotated[int, Parameter(name="--next")] = 0,
    history: bool = False,
    remove: bool = False,
    connection: ConnectionOptions = UNSET,
    json: Json = False,
) -> int:
    """Run a command on a schedule, on one machine: `liferaft cron report "0 3 * * *" -- ./report`.

    Start this on several machines. For each run time, one of them runs the command, with the time
    in LIFERAFT_RUN_TIME and a rising number in LIFERAFT_FENCING_TOKEN. A failed run is not
    repeated. SIGTERM ends this process after a running command; a second one, or Ctrl-C, interrupts
    the command.

    Without an expression, this lists the schedules, with the next run of each and whether it is
    overdue.

    Parameters
    ----------
    name
        Name of the schedule.
    expression
        Minute, hour, day, month and weekday, as in a crontab. A sixth field in front is the second.
    command
        The command and its arguments, after --.
    time_zone
        Time zone of the expression, such as Europe/Berlin.
    missed
        What to do with run times that passed while no machine could run them: skip them if they are
        more than a minute old, run the last of them once, or run all.
    time_limit
        Seconds after which the command is killed, and the run has failed.
    next_runs
        Only print this many of the next run times.
    history
        Only print the last runs and skipped run times, with their machines and results.
    remove
        Only make the cluster forget the schedule. A running worker adds it again.
    """
    client = connection.client()
    if name is None:
        if next_runs or history or remove:
            raise ConfigurationError("the schedule's name is missing: `liferaft cron` lists them")
        _print_schedules(_ask(client, _all_schedules), json)
        return ExitStatus.OK
    if history:
        runs = _ask(client, lambda stub: acall(stub.runs, name))
        if not runs and _ask(client, lambda stub: acall(stub.status, name)) is None:
            raise _unknown(name)
        _print_history(runs, json)
        return ExitStatus.OK
    if remove:
        if not _ask(client, lambda stub: acall(stub.remove, name)):
            raise _unknown(name)
        return ExitStatus.OK
    if expression is None:
        status = _ask(client, lambda stub: acall(stub.status, name))
        if status is None:
            raise _unknown(name)
        if not next_runs:
            _print_schedules([status], json)
            return ExitStatus.OK
        expression, time_zone = status.definition.expression, status.definition.time_zone
    schedule = AsyncCron(name, expression, cluster=client, time_zone=time_zone, missed=missed)
    if next_runs:
        times = schedule.next_runs(next_runs)
        report(json, times, "\n".join(f"{each:%a %Y-%m-%d %H:%M:%S %Z}" for each in times))
        return ExitStatus.OK
    runner = Runner(command, connection)

    async def fire(firing: Firing) -> None:
        # A run has no lease: its time is never given to another worker, however long it takes.
        await runner.run_step(firing.token, None, {"LIFERAFT_RUN_TIME": firing.time.isoformat()})

    async def work() -> None:
        async with schedule:
            first = schedule.next_runs(1)[0]
            print(f"liferaft: the next run is at {first:%Y-%m-%d %H:%M:%S %Z}", file=sys.stderr)
            await schedule.run(fire, time_limit=time_limit)

    return runner.main_of_worker(work)


class _Schedules(AsyncHelper[Schedule]):
    """Access to the stored schedules. Unlike `AsyncCron`, it needs no expression."""

    async def ask(self, call: Callable[[Schedule], Awaitable[ResultT]]) -> ResultT:
        async with self:
            return await call(await self._connected())


def _ask(client: Client, call: Callable[[Schedule], Awaitable[ResultT]]) -> ResultT:
    return asyncio.run(_Schedules(Schedule, client).ask(call))


async def _all_schedules(stub: Schedule) -> list[ScheduleStatus]:
    found: list[ScheduleStatus] = []
    while page := await acall(stub.schedules, found[-1].name if found else ""):
        found += page
    return found


def _unknown(name: str) -> LiferaftError:
    return LiferaftError(f"there is no schedule {name!r}: `liferaft cron` lists them")


def _print_schedules(schedules: list[ScheduleStatus], is_json: bool) -> None:
    rows = [("NAME", "EXPRESSION", "ZONE", "NEXT RUN", "LAST RUN", "RESULT")]
    for each in schedules:
        expression, zone = each.definition.expression, each.definition.time_zone
        coming = ("OVERDUE since " if each.is_overdue else "") + _time(each.next_wall)
        run = each.last_run
        last = ("-", "-") if run is None else (_time(run.time_wall), run.result or "no result")
        rows.append((each.name, expression, zone, coming, *last))
    report(is_json, schedules, table(rows))


def _print_history(runs: list[Run], is_json: bool) -> None:
    rows = [("TIME", "WORKER", "RESULT")]
    for each in runs:
        until = f" (each run until {_time(each.until_wall)})" if each.until_wall else ""
        rows.append((_time(each.time_wall), each.worker, (each.result or "no result") + until))
    report(is_json, runs, table(rows))


def _time(wall: int) -> str:
    return str(datetime.fromtimestamp(wall, UTC)) if wall else "-"
