"""The command `python -m tools.bench`, with one subcommand for each benchmark."""

import asyncio
import sys
from collections.abc import Coroutine, Sequence
from pathlib import Path
from typing import Annotated, Any, Final, Literal, TypeVar

import msgspec
from cyclopts import App, Parameter
from cyclopts.validators import Number
from rich.console import Console
from rich.table import Table

from liferaft.cli.exits import ExitStatus
from liferaft.ops.node import new_event_loop
from tools.bench.failover import bench_failover
from tools.bench.load import Measurement, Offered
from tools.bench.overload import Overload, bench_overload
from tools.bench.raft import bench_raft
from tools.bench.rpc import bench_idle, bench_rpc, missing_packages, write_report
from tools.command_line import run_app

APP: Final = App(
    name="python -m tools.bench",
    help="Measure liferaft. Figures are only comparable within one run on one machine.",
    default_parameter=Parameter(negative=()),
    version_flags=(),
)

BUSY_MAX: Final = 0.8
"""CPU use of the load generator, in cores, above which it may limit the result itself."""

Positive = Annotated[int, Parameter(validator=Number(gte=1))]
Seconds = Annotated[float, Parameter(validator=Number(gt=0))]
Result = TypeVar("Result")


@APP.command
def raft(
    *,
    in_flight: tuple[Positive, ...] = (64,),
    seconds: Seconds = 5.0,
    size_bytes: tuple[Positive, ...] = (256,),
    json: bool = False,
) -> int:
    """Measure durable writes, and reads of every consistency, on a cluster of three processes.

    If Debian's etcd-server and nghttp2-client are installed, etcd's writes are measured as well.

    Parameters
    ----------
    in_flight
        Number of concurrent calls; can be repeated. One call at a time is always measured as well.
    seconds
        Duration of each measurement.
    size_bytes
        Size of a value; can be repeated.
    json
        Print only the results, as JSON.
    """

    async def measure_all() -> list[Measurement]:
        return [
            result
            for size in size_bytes
            for lanes in in_flight
            for result in await bench_raft(in_flight=lanes, seconds=seconds, size_bytes=size)
        ]

    return _print_measurements("Replicated key-value store", _run(measure_all()), json=json)


@APP.command
def rpc(
    *,
    in_flight: tuple[Positive, ...] = (1, 16, 64, 256),
    seconds: Seconds = 2.0,
    size_bytes: tuple[Positive, ...] = (200, 65_536),
    any_core: bool = False,
    json: bool = False,
    write: Path | None = None,
) -> int:
    """Measure remote calls between two processes.

    The same calls are made with Pyro5, RPyC and grpcio where these are installed, and with a bare
    echo server for msgspec messages.

    Parameters
    ----------
    in_flight
        Number of concurrent calls; can be repeated.
    seconds
        Duration of each measurement.
    size_bytes
        Size of a call; can be repeated.
    any_core
        Let the system choose the cores for a single call in flight, instead of one core for both
        processes.
    json
        Print only the results, as JSON.
    write
        Write benchmarks.md and benchmarks.svg into this directory, including the cost of 1,000 idle
        connections. Needs matplotlib.
    """
    for package in missing_packages():
        print(f"not measured, because it is not installed: {package}", file=sys.stderr)
    results = _run(
        bench_rpc(in_flight=in_flight, seconds=seconds, sizes=size_bytes, is_pinned=not any_core)
    )
    if write is not None:
        idle = _run(bench_idle(seconds=seconds))
        write_report(write, results, idle, command="python -m tools.bench rpc --write DIRECTORY")
    return _print_measurements("Remote calls", results, json=json)


@APP.command
def failover(
    *,
    rounds: Positive = 21,
    profile: Literal["default", "lan", "wan"] = "default",
    json: bool = False,
) -> int:
    """Measure how long a cluster accepts no writes after the leader's process was killed.

    Parameters
    ----------
    rounds
        Number of times that the leader is killed.
    profile
        Timeouts of the nodes, as for liferaft node.
    json
        Print only the results, as JSON.
    """
    found = _run(bench_failover(rounds=rounds, profile=profile))
    if json:
        _print_json(found)
    else:
        print(
            f"time without writes after kill -9 of the leader, profile {profile}, {rounds} rounds: "
            f"median {found.median:.3f} s, {found.gaps[0]:.3f} to {found.gaps[-1]:.3f} s"
        )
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


def _run(work: Coroutine[Any, Any, Result]) -> Result:
    with asyncio.Runner(loop_factory=new_event_loop) as runner:
        return runner.run(work)


def _print_json(found: object) -> None:
    print(msgspec.json.encode(found).decode())


def _print_measurements(title: str, results: Sequence[Measurement], *, json: bool) -> int:
    """Print the results, and return the exit status, which is not 0 if calls failed."""
    if json:
        _print_json(results)
    else:
        for size in dict.fromkeys(result.size_bytes for result in results):
            of_size = [result for result in results if result.size_bytes == size]
            Console().print(_table(f"{title}, {size:,} bytes", of_size))
    return ExitStatus.NEGATIVE if any(result.errors for result in results) else ExitStatus.OK


def _table(title: str, results: Sequence[Measurement]) -> Table:
    table = Table(title=title)
    table.add_column("")
    for heading in ("in flight", "per second", "p50", "p99", "errors"):
        table.add_column(heading, justify="right")
    for result in results:
        table.add_row(
            result.name,
            str(result.in_flight),
            f"{result.calls_per_second:,.0f}",
            _milliseconds(result.p50, digits=2),
            _milliseconds(result.p99, digits=2),
            str(result.errors),
        )
    return table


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
