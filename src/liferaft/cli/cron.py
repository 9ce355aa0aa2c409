"""`liferaft cron`: run a command on a schedule, on one of several machines."""

import asyncio
import sys
from datetime import UTC, datetime
from typing import Annotated

from cyclopts import Parameter

from liferaft.cli.connection import UNSET, ConnectionOptions
from liferaft.cli.exits import ExitStatus
from liferaft.cli.guarded_command import Runner
from liferaft.cli.output import Json, report, table
from liferaft.recipes import AsyncCron, Firing
from liferaft.recipes.helpers.cron import Missed
from liferaft.recipes.schedule import Run


def cron(
    name: str,
    expression: str,
    /,
    *command: str,
    time_zone: str = "UTC",
    missed: Missed = "skip",
    next_runs: Annotated[int, Parameter(name="--next")] = 0,
    history: bool = False,
    connection: ConnectionOptions = UNSET,
    json: Json = False,
) -> int:
    """Run a command on a schedule, on one machine: `liferaft cron report "0 3 * * *" -- ./report`.

    Start this on several machines. For each run time, one of them runs the command, with the time
    in LIFERAFT_RUN_TIME and a rising number in LIFERAFT_FENCING_TOKEN. A failed run is not
    repeated. SIGTERM or Ctrl-C ends this process.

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
    next_runs
        Only print this many of the next run times.
    history
        Only print the last 20 runs, with their machines and results.
    """
    schedule = AsyncCron(
        name, expression, cluster=connection.client(), time_zone=time_zone, missed=missed
    )
    if next_runs:
        times = schedule.next_runs(next_runs)
        report(json, times, "\n".join(f"{each:%a %Y-%m-%d %H:%M:%S %Z}" for each in times))
        return ExitStatus.OK
    if history:
        runs = asyncio.run(_history(schedule))
        rows = [
            (datetime.fromtimestamp(each.time_wall, UTC), each.worker, each.result or "no result")
            for each in runs
        ]
        report(json, runs, table([("TIME", "WORKER", "RESULT"), *rows]))
        return ExitStatus.OK
    runner = Runner(command)

    async def fire(firing: Firing) -> None:
        # A run has no lease: its time is never given to another worker, however long it takes.
        await runner.run_step(firing.token, None, {"LIFERAFT_RUN_TIME": firing.time.isoformat()})

    async def work() -> int:
        async with schedule:
            first = schedule.next_runs(1)[0]
            print(f"liferaft: the next run is at {first:%Y-%m-%d %H:%M:%S %Z}", file=sys.stderr)
            await schedule.run(fire)

    return runner.main(work)


async def _history(schedule: AsyncCron) -> list[Run]:
    async with schedule:
        return await schedule.history()
