"""The command `python -m tools.bench`, with one subcommand for each benchmark."""

import asyncio
import fnmatch
import shlex
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Annotated, Final, Literal

import msgspec
from cyclopts import App, Parameter
from cyclopts.validators import Number

from liferaft.cli.exits import ExitStatus
from liferaft.errors import ConfigurationError
from liferaft.rpc.runtime.stub import wait_log
from liferaft.system.operating_system import new_event_loop
from tools.bench.builds import ROOT, WORKING_TREE, build_of_commit
from tools.bench.counts import SCENARIOS, count_work, write_budgets
from tools.bench.page import (
    MEASUREMENTS,
    SUMMARY,
    describe_origin,
    format_tables,
    installed_versions,
    write_pages,
)
from tools.bench.samples import Options, Recorder, Results
from tools.bench.sections import SECTIONS
from tools.bench.steal import PROC_STAT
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

Other = Literal[
    "etcd",
    "pysyncobj",
    "pyro5",
    "rpyc",
    "managers",
    "fastapi",
    "grpc",
    "restate",
    "postgresql",
]
Positive = Annotated[int, Parameter(validator=Number(gte=1))]
Seconds = Annotated[float, Parameter(validator=Number(gt=0))]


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
    without: tuple[Other, ...] = (),
) -> int:
    """Compare liferaft with the installed systems, print tables, and save the samples for `page`.

    With `--rounds 3`, all sections together take less than an hour. The clusters store their data
    below TMPDIR, which must be on a real disk. A round in which the host of a virtual machine takes
    over 10% of the CPU time is repeated up to twice, so a run on a busy host takes up to three
    times as long. Sections without rounds, such as actor-size, are not repeated, and get the mean.

    Parameters
    ----------
    sections
        Any of first-call, large-results, key-value, etcd-api, everyday, failover, idle, upgrade,
        rpc, actors, actor-queries, actor-workers, actor-ceiling and actor-size, or a pattern such
        as `'actor*'`. The default is all of them.
    rounds
        Number of times that each system is measured. The sections first-call, large-results and
        key-value are run three times with new servers, and each run has this number of rounds.
    seconds
        Duration of one measurement. The section rpc uses a quarter of it, as does first-call
        without pauses. large-results uses half, key-value twice as much, actor-ceiling 4 times, and
        idle 60 times.
    in_flight
        Number of concurrent calls of a client, or of separate clients in actor-ceiling, instead of
        the section's own; can be repeated. In key-value, it applies only to one client's writes.
    size_bytes
        Size of the values in the key-value stores.
    writes
        Number of actors in the section actor-size. It also limits the actors in actor-queries.
    profile
        Timeouts of liferaft in the section failover, as for liferaft node.
    baseline
        Also measure the liferaft of this git commit in the sections key-value, idle, upgrade and
        rpc. The other sections ignore this option.
    without
        Leave a system out; can be repeated.
    """
    names, builds = _section_names(sections), [WORKING_TREE]
    with tempfile.TemporaryDirectory(prefix="liferaft-baseline-") as directory:
        if baseline:
            builds.append(build_of_commit(baseline, Path(directory)))
        options = Options(
            tuple(builds),
            without,
            rounds,
            seconds,
            in_flight,
            size_bytes,
            writes,
            profile,
            Recorder(PROC_STAT),
        )
        with asyncio.Runner(loop_factory=new_event_loop) as runner:
            runner.run(_measure_sections(names or list(SECTIONS), options))
    return ExitStatus.OK


def _section_names(patterns: Sequence[str]) -> list[str]:
    for pattern in patterns:
        if not fnmatch.filter(SECTIONS, pattern):
            raise ConfigurationError(f"there is no section {pattern}: use {', '.join(SECTIONS)}")
    return [name for pattern in patterns for name in fnmatch.filter(SECTIONS, pattern)]


async def _measure_sections(names: Sequence[str], options: Options) -> None:
    versions = installed_versions()
    origin = describe_origin(f"{APP.name[0]} {shlex.join(sys.argv[1:])}", versions)
    print(origin, flush=True)
    RESULTS.mkdir(parents=True, exist_ok=True)
    for name in names:
        section, began = SECTIONS[name], time.monotonic()
        samples = await section.collect(options)
        results = Results(origin, samples, versions)
        (RESULTS / f"{name}.json").write_bytes(msgspec.json.encode(results))
        print(f"\n## {section.title} (measured in {time.monotonic() - began:.0f} s)\n")
        print(format_tables(section, results), flush=True)


@APP.command
def page(directory: Path, /, *sections: str) -> int:
    """Write both pages and their plot, from the latest run of each section of `compare`.

    Parameters
    ----------
    directory
        The root of the repository.
    sections
        Write only the parts of these sections, and keep the rest of the pages.
    """
    measured = {
        file.stem: msgspec.json.decode(file.read_bytes(), type=Results)
        for file in RESULTS.glob("*.json")
    }
    write_pages(directory, measured, _section_names(sections))
    print(f"wrote {directory / SUMMARY} and {directory / MEASUREMENTS}")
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


if __name__ == "__main__":
    wait_log.disabled = True  # Clients connect during elections and under load.
    sys.exit(run_app(APP, sys.argv[1:]))
