"""`liferaft sim`: simulated clusters with faults, reproducible from a seed."""

import os
import sys
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Final

import msgspec
from cyclopts import Parameter
from cyclopts.validators import Number
from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeRemainingColumn
from rich.table import Table

from liferaft.cli.exits import ExitStatus
from liferaft.errors import ConfigurationError
from liferaft.system.hash_seed import FIXED_SEED
from liferaft.system.processes import replace_process
from liferaft.system.user_modules import search_directory_for
from liferaft.testing.sim.isolation import run_isolated
from liferaft.testing.sim.options import Changes, SimulationOptions, UserOptions, check_options
from liferaft.testing.sim.report.recording import Recording
from liferaft.testing.sim.report.timeline import RunSummary
from liferaft.testing.sim.run import SimulationFailed, SimulationResult
from liferaft.testing.sim.seeds import Outcome, RunSeed, SeedFailure, Summary, run_seeds
from liferaft.testing.sim.seeds import shrink as shrink_run

FAILURES_SHOWN_MAX: Final = 3
"""Maximum number of failures that are printed without `--verbose`. One mistake often fails every
seed, and a hundred reports would hide the first one."""

_DEFAULTS: Final = SimulationOptions()
_NOT_REPEATABLE: Final = (
    "The run had no violation when it was repeated, or it had a different one. It depends on"
    " something outside the simulation, such as the real clock, uuid.uuid4() or a file."
)
Positive = Annotated[int, Parameter(validator=Number(gte=1))]


@Parameter(name="*")
@dataclass(frozen=True)
class RunOptions:
    """The options that select the runs and their output."""

    seeds: Positive = 100
    """Number of seeds. Each is a separate run."""

    first_seed: int = 0
    """The first seed."""

    seed: int | None = None
    """Run only this seed."""

    nodes: int = _DEFAULTS.nodes
    """Number of nodes of each cluster."""

    clients: int = _DEFAULTS.clients
    """Number of clients."""

    commands_per_second: float = _DEFAULTS.commands_per_second
    """Approximate number of calls of all clients together per virtual second."""

    seconds: float = _DEFAULTS.seconds
    """Duration of the faults, in virtual seconds."""

    profile: str = _DEFAULTS.profile
    """Kind of faults: mixed, network, process, disk, clock or calm (none)."""

    changes: Changes = _DEFAULTS.changes
    """Which runs also change members and leaders: "no" (none), "some" (about half) or "all"."""

    keep: str = ""
    """Inject only these faults of the run: their numbers, separated by commas, or none."""

    jobs: Positive = 1
    """Number of processes."""

    events: Path | None = None
    """With --seed: write all state changes to this file, as one JSON object per line."""

    trace: Path | None = None
    """With --seed: write a timeline of the run to this file, as an HTML page."""

    shrink: bool = False
    """After a violation: search for a shorter run with the same violation. --events and --trace
    then describe the shorter run."""

    verbose: bool = False
    """Print every failure, and statistics of Raft: elections, faults and rare situations."""

    json: bool = False
    """Print only the result, as a JSON object."""


def sim(
    target: str = "",
    /,
    *,
    workload: str = "",
    invariant: list[str] | None = None,
    burst: Positive = _DEFAULTS.burst,
    runs: RunOptions | None = None,
) -> int:
    """Run your class on simulated clusters with random faults, and check its invariants.

    Each run also checks that the replicas are equal, and the safety properties of Raft. The exit
    status is 0 if all properties hold, and 1 if one was violated. The report names the violation
    and a command that repeats the run.

    Parameters
    ----------
    target
        Your class, as module:Class. Required.
    workload
        module:function of an async function that is called with a stub and a random.Random, and
        makes one step of one client. Required.
    invariant
        module:function of a function that is called with a replica's object, and raises or returns
        False if the object's state is wrong. Repeat the option for several.
    burst
        Number of steps that a client makes concurrently.
    """
    if not target:  # The parser's message for a missing argument would not say what to write.
        raise ConfigurationError(
            "name a class and an async function that calls it: liferaft sim module:Class"
            " --workload module:function. See `liferaft sim --help`."
        )
    search_directory_for([target, workload, *(invariant or ())])
    _fix_hash_seed()
    options = UserOptions(
        target=target, workload=workload, invariants=tuple(invariant or ()), burst=burst
    )
    return run_simulations(run_isolated, runs or RunOptions(), options)


def run_simulations(run: RunSeed, runs: RunOptions, options: SimulationOptions) -> int:
    """Run the workload of `options` as `runs` says, print the result, and return the status."""
    options = msgspec.structs.replace(
        options,
        nodes=runs.nodes,
        clients=runs.clients,
        commands_per_second=runs.commands_per_second,
        seconds=runs.seconds,
        profile=runs.profile,
        changes=runs.changes,
        keep=_parse_keep(runs.keep),
    )
    check_options(options)
    if runs.seed is not None:
        return _run_one(run, runs.seed, runs, options)
    for name, path in (("--events", runs.events), ("--trace", runs.trace)):
        if path is not None:
            raise ConfigurationError(f"{name} describes a single run: also pass --seed")
    return _run_many(run, runs, options)


def _fix_hash_seed() -> None:
    """Restart the command with a fixed hash seed, which Python reads only at its start.

    The order of a set of strings depends on it, and a user's code may depend on that order.
    """
    is_own_process = sys.argv[1:2] == ["sim"]  # false if another program calls `main.run`
    if is_own_process and sys.flags.hash_randomization:
        # With -P, the module path is that of the command `liferaft`, without the current directory.
        command = [sys.executable, "-P", "-m", "liferaft", *sys.argv[1:]]
        replace_process(command, os.environ | FIXED_SEED)


def _parse_keep(text: str) -> tuple[int, ...] | None:
    if not text:
        return None
    try:
        return () if text == "none" else tuple(int(part) for part in text.split(","))
    except ValueError:
        raise ConfigurationError(f"--keep is {text!r}: use numbers such as 1,4,9") from None


def _run_one(run: RunSeed, seed: int, runs: RunOptions, options: SimulationOptions) -> int:
    recording = Recording(runs.events, runs.trace)
    # With --shrink the files describe the shortest run, so they are written at the end.
    result = _recorded(run, seed, options, Recording() if runs.shrink else recording)
    if isinstance(result, SimulationResult):
        if runs.json:
            print(msgspec.json.encode(result).decode())
        else:
            _print_result(Console(highlight=False), result, is_verbose=runs.verbose)
    else:
        report = _report_console()
        if runs.json:
            failed = SeedFailure(seed, result.violated_property, result.violation, result.command)
            print(msgspec.json.encode(failed).decode())
        else:
            _print_violation(report, seed, result.violation, result.command)
        if runs.shrink and result.command:
            options = _shrink(run, seed, options, result, report)
    if runs.shrink and recording.observers:
        _recorded(run, seed, options, recording)
    return ExitStatus.OK if isinstance(result, SimulationResult) else ExitStatus.NEGATIVE


def _recorded(
    run: RunSeed, seed: int, options: SimulationOptions, recording: Recording
) -> SimulationResult | SimulationFailed:
    """Run the seed, and write the recording even if a property is violated."""
    try:
        result = run(seed, options, observers=recording.observers, fault_log=recording.fault_log)
    except SimulationFailed as failure:
        violated = failure.violated_property
        recording.finish(RunSummary(seed, failure.command, failure.violation, violated=violated))
        return failure
    recording.finish(RunSummary(seed, options.command(seed), digest=result.digest))
    return result


def _run_many(run: RunSeed, runs: RunOptions, options: SimulationOptions) -> int:
    report = _report_console()
    started_at = time.perf_counter()
    summary = _run_all(run, runs, options, report)
    elapsed = time.perf_counter() - started_at
    if runs.json:
        print(msgspec.json.encode(summary).decode())
    else:
        _print_summary(Console(highlight=False), summary, elapsed, is_verbose=runs.verbose)
    seed = next((failure.seed for failure in summary.failures if failure.command), None)
    if runs.shrink and seed is not None:
        again = _recorded(run, seed, options, Recording())
        if isinstance(again, SimulationFailed) and again.command:
            _shrink(run, seed, options, again, report)
        else:
            report.print(f"seed {seed}: {_NOT_REPEATABLE}", soft_wrap=True)
    return ExitStatus.OK if summary.is_ok else ExitStatus.NEGATIVE


def _run_all(
    run: RunSeed, runs: RunOptions, options: SimulationOptions, report: Console
) -> Summary:
    """Run all seeds and show the progress."""
    columns = (
        TextColumn("{task.description}"),
        BarColumn(),
        MofNCompleteColumn(),
        TimeRemainingColumn(),
    )
    is_hidden = runs.json or not report.is_terminal
    failures = 0
    # Automatic refreshing needs a thread, which could hold a lock while a run is forked.
    with Progress(*columns, console=report, disable=is_hidden, auto_refresh=False) as bar:
        task = bar.add_task("seeds", total=runs.seeds)

        def show(outcome: Outcome) -> None:
            nonlocal failures
            bar.update(task, advance=1, refresh=True)
            if isinstance(outcome, SeedFailure) and not runs.json:
                failures += 1
                if runs.verbose or failures <= FAILURES_SHOWN_MAX:
                    _print_violation(report, outcome.seed, outcome.violation, outcome.command)

        return run_seeds(
            run,
            runs.first_seed,
            runs.seeds,
            options,
            jobs=min(runs.jobs, os.cpu_count() or 1),
            on_seed=show,
        )


def _shrink(
    run: RunSeed, seed: int, options: SimulationOptions, failure: SimulationFailed, report: Console
) -> SimulationOptions:
    """Search for a shorter run with the same violation, print it, and return its options."""
    report.print(f"seed {seed}: searching for a shorter run with the same violation ...")
    shorter, shortest = shrink_run(run, seed, options, failure)
    kept = "all" if shorter.keep is None else str(len(shorter.keep))
    report.print(f"remaining faults: {kept}")
    _print_violation(report, seed, shortest.violation, shortest.command)
    return shorter


def _report_console() -> Console:
    """Return the console for progress and violations: stdout has only the result."""
    return Console(stderr=True, highlight=False)


def _print_violation(report: Console, seed: int, violation: str, command: str) -> None:
    """Print the violation and the command that repeats it, without wrapping lines."""
    advice = f"repeat it: {command}" if command else _NOT_REPEATABLE
    # A wrapped command cannot be pasted, and rich would take brackets in a value for markup.
    report.print(f"seed {seed}: {violation}\n{advice}", soft_wrap=True, markup=False, emoji=False)


def _print_result(console: Console, result: SimulationResult, *, is_verbose: bool) -> None:
    console.print(
        f"seed {result.seed}: all safety properties held for {result.virtual_seconds:.1f} virtual "
        "seconds"
    )
    console.print(f"digest {result.digest}")
    console.print(_table("Clients", result.outcomes))
    if not is_verbose:
        return
    console.print(f"{result.events:,} events, {result.elections} elections")
    console.print(_table("Faults", result.faults))
    for step in result.schedule:
        console.print(f"  step {step.number:3} at {step.at:6.2f} s  {step.kind}", markup=False)


def _print_summary(console: Console, summary: Summary, elapsed: float, *, is_verbose: bool) -> None:
    seconds = summary.virtual_hours * 3600
    if summary.is_ok or is_verbose:
        console.print(
            f"{summary.seeds:,} seeds, {seconds:,.0f} virtual seconds in {elapsed:,.1f} s"
        )
        console.print(f"digest {summary.digest}")
        console.print(_table("Clients", summary.outcomes))
    if is_verbose:
        console.print(
            f"{summary.events:,} events, {summary.elections:,} elections, "
            f"{summary.applied:,} entries applied"
        )
        console.print(_table("Faults", summary.faults))
        known = len(summary.marks) + len(summary.never)
        console.print(_table(f"Situations: {len(summary.marks)} of {known} reached", summary.marks))
        for mark in summary.never:
            console.print(f"not reached: {mark}", markup=False)
    failed = len(summary.failures)
    more = (
        "; --verbose prints all of them" if failed > FAILURES_SHOWN_MAX and not is_verbose else ""
    )
    console.print(
        f"{failed} of {summary.seeds:,} seeds violated a safety property{more}"
        if failed
        else "all safety properties held"
    )


def _table(title: str, counts: dict[str, int]) -> Table:
    table = Table(title=title, title_justify="left", show_header=False)
    table.add_column("")
    table.add_column("", justify="right")
    for name, count in counts.items():
        table.add_row(name, f"{count:,}")
    return table
