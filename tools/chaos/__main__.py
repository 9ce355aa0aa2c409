"""The command `python -m tools.chaos`."""

import asyncio
import contextlib
import shutil
import signal
import sys
import tempfile
from collections.abc import Awaitable
from pathlib import Path
from typing import Final

import msgspec
from cyclopts import App, Parameter
from rich.console import Console

from liferaft.cli.exits import ExitStatus
from liferaft.errors import ConfigurationError
from liferaft.rpc.runtime.stub import wait_log
from tools.chaos.actors import ActorsMode, ActorsRun
from tools.chaos.faults.schedule import chosen, described, skipped
from tools.chaos.large_state import STATE_BYTES_MIN, LargeStateRun
from tools.chaos.loop_disk import enter_private_mounts
from tools.chaos.options import ChaosOptions, checked
from tools.chaos.power import PowerCuts, PowerOptions
from tools.chaos.progress import LiveProgress, PlainProgress, Progress, SilentProgress
from tools.chaos.report import Report, doubts_of, sentences
from tools.chaos.requirements import Requirement, missing_requirements
from tools.chaos.run import run_rounds
from tools.chaos.soak import Soak
from tools.chaos.sweep import Sweep, SweepOptions, calls_of
from tools.command_line import UNDECIDED, run_app

_DEFAULTS: Final = ChaosOptions()
_SWEEP: Final = SweepOptions(calls=())


class _Arguments(msgspec.Struct, frozen=True):
    """The parsed command line. Rounds run unless it chooses another kind of run."""

    options: ChaosOptions
    has_seconds: bool
    sweep: tuple[str, ...]
    points: int
    operations: int
    has_power_cuts: bool
    cuts: int
    all_nodes: bool
    is_soak: bool
    actors: ActorsMode | None
    state_bytes: int | None


def chaos(
    *,
    seconds: float | None = None,
    nodes: int = _DEFAULTS.nodes,
    clients: int = _DEFAULTS.clients,
    seed: int = _DEFAULTS.seed,
    faults: str = "",
    sweep: str = "",
    points: int = _SWEEP.points_max,
    operations: int = _SWEEP.operations,
    with_power_cuts: bool = False,
    power_cuts: int = 0,
    all_nodes: bool = False,
    soak: bool = False,
    actors: ActorsMode | None = None,
    state_mb: int | None = None,
    directory: Path | None = None,
    json: bool = False,
) -> int:
    """Inject faults into a cluster of real processes, and check the answers that its clients got.

    By default it runs rounds of faults while client processes call the cluster. --sweep,
    --power-cuts, --soak, --actors and --state-mb run something else instead. Faults that need
    strace, root or loop devices are skipped where these are missing, and the report lists them.

    Exit status: 0 when no violation was found, 1 for a violation, 3 when the check of a history
    reached its limit of steps.

    Parameters
    ----------
    seconds
        Duration of the faults; 60 for rounds by default. Each kind of fault is injected at least
        once, even if that takes longer. A sweep and power cuts stop after this time; by default
        they run to their end.
    nodes
        Number of nodes, one process each.
    clients
        Number of clients, one process each.
    seed
        Random seed; it decides which fault is injected when. A round with an even seed uses TLS.
    faults
        Inject only these faults, separated by commas. They are listed below.
    sweep
        Kill a node at each of its system calls of these kinds, separated by commas: write,
        fdatasync, rename, truncate, open; or all. Needs strace.
    points
        Maximum number of system calls at which a sweep kills the node, evenly distributed.
    operations
        Number of writes that the client of a sweep makes.
    with_power_cuts
        After each kill of a sweep, also drop everything that the disk had not synced.
    power_cuts
        Cut the power of one node's disk this many times. Needs root, loop devices and mkfs.ext4.
    all_nodes
        With --power-cuts: cut the power of all nodes at the same time.
    soak
        Run rounds, sweeps and power cuts within --seconds.
    actors
        Transfer money between actors, while workers and leaders are killed and paused (faults),
        while all nodes lose their power (power), or while workers are replaced by new versions
        (deployment). The clients share one process.
    state_mb
        Fill three nodes with this many MB of actors. Then kill, damage, replace and restore the
        nodes, and read each actor. The disk needs about three times as much space.
    directory
        New or empty directory for data, logs and histories. By default a temporary directory, which
        is deleted unless there was a violation.
    json
        Print only the report, as one JSON object.
    """
    options = ChaosOptions(
        seconds=_DEFAULTS.seconds if seconds is None else seconds,
        nodes=nodes,
        clients=clients,
        seed=seed,
        faults=_names(faults),
    )
    arguments = _Arguments(
        options=checked(options),
        has_seconds=seconds is not None,
        sweep=_names(sweep),
        points=points,
        operations=operations,
        has_power_cuts=with_power_cuts,
        cuts=power_cuts,
        all_nodes=all_nodes,
        is_soak=soak,
        actors=actors,
        state_bytes=None if state_mb is None else state_mb * 10**6,
    )
    enter_private_mounts()
    _check(arguments)
    # The clients would append to the old histories, and the new cluster would seem to have lost
    # all those writes.
    if directory is not None and any(directory.glob("*")):
        raise ConfigurationError(f"{directory} is not empty: choose another --directory")
    try:
        return asyncio.run(_run(arguments, directory, is_json=json))
    except asyncio.CancelledError:  # by SIGTERM, see _run
        return ExitStatus.INTERRUPTED


def _names(text: str) -> tuple[str, ...]:
    return tuple(filter(None, (part.strip() for part in text.split(","))))


def _check(arguments: _Arguments) -> None:
    """Raise `ConfigurationError` if options conflict or this machine lacks something."""
    faults = chosen(arguments.options.faults)
    calls_of(arguments.sweep)
    modes = {
        "--sweep": arguments.sweep,
        "--power-cuts": arguments.cuts,
        "--soak": arguments.is_soak,
        "--actors": arguments.actors,
        "--state-mb": arguments.state_bytes,
    }
    given = [name for name, value in modes.items() if value]
    if len(given) > 1:
        raise ConfigurationError(f"{' and '.join(given)} exclude each other: give only one of them")
    if (arguments.actors or arguments.state_bytes) and arguments.options.faults:
        raise ConfigurationError(f"{given[0]} has its own faults: omit --faults")
    if arguments.state_bytes is not None and arguments.state_bytes < STATE_BYTES_MIN:
        raise ConfigurationError(f"--state-mb must be at least {STATE_BYTES_MIN // 10**6}")
    if arguments.has_power_cuts and not arguments.sweep:
        raise ConfigurationError("--with-power-cuts needs --sweep")
    if arguments.all_nodes and not arguments.cuts:
        raise ConfigurationError("--all-nodes needs --power-cuts")
    if arguments.cuts < 0 or arguments.points < 1 or arguments.operations < 1:
        raise ConfigurationError("--power-cuts, --points and --operations must be at least 1")
    reasons = skipped(faults)
    if len(reasons) == len(faults):
        raise ConfigurationError(
            f"this machine can inject none of these faults: {'; '.join(reasons.values())}"
        )
    needs = [Requirement.STRACE] if arguments.sweep else []
    if arguments.cuts or arguments.has_power_cuts or arguments.actors == "power":
        needs.append(Requirement.LOOP)
    if reason := missing_requirements(needs):
        raise ConfigurationError(f"{given[0]} does not work on this machine: {reason}")


async def _run(arguments: _Arguments, directory: Path | None, *, is_json: bool) -> int:
    task = asyncio.current_task()
    assert task is not None
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
    place = directory or Path(tempfile.mkdtemp(prefix="liferaft-chaos-"))
    is_kept = directory is not None
    try:
        with contextlib.closing(_progress(is_json=is_json)) as progress:
            report = await _execute(arguments, place, progress, is_kept=is_kept)
        _print(report, is_json=is_json)
        if not report.is_ok or doubts_of(report):
            is_kept = True
            print(f"The data, logs and histories are kept in {place}", file=sys.stderr)
    except Exception:  # the logs may show the reason
        is_kept = True
        raise
    finally:
        if not is_kept:
            shutil.rmtree(place, ignore_errors=True)
    if not report.is_ok:
        return ExitStatus.NEGATIVE
    return UNDECIDED if doubts_of(report) else ExitStatus.OK


def _execute(
    arguments: _Arguments, place: Path, progress: Progress, *, is_kept: bool
) -> Awaitable[Report]:
    options = arguments.options
    seconds = options.seconds if arguments.has_seconds else 0.0
    if arguments.actors:
        return ActorsRun(arguments.actors, options, place, progress.log).run()
    if arguments.state_bytes:
        return LargeStateRun(arguments.state_bytes, options.seed, place, progress.log).run()
    if arguments.is_soak:
        return Soak(options, place, progress).run()
    if arguments.sweep:
        swept = SweepOptions(
            calls=calls_of(arguments.sweep),
            operations=arguments.operations,
            points_max=arguments.points,
            has_power_cuts=arguments.has_power_cuts,
            seed=options.seed,
            seconds=seconds,
        )
        return Sweep(swept, place, progress.log).run()
    if arguments.cuts:
        cuts = PowerOptions(
            cuts=arguments.cuts, all_nodes=arguments.all_nodes, seed=options.seed, seconds=seconds
        )
        return PowerCuts(cuts, place, progress.log).run()
    return run_rounds(options, place, progress, is_kept=is_kept)


def _print(report: Report, *, is_json: bool) -> None:
    if is_json:
        print(msgspec.json.encode(report).decode(), flush=True)
    else:
        print("\n".join(sentences(report)), flush=True)


def _progress(*, is_json: bool) -> Progress:
    if is_json:
        return SilentProgress()
    if sys.stdout.isatty():
        return LiveProgress(Console(highlight=False))
    return PlainProgress(sys.stdout)


APP: Final = App(
    name="python -m tools.chaos",
    default_command=chaos,
    default_parameter=Parameter(negative=()),
    help_epilogue=described(),
    version_flags=(),
)

if __name__ == "__main__":
    wait_log.disabled = True  # The faults are deliberate.
    sys.exit(run_app(APP, sys.argv[1:]))
