"""Presents the results of the benchmark as a Markdown page."""

import importlib.metadata
import inspect
import os
import platform
import shutil
import subprocess
from collections import Counter
from collections.abc import Mapping
from datetime import UTC, datetime
from pathlib import Path
from statistics import median
from typing import Final

from tools.bench.plots import write_plot
from tools.bench.samples import Results
from tools.bench.sections import SECTIONS, Section, Table

PACKAGES: Final = ("liferaft", "msgspec", "uvloop", "pysyncobj", "Pyro5", "rpyc", "grpcio")

_INTRODUCTION: Final = """\
# Benchmarks

`make bench` repeats these measurements on Linux and writes this page. It leaves out the systems
that are not installed. The comparison with etcd needs Debian's packages etcd-server and
nghttp2-client, and the slow disk needs strace.

The systems take turns for several rounds. A cell shows the median of the rounds, then the lowest
and the highest value in parentheses. A bold number is the ratio of two medians. Figures are
comparable only within one table, and only for this setup: one machine, without network delay.
[Cost of a write](../development/write-cost.md) explains what limits the throughput."""


def describe_origin(command: str) -> str:
    """Return a sentence with the command, the date, the machine and the installed versions."""
    facts = [
        f"{os.cpu_count()} cores ({platform.machine()})",
        f"Python {platform.python_version()}",
    ]
    for name in PACKAGES:
        found = next(iter(importlib.metadata.distributions(name=name)), None)
        facts.append(f"{name} {found.version if found else 'not installed'}")
    if etcd := shutil.which("etcd"):
        output = subprocess.check_output([etcd, "--version"], text=True)  # noqa: S603
        facts.append(f"etcd {output.split()[2]}")
    tools = ("etcd", "h2load", "strace")
    facts += [f"{name} not installed" for name in tools if not shutil.which(name)]
    return f"`{command}` on {datetime.now(UTC):%Y-%m-%d}: {', '.join(facts)}."


def write_page(directory: Path, measured: Mapping[str, Results]) -> None:
    """Write `benchmarks.md` and its plots, from the results by section name."""
    directory.mkdir(parents=True, exist_ok=True)
    parts = [_INTRODUCTION]
    origins: dict[str, list[str]] = {}
    for name, section in SECTIONS.items():
        parts += [f"## {section.title}", inspect.cleandoc(section.text)]
        results = measured.get(name, Results("", []))
        if results.samples:
            origins.setdefault(results.origin, []).append(name)
            if section.plot is not None:
                write_plot(directory / f"benchmarks-{name}.svg", section.plot, results)
                parts.append(f"![{section.title}](benchmarks-{name}.svg)")
        parts.append(format_tables(section, results))
    parts.append("## Commands and versions")
    parts += [f"{origin} Sections: {', '.join(names)}." for origin, names in origins.items()]
    (directory / "benchmarks.md").write_text("\n\n".join(parts) + "\n", encoding="utf-8")


def format_tables(section: Section, results: Results) -> str:
    """Return the tables of a section, and the numbers of failed calls."""
    if not results.samples:
        return "This section was not measured."
    errors: Counter[str] = Counter()
    for sample in results.samples:
        errors[f"{sample.system}, {sample.case}"] += sample.errors
    parts = [_format_table(table, results) for table in section.tables]
    parts += [f"Failed calls of {name}: {count:,}." for name, count in errors.items() if count]
    return "\n\n".join(parts)


def _format_table(table: Table, results: Results) -> str:
    systems = results.rounds(table.figure)
    reference = systems.get(table.reference, {})
    cases = list(dict.fromkeys(case for own in systems.values() for case in own))
    rows = [["", *cases]]
    for system, own in systems.items():
        compared = {} if own is reference else reference
        rows.append([system, *(_cell(own.get(case), compared.get(case)) for case in cases)])
    if not table.has_system_rows:
        rows = [list(column) for column in zip(*rows, strict=True)]
    rows.insert(1, ["---", *["---:"] * (len(rows[0]) - 1)])
    title = table.title + (f" (bold: ratio to {table.reference})" if reference else "")
    return f"{title}:\n\n" + "\n".join(f"| {' | '.join(row)} |" for row in rows)


def _cell(values: list[float] | None, reference: list[float] | None) -> str:
    if not values:
        return ""
    middle = median(values)
    style = ",.0f" if middle >= 100 else ".1f" if middle >= 10 else ".2f"
    text = f"{middle:{style}}"
    if len(values) > 1:
        text += f" ({min(values):{style}}-{max(values):{style}})"
    if reference and median(reference):
        text += f" **{middle / median(reference):.2f}**"
    return text
