"""The command `python -m tools.bench`, with one subcommand for each benchmark."""

import asyncio
import shlex
import sys
import tempfile
import time
from collections.abc import Coroutine, Sequence
from pathlib import Path
from typing import Annotated, Any, Final, Literal, TypeVar

import msgspec
from cyclopts import App, Parameter
from cyclopts.validators import Number
from rich.console import Console
from rich.table import Table

from liferaft.cli.exits import ExitStatus
from liferaft.errors import ConfigurationError
from liferaft.operating_system import new_event_loop
from tools.bench.builds import ROOT, WORKING_TREE, build_of_commit
from tools.bench.counts import SCENARIOS, count_work, write_budgets
from tools.bench.load import Offered
from tools.bench.overload import Overload, bench_overload
from tools.bench.page import describe_origin, format_tables, write_page
from tools.bench.samples import Options, Results
from tools.bench.sections import SECTIONS
from tools.bench.timers import bench_timers
from tools.bench.waiting import measure_cost, watch_through_kills
from tools.command_line import run_app

APP: Final = App(
    name="python -m tools.bench",
    help="Measure liferaft. Figures are only comparable within one run on one machine.",
    default_parameter=Parameter(negative=()),
    version_flags=(),
)

RESULTS: Final = ROOT / "build" / "bench"
"""The directory with the latest samples of each section, as JSON files."""

_DEFAULTS: Final = Options()

BUSY_MAX: Final = 0.8
"""CPU use of the load generator, in cores, above which it may limit the result itself."""

Positive = Annotated[int, Parameter(validator=Number(gte=1))]
Seconds = Annotated[float, Parameter(validator=Number(gt=0))]
Result = TypeVar("Result")


@APP.command
def compare(
    *sections: str,
    rounds: Positive = _DEFAULTS.rounds,
    seconds: Seconds = _DEFAULTS.seconds,
    in_flight: tuple[Positive, ...] = (),
    size_bytes: Positive = _DEFAULTS.size_bytes,
    writes: Positive = _DEFAULTS.writes,
    profile: Literal["default", "lan", "wan"] = "default",
    baseline: str = "",
    without: tuple[Literal["etcd", "pysyncobj", "pyro5", "rpyc", "grpc"], ...] = (),
) -> int:
    """Compare liferaft with the installed systems, print tables, and save the samples for `page`.

    All sections together take about 15 minutes, and less with `--rounds 3 --seconds 0.7`. The
    clusters store their data below TMPDIR, which must be on a real disk.

    Parameters
    ----------
    sections
        Any of writes, reads, consistency, sizes, clients, slow-follower, memory, failover, rpc,
        idle and simulation. The default is all of them.
    rounds
        Number of times that each system is measured.
    seconds
        Duration of one measurement. The sections consistency and rpc use a quarter of it.
    in_flight
        Number of concurrent calls of a client, instead of the section's own; can be repeated.
    size_bytes
        Size of the values in the key-value stores.
    writes
        Number of writes in the section memory.
    profile
        Timeouts of liferaft in the section failover, as for liferaft node.
    baseline
        Also measure the liferaft of this git commit.
    without
        Leave a system out; can be repeated.
    """
    for name in sections:
        if name not in SECTIONS:
            raise ConfigurationError(f"there is no section {name}: use {', '.join(SECTIONS)}")
    builds = [WORKING_TREE]
    with tempfile.TemporaryDirectory(prefix="liferaft-baseline-") as directory:
        if baseline:
            builds.append(build_of_commit(baseline, Path(directory)))
        options = Options(
            tuple(builds), without, rounds, seconds, in_flight, size_bytes, writes, profile
        )
        _run(_measure_sections(sections or list(SECTIONS), options))
    return ExitStatus.OK


async def _measure_sections(names: Sequence[str], options: Options) -> None:
    origin = describe_origin(f"{APP.name[0]} {shlex.join(sys.argv[1:])}")
    print(origin, flush=True)
    RESULTS.mkdir(parents=True, exist_ok=True)
    for name in names:
        section, began = SECTIONS[name], time.monotonic()
        results = Results(origin, [sample async for sample in section.measure(options)])
        (RESULTS / f"{name}.json").write_bytes(msgspec.json.encode(results))
        print(f"\n## {section.title} (measured in {time.monotonic() - began:.0f} s)\n")
        print(format_tables(section, results), flush=True)


@APP.command
def page(directory: Path, /) -> int:
    """Write benchmarks.md and its plots, from the latest run of each section of `compare`.

    Parameters
    ----------
    directory
        The directory for the files.
    """
    measured = {
        file.stem: msgspec.json.decode(file.read_bytes(), type=Results)
        for file in RESULTS.glob("*.json")
    }
    write_page(directory, measured)
    print(f"wrote {directory / 'benchmarks.md'}")
    return ExitStatus.OK


@APP.command
def counts(*, write: bool = False) -> int:
    """Count the work for 1,000 writes. The counts do not depend on the speed of the machine.

    Parameters
    ----------
    write
        Make these counts the budgets that the tests check.
    """
    found = {name: count_work(scenario) for name, scenario in SCENARIOS.items()}
    print(msgspec.json.format(msgspec.json.encode(found)).decode())
    if write:
        write_budgets(found)
    return ExitStatus.OK


@APP.command
def overload(
    *,
    rounds: Positive = 3,
    seconds: Seconds = 5.0,
    size_bytes: Positive = 256,
    json: bool = False,
) -> int:
    """Measure how much throughput a cluster keeps when it is offered twice its peak load.

    Exit status: 0 if it keeps at least 80 %, otherwise 1.

    Parameters
    ----------
    rounds
        Number of times that the peak load and twice the peak load are measured.
    seconds
        Duration of each measurement.
    size_bytes
        Size of a value.
    json
        Print only the results, as JSON.
    """
    found = _run(bench_overload(rounds=rounds, seconds=seconds, size_bytes=size_bytes))
    if json:
        _print_json(found)
    else:
        Console().print(_overload_table(found))
        print("\n".join(_overload_notes(found)))
    return ExitStatus.OK if found.is_kept else ExitStatus.NEGATIVE


@APP.command
def timers(*, pending: Positive = 100_000, due: Positive = 20_000, seconds: Seconds = 1.0) -> int:
    """Measure the cost of timers on three nodes. The exit status is not 0 after an election.

    Parameters
    ----------
    pending
        Number of pending timers.
    due
        Number of timers that are due at once.
    seconds
        Duration of each measurement of the command rate.
    """
    found = _run(bench_timers(pending=pending, due=due, seconds=seconds))
    empty, armed, *moved = (f"{each / 2**20:.0f}" for each in found.memory_bytes)
    print(f"commands/s: {found.rate_without:,.0f} without timers, {found.rate_with:,.0f} with")
    print(f"leader's memory in MiB: {empty} without timers, {armed} with {pending:,}")
    print(f"after each round of moving all timers: {', '.join(moved)}")
    print(f"timers armed or moved per second: {found.moves_per_second:,.0f}")
    print(f"longest command while {due:,} timers were due: {_milliseconds(found.longest_wait)}")
    print(f"elections: {found.elections}")
    return ExitStatus.NEGATIVE if found.elections else ExitStatus.OK


@APP.command
def waiting(
    *,
    queries: Positive = 10_000,
    connections: Positive = 100,
    rounds: Positive = 150,
    seconds: Seconds = 0.1,
    idle_seconds: Seconds = 4.0,
    watch: bool = False,
) -> int:
    """Measure the throughput, CPU time and memory that waiting queries cost.

    Parameters
    ----------
    queries
        Number of waiting queries, each with its own key.
    connections
        Number of connections on which they wait.
    rounds
        Number of pairs of measurements while the queries wait on each of the two clusters.
    seconds
        Duration of each measurement of commands.
    idle_seconds
        Duration of the measurement of CPU time without commands.
    watch
        Wait with liferaft.watch, which renews each query after 30 seconds.
    """
    work = measure_cost(
        queries=queries,
        connections=connections,
        rounds=rounds,
        seconds=seconds,
        idle_seconds=idle_seconds,
        is_watch=watch,
    )
    _print_figures(_run(work))
    return ExitStatus.OK


@APP.command
def watchers(
    *,
    count: Positive = 2_000,
    connections: Positive = 100,
    kills: Positive = 12,
    interval: Seconds = 5.0,
) -> int:
    """Check the results of many watches, and measure their delay, while nodes are killed.

    Parameters
    ----------
    count
        Number of watches.
    connections
        Number of connections that they use.
    kills
        Number of times that a node is killed and restarted.
    interval
        Seconds between two kills.
    """
    work = watch_through_kills(
        watchers=count, connections=connections, kills=kills, interval=interval
    )
    _print_figures(_run(work))
    return ExitStatus.OK


def _print_figures(figures: dict[str, float]) -> None:
    for name, value in figures.items():
        print(f"{round(value, 1):>10,}  {name}")


def _run(work: Coroutine[Any, Any, Result]) -> Result:
    with asyncio.Runner(loop_factory=new_event_loop) as runner:
        return runner.run(work)


def _print_json(found: object) -> None:
    print(msgspec.json.encode(found).decode())


def _overload_table(found: Overload) -> Table:
    table = Table(title=f"Overload, {found.size_bytes:,} bytes")
    table.add_column("")
    # "CPU" is the CPU use of the load generator.
    for heading in (
        "offered/s",
        "in time/s",
        "refused",
        "refusal p99",
        "failed",
        "p50",
        "p99",
        "CPU",
    ):
        table.add_column(heading, justify="right")
    for offered in found.rising:
        table.add_row("rising", *_overload_cells(offered))
    for each in found.rounds:
        table.add_row("peak", *_overload_cells(each.peak))
        table.add_row("twice", *_overload_cells(each.twice))
    return table


def _overload_cells(offered: Offered) -> list[str]:
    return [
        f"{offered.rate:,.0f}",
        f"{offered.goodput:,.0f}",
        f"{offered.refused_share:.0%}",
        _milliseconds(offered.refused_p99),
        str(offered.late + offered.failed),
        _milliseconds(offered.p50),
        _milliseconds(offered.p99),
        f"{offered.busy:.0%}",
    ]


def _overload_notes(found: Overload) -> list[str]:
    rounds = ", ".join(f"{each.kept:.0%}" for each in found.rounds)
    memory = ", ".join(f"{each.memory_bytes / 2**20:.0f}" for each in found.rounds)
    lateness = max(each.twice.lateness for each in found.rounds)
    elections = sum(each.has_other_leader for each in found.rounds)
    notes = [
        f"throughput at twice the peak load: {found.kept:.0%} of the peak (rounds: {rounds}), "
        + ("as required" if found.is_kept else "BELOW the required 80 %"),
        f"leader's memory in MiB: {found.memory_bytes / 2**20:.0f}, after each round {memory}",
        f"99 % of the calls were sent at most {_milliseconds(lateness)} after their time",
    ]
    if elections:
        notes.append(f"rounds with an election: {elections}")
    if not found.is_pinned:
        notes.append("the load generator shared its cores with the nodes and slowed them down")
    if max(each.twice.busy for each in found.rounds) > BUSY_MAX:
        notes.append("the load generator used most of a core and may have limited the result")
    return notes


def _milliseconds(seconds: float | None, *, digits: int = 0) -> str:
    return "" if seconds is None else f"{seconds * 1e3:.{digits}f} ms"


if __name__ == "__main__":
    sys.exit(run_app(APP, sys.argv[1:]))
