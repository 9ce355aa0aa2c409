"""Presents the results of the benchmark as two Markdown pages: a summary, and all tables."""

import importlib.metadata
import inspect
import os
import platform
import re
import shutil
import subprocess
import textwrap
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping
from datetime import UTC, datetime
from operator import attrgetter
from pathlib import Path
from statistics import median
from typing import Final

from liferaft.errors import ConfigurationError
from tools.bench.actors import restate
from tools.bench.actors.systems import postgres_programs
from tools.bench.builds import WORKING_TREE
from tools.bench.plots import write_plot
from tools.bench.samples import Results, Sample
from tools.bench.sections import SECTIONS, Section, Table
from tools.bench.steal import STEAL_MAX, exceeds_limit
from tools.bench.summary import TOPICS, Row, Topic

PACKAGES: Final = {
    "liferaft": "liferaft",
    "msgspec": "msgspec",
    "uvloop": "uvloop",
    "PySyncObj": "pysyncobj",
    "Pyro5": "Pyro5",
    "RPyC": "rpyc",
    "gRPC": "grpcio",
    "FastAPI": "fastapi",
    "uvicorn": "uvicorn",
    "httptools": "httptools",
    "httpx": "httpx",
    "pydantic": "pydantic",
    "psycopg": "psycopg",
}
"""The Python distributions, by their names on the pages."""

NOT_INSTALLED: Final = "not installed"

SUMMARY: Final = "docs/explanation/benchmarks.md"
MEASUREMENTS: Final = "tools/bench/measurements.md"

SIMILAR_MAX: Final = 1.1
"""Up to this ratio the summary calls two figures similar, because runs differ by that much."""

RATIO_COLUMNS_MAX: Final = 2
"""More speed ratios than this get their own table, because one table would be too wide to read."""

_MARK: Final = "†"
_STEAL_LABEL: Final = "Highest share of the CPU time that the host took: "

_SUMMARY_INTRODUCTION: Final = f"""\
# Benchmarks

These figures help you to decide whether liferaft is fast enough. All servers and clients share
[one machine](../../{MEASUREMENTS}#commands-and-versions) and its disk. On a real network,
each call also waits for its messages to travel.

**Compare figures only within one table.** The speed of the machine varies, so figures of different
days are not comparable. Each section says on which day it was measured. **The ratios between the
systems also differ between machines**, so a system that is ahead here can be behind on yours.

A *cluster* is a group of server processes, its *nodes*, that each keep a copy of the data. One
node, the *leader*, receives the writes and sends them to the others, its *followers*. A node
executes all writes on one core. If that is too slow for you, use
[several clusters](../guides/replicated/throughput-and-scaling-out.md#several-clusters).

The systems take turns for several *rounds*, and most figures are the median of these rounds. A
column "Against the best" compares liferaft with the best other system in that row. Where liferaft
is behind, the comparison says "slower" or "worse".
[Measurements](../../{MEASUREMENTS}) shows how much the figures vary, and has the exact
setup and the versions. It also covers the pause of an upgrade, the memory that actors need, and our
add-on for etcd's API."""

_MEASUREMENTS_INTRODUCTION: Final = f"""\
# Measurements

`make bench` repeats these measurements on Linux, and writes this page and
[its summary](../../{SUMMARY}). It leaves out the systems that are not installed.
The comparison with etcd needs Debian's packages etcd-server, etcd-client and nghttp2-client.
The section `actors` needs PostgreSQL, and npm to download Restate. To renew only some
sections, run for example `python -m tools.bench compare 'actor*'` and then
`python -m tools.bench page . 'actor*'`.

The systems take turns for several rounds. A cell shows the median of the rounds, then the lowest
and the highest value in parentheses. If a section is run three times, the result of a run is the
median of its rounds, and a cell shows the median, the lowest and the highest of the three results.
A bold number is the ratio of two medians, unless its section says otherwise.

Figures are comparable only within one table, and only for this setup: one machine, without network
delay. The sections are from [different days](#commands-and-versions).
[Cost of a write](../../docs/development/decisions.md#cost-of-a-write) explains what limits the
throughput."""


def installed_versions() -> dict[str, str]:
    """Return the version of each system and client, or `NOT_INSTALLED`."""
    versions = {}
    for name, package in PACKAGES.items():
        found = next(iter(importlib.metadata.distributions(name=package)), None)
        versions[name] = found.version if found else NOT_INSTALLED
    versions["etcd"] = _version_of(shutil.which("etcd"))
    versions["h2load"] = _version_of(shutil.which("h2load"))
    versions["Restate"] = restate.VERSION if restate.is_available() else NOT_INSTALLED
    versions["PostgreSQL"] = _version_of(
        (programs := postgres_programs()) and programs / "postgres"
    )
    return versions


def _version_of(program: str | Path | None) -> str:
    if program is None:
        return NOT_INSTALLED
    output = subprocess.check_output([program, "--version"], text=True)  # noqa: S603
    return str(re.findall(r"\d+(?:\.\d+)+", output)[0])


def describe_origin(command: str, versions: Mapping[str, str]) -> str:
    """Return a sentence with the command, the date, the machine and the versions."""
    facts = [
        f"{os.cpu_count()} cores ({platform.machine()})",
        f"Python {platform.python_version()}",
        *(f"{name} {version}" for name, version in versions.items()),
    ]
    return f"`{command}` on {datetime.now(UTC):%Y-%m-%d}: {', '.join(facts)}."


def write_pages(root: Path, measured: Mapping[str, Results], only: Collection[str] = ()) -> None:
    """Write both pages and the plots below `root`, from the results by section name.

    With `only`, the pages keep their chapters about other sections.
    """
    if missing := ", ".join(name for name in only if name not in measured):
        raise ConfigurationError(
            f"there are no samples of {missing}. Nothing was written: run `compare` first"
        )
    kept = SECTIONS.keys() - set(only or SECTIONS)
    origins = _origins_in(root / MEASUREMENTS) if kept else {}
    results = {name: Results("", []) for name in SECTIONS}
    results |= {name: each for name, each in measured.items() if each.samples}
    results |= {name: Results(origins.get(name, ""), []) for name in kept}
    steals = _steals_in(root / MEASUREMENTS) if kept else {}
    steals |= {name: _highest_steal(results[name]) for name in SECTIONS.keys() - kept}
    for page, parts, kept_titles in (
        (SUMMARY, _summary(results, steals), _kept_topics(kept)),
        (MEASUREMENTS, _measurements(results, steals), {SECTIONS[name].title for name in kept}),
    ):
        chapters = _chapters("\n\n".join(parts) + "\n")
        if kept:
            old = _chapters((root / page).read_text(encoding="utf-8"))
            chapters |= {title: text for title, text in old.items() if title in kept_titles}
        (root / page).parent.mkdir(parents=True, exist_ok=True)
        (root / page).write_text("\n## ".join(chapters.values()), encoding="utf-8")
    for name, section in SECTIONS.items():
        if section.plot is not None and results[name].samples:
            write_plot(root / _plot_of(name), section.plot, results[name])


def _chapters(page: str) -> dict[str, str]:
    return {text.partition("\n")[0]: text for text in page.split("\n## ")}


def _origins_in(page: Path) -> dict[str, str]:
    lines = re.findall(r"^(.+) Sections: (.+)\.$", page.read_text(encoding="utf-8"), re.MULTILINE)
    return {name: origin for origin, names in lines for name in names.split(", ")}


def _steals_in(page: Path) -> dict[str, float | None]:
    chapters = _chapters(page.read_text(encoding="utf-8"))
    steals: dict[str, float | None] = {}
    for name, section in SECTIONS.items():
        found = re.search(rf"{_STEAL_LABEL}([\d.]+)%", chapters.get(section.title, ""))
        steals[name] = float(found[1]) / 100 if found else None
    return steals


def _highest_steal(results: Results) -> float | None:
    return max((each.steal for each in results.samples if each.steal is not None), default=None)


def _steal_statement(
    shown: Iterable[str], results: Mapping[str, Results], steals: Mapping[str, float | None]
) -> Iterator[str]:
    """Yield the paragraph about the steal in the sections that a page shows, if it has figures."""
    names = [name for name in dict.fromkeys(shown) if results[name].origin]
    known = [steal for name in names if (steal := steals[name]) is not None]
    unknown = [name for name in names if steals[name] is None]
    sentences = []
    if known:
        sentences.append(
            "A virtual machine can lose CPU time to other work on its host (`steal` in /proc/stat)."
            f" The host took up to {max(known):.1%} of the CPU time in the rounds below."
        )
    if any(map(exceeds_limit, known)):
        sentences.append(f"{_MARK} marks each row with a round above {STEAL_MAX:.0%}.")
    if unknown:
        sentences.append(
            "The CPU time that the host of the machine took was not measured for"
            + (" some sections, so their rows have no mark." if known else " the rounds below.")
        )
    if sentences:
        yield textwrap.fill(" ".join(sentences), width=100, break_on_hyphens=False)


def _marked(label: str, samples: Iterable[Sample]) -> str:
    return f"{label} {_MARK}" if any(exceeds_limit(each.steal) for each in samples) else label


def _kept_topics(kept: set[str]) -> set[str]:
    titles = set()
    for topic in TOPICS:
        sections = {row.section for row in topic.rows}
        if sections <= kept:
            titles.add(topic.title)
        elif missing := ", ".join(sorted(sections & kept)):
            raise ConfigurationError(
                f'the table "{topic.title}" also needs {missing}. Nothing was written: add them'
            )
    return titles


def _plot_of(section: str) -> str:
    return f"docs/explanation/benchmarks-{section}.svg"


def _summary(results: Mapping[str, Results], steals: Mapping[str, float | None]) -> Iterator[str]:
    yield _SUMMARY_INTRODUCTION
    shown = (row.section for topic in TOPICS for row in topic.rows)
    yield from _steal_statement(shown, results, steals)
    for topic in TOPICS:
        yield from (f"## {topic.title}", inspect.cleandoc(topic.text))
        yield from map(_markdown, _summary_tables(topic, results))
        for name, case in dict.fromkeys((row.section, row.case) for row in topic.rows):
            yield from _failed_calls(each for each in results[name].samples if each.case == case)
        origins = " ".join(results[row.section].origin for row in topic.rows)
        if days := sorted(set(re.findall(r"` on ([\d-]+):", origins))):
            yield f"Measured on {' and '.join(days)}."


def _summary_tables(topic: Topic, results: Mapping[str, Results]) -> list[list[list[str]]]:
    """Return the cells of one table, or of one for the figures and one for the speed ratios."""
    rows = [_summary_head(topic, results)]
    rows += [_summary_row(topic, row, results) for row in topic.rows]
    ratios = len(topic.compared) if _has_several_runs(topic) else 0
    if ratios <= RATIO_COLUMNS_MAX:
        return [rows]
    return [[row[:-ratios] for row in rows], [[row[0], *row[-ratios:]] for row in rows]]


def _summary_head(topic: Topic, results: Mapping[str, Results]) -> list[str]:
    head = ["", WORKING_TREE.name]
    for column in topic.others:
        system, *details = column.split()
        # The sections of a table can be from runs with different versions.
        versions = (results[row.section].versions.get(system) for row in topic.rows)
        version = ", ".join(dict.fromkeys(filter(None, versions)))
        head.append(" ".join(filter(None, [system, version, *details])))
    if _has_several_runs(topic):
        head += [f"Speed ratio to {column}" for column in topic.compared]
    elif topic.compared:
        head.append(f"Against {topic.compared[0] if len(topic.compared) == 1 else 'the best'}")
    return head


def _has_several_runs(topic: Topic) -> bool:
    return all(SECTIONS[row.section].runs > 1 for row in topic.rows)


def _summary_row(topic: Topic, row: Row, results: Mapping[str, Results]) -> list[str]:
    measured = results[row.section]
    ours = _best_median(row, measured, [WORKING_TREE.name])
    others = [_best_median(row, measured, systems) for systems in topic.others.values()]
    label = _marked(row.label, (each for each in measured.samples if each.case == row.case))
    cells = [label, "not measured" if ours is None else f"{ours:{_style(ours)}}"]
    cells += ["" if each is None else f"{each:{_style(each)}}" for each in others]
    if _has_several_runs(topic):
        cells += [_ratio_with_range(row, measured, topic.others[each]) for each in topic.compared]
    elif topic.compared:
        best = max if row.figure == "rate" else min
        rival = best(filter(None, others[: topic.rivals]), default=None)
        cells.append(_verdict(ours, rival, best(ours, rival)) if ours and rival else "")
    return cells


def _best_median(row: Row, results: Results, systems: Collection[str]) -> float | None:
    medians = [
        median(cases[row.case])
        for system, cases in results.values(row.figure).items()
        if system in systems and row.case in cases
    ]
    best = max if row.figure == "rate" else min
    return best(medians, default=None)


def _speed_ratio(row: Row, results: Results, systems: Collection[str]) -> float | None:
    """Return a ratio that is above 1 if liferaft is faster, or None if a figure is missing."""
    if SECTIONS[row.section].pairs_rounds:
        (system,) = systems
        return results.paired_ratio(row.figure, row.case, WORKING_TREE.name, system)
    ours = _best_median(row, results, [WORKING_TREE.name])
    rival = _best_median(row, results, systems)
    if ours is None or not rival:
        return None
    return ours / rival if row.figure == "rate" else rival / ours


def _ratio_with_range(row: Row, results: Results, systems: Collection[str]) -> str:
    ratio = _speed_ratio(row, results, systems)
    if ratio is None:
        return ""
    of_runs = [_speed_ratio(row, run, systems) for run in results.runs()]
    known = [each for each in [ratio, *of_runs] if each is not None]
    text = f"{ratio:.2f} ({min(known):.2f} to {max(known):.2f})"
    return f"slower: {text}" if round(ratio, 2) < 1 else text


def _verdict(ours: float, rival: float, best: float) -> str:
    ratio = max(ours, rival) / min(ours, rival)
    if ratio <= SIMILAR_MAX:
        return "similar"
    return f"{ratio:.1f} times better" if ours == best else f"{ratio:.1f} times worse"


def _measurements(
    results: Mapping[str, Results], steals: Mapping[str, float | None]
) -> Iterator[str]:
    yield _MEASUREMENTS_INTRODUCTION
    yield from _steal_statement(SECTIONS, results, steals)
    origins: dict[str, list[str]] = {}
    for name, section in SECTIONS.items():
        yield from (f"## {section.title}", inspect.cleandoc(section.text))
        if results[name].origin:
            origins.setdefault(results[name].origin, []).append(name)
            if section.plot is not None:
                yield f"![{section.title}](../../{_plot_of(name)})"
        yield format_tables(section, results[name])
    yield "## Commands and versions"
    yield from (f"{origin} Sections: {', '.join(names)}." for origin, names in origins.items())


def format_tables(section: Section, results: Results) -> str:
    """Return the tables of a section, the numbers of failed calls, and the highest steal."""
    if not results.samples:
        return "This section was not measured."
    tables = [_format_table(section, table, results) for table in section.tables]
    notes = _failed_calls(results.samples)
    if (steal := _highest_steal(results)) is not None:
        notes.append(f"{_STEAL_LABEL}{steal:.1%}.")
    return "\n\n".join([*tables, *notes])


def _failed_calls(samples: Iterable[Sample]) -> list[str]:
    errors: Counter[str] = Counter()
    for sample in samples:
        errors[f"{sample.system}, {sample.case}"] += sample.errors
    return [f"Failed calls of {name}: {count:,}." for name, count in errors.items() if count]


def _format_table(section: Section, table: Table, results: Results) -> str:
    systems = results.values(table.figure)
    reference = systems.get(table.reference, {})
    cases = list(dict.fromkeys(case for own in systems.values() for case in own))

    def ratio_of(system: str, case: str) -> float | None:
        if system == table.reference or case not in reference or case not in systems[system]:
            return None
        if section.pairs_rounds:
            return results.paired_ratio(table.figure, case, system, table.reference)
        divisor = median(reference[case])
        return median(systems[system][case]) / divisor if divisor else None

    rows = [["", *cases]]
    for system, own in systems.items():
        cells = (_cell(own.get(case), ratio_of(system, case)) for case in cases)
        rows.append([system, *cells])
    if not table.has_system_rows:
        rows = [list(column) for column in zip(*rows, strict=True)]
    shown = [each for each in results.samples if table.figure in each.figures]
    name_of = attrgetter("system" if table.has_system_rows else "case")
    for row in rows[1:]:
        row[0] = _marked(row[0], (each for each in shown if name_of(each) == row[0]))
    title = table.title + (f" (bold: ratio to {table.reference})" if reference else "")
    return f"{title}:\n\n{_markdown(rows)}"


def _markdown(rows: list[list[str]]) -> str:
    rule = ["---", *["---:"] * (len(rows[0]) - 1)]
    return "\n".join(f"| {' | '.join(row)} |" for row in (rows[0], rule, *rows[1:]))


def _style(value: float) -> str:
    return ",.0f" if value >= 100 else ".1f" if value >= 10 else ".2f"


def _cell(values: list[float] | None, ratio: float | None) -> str:
    if not values:
        return ""
    middle = median(values)
    style = _style(middle)
    text = f"{middle:{style}}"
    if len(values) > 1:
        text += f" ({min(values):{style}}-{max(values):{style}})"
    if ratio is not None:
        text += f" **{ratio:.2f}**"
    return text
