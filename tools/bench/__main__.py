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
from msgspec.structs import replace

from liferaft.cli.exits import ExitStatus
from liferaft.errors import ConfigurationError
from liferaft.rpc.runtime.stub import wait_log
from liferaft.system.event_loops import new_event_loop
from tools.bench.builds import ROOT, WORKING_TREE, build_of_commit
from tools.bench.counts import SCENARIOS, count_work, write_budgets
from tools.bench.origin import Origin, current_origin
from tools.bench.page import PAGE, RESULTS, write_page
from tools.bench.records import read_records, record_of, update_records
from tools.bench.samples import Options, Recorder, Results
from tools.bench.sections import SECTIONS
from tools.bench.steal import PROC_STAT
from tools.bench.tables import format_tables
from tools.bench.topics import TOPICS
from tools.command_line import run_app

APP: Final = App(
    name="python -m tools.bench",
    help="Measure liferaft. Figures are only comparable within one run on one machine.",
    default_parameter=Parameter(negative=()),
    version_flags=(),
)

LATEST: Final = ROOT / "build" / "bench" / "results.json"
"""The records of the latest run of each section."""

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
    "rq",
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
    all_cases: bool = False,
) -> int:
    """Compare liferaft with the installed systems, print tables, and save the results for `page`.

    The sections of the page together take about half an hour. The clusters store their data
    below TMPDIR, which must be on a real disk. A round in which the host of a virtual machine takes
    over 10% of the CPU time is repeated up to twice, so a run on a busy host takes up to three
    times as long. Sections without rounds, such as actor-size, are not repeated, and get the mean.

    Parameters
    ----------
    sections
        Any of first-call, large-results, rpc, key-value, everyday, etcd-api, failover, upgrade,
        idle, jobs, actors and actor-size, which are on the page and are the default. Further
        sections are actor-queries, actor-workers (methods that compute) and actor-ceiling (the
        leader's work for a call). A pattern such as `'actor*'` is also allowed.
    rounds
        Number of times that each system is measured. The sections first-call, large-results and
        key-value are run three times with new servers, and each run has this number of rounds.
        upgrade, idle and actor-size always have one round.
    seconds
        Duration of one measurement. The section rpc uses a quarter of it, as does first-call
        without pauses. large-results uses half, key-value and jobs twice as much, actor-ceiling 4
        times, and idle 60 times.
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
    all_cases
        Also measure the cases of first-call, key-value and upgrade that the page does not show.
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
        origin = current_origin(shlex.join(each for each in sys.argv[2:] if each not in sections))
        # The name of a case contains its number of calls in flight, so the page has no such row.
        all_cases = all_cases or bool(in_flight)
        with asyncio.Runner(loop_factory=new_event_loop) as runner:
            runner.run(_measure(names or list(TOPICS), options, origin, all_cases=all_cases))
    return ExitStatus.OK


def _section_names(patterns: Sequence[str]) -> list[str]:
    for pattern in patterns:
        if not fnmatch.filter(SECTIONS, pattern):
            raise ConfigurationError(f"there is no section {pattern}: use {', '.join(SECTIONS)}")
    return [name for pattern in patterns for name in fnmatch.filter(SECTIONS, pattern)]


async def _measure(
    names: Sequence[str], options: Options, origin: Origin, *, all_cases: bool
) -> None:
    versions = ", ".join(f"{name} {version}" for name, version in origin.versions.items())
    print(f"{origin.machine}, {versions}", flush=True)
    for name in names:
        section = SECTIONS[name]
        cases = None
        if name in TOPICS and not all_cases:
            cases = frozenset(row.case for row in TOPICS[name].rows)
        began = time.monotonic()
        samples = await section.collect(replace(options, cases=cases))
        record = record_of(section, Results(samples), origin)
        if samples:
            update_records(LATEST, {name: record})
        print(f"\n## {name} (measured in {time.monotonic() - began:.0f} s)\n")
        print(format_tables(section, record), flush=True)


@APP.command
def page(*sections: str, update: bool = False) -> int:
    """Write docs/explanation/benchmarks.md from the results in tools/bench/results.json.

    Parameters
    ----------
    sections
        Update only these sections. The default is each section of the page that has been run.
    update
        First replace these results with those of the latest run of `compare`.
    """
    if sections and not update:
        raise ConfigurationError("sections are only used with --update. Nothing was written")
    if update:
        latest = read_records(LATEST)
        names = _section_names(sections) or list(latest)
        if not latest or not latest.keys() >= set(names):
            raise ConfigurationError(
                "results are missing. Nothing was written: run `compare` first"
            )
        update_records(ROOT / RESULTS, {name: latest[name] for name in names if name in TOPICS})
    write_page(ROOT)
    print(f"wrote {ROOT / PAGE}")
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
