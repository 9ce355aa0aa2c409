"""Writes the page of benchmarks from the records in `results.json`."""

import inspect
import textwrap
from collections.abc import Iterator, Mapping
from pathlib import Path
from statistics import median
from typing import Final

from tools.bench.builds import WORKING_TREE
from tools.bench.records import Figure, Record, read_records
from tools.bench.steal import STEAL_MAX
from tools.bench.tables import markdown, number_text, warnings
from tools.bench.topics import TOPICS, Topic

PAGE: Final = "docs/explanation/benchmarks.md"
RESULTS: Final = "tools/bench/results.json"

SIMILAR_MAX: Final = 1.1
"""Up to this ratio the page calls two figures similar, because runs differ by that much."""

_INTRODUCTION: Final = f"""\
# Benchmarks

These figures help you to decide whether liferaft is fast enough. For the features of the other
systems, see the [comparison](comparison.md).

## How to read the tables

All servers and clients share one virtual machine and its disk. On a real network, each call also
waits for its messages to travel. All systems have their default settings and run without TLS,
unless the text or the row says otherwise.

Compare figures only within one table. From one day to the next, the speed of such a machine can
differ by a factor of more than three, and the ratio between two systems by a third or more. So a
system that is ahead here can be behind on your machine.

The systems take turns for several *rounds*, and a figure is the median of these rounds. A column
such as "Against etcd" says how much better or worse liferaft is. It says "similar" if the
difference is at most {SIMILAR_MAX - 1:.0%}, or if repeated runs disagree on which system is ahead.

A call is *in flight* from when it is sent until it is answered, and its *latency* is the time that
this takes. A *cluster* consists of *nodes* that each keep a copy of the data, and one of them, the
*leader*, receives the writes."""

_REPEATING: Final = f"""\
## Repeating the measurements

On Linux, `make bench` repeats all measurements and writes this page. It leaves out the systems that
are not installed. For etcd, install Debian's packages etcd-server, etcd-client and nghttp2-client.
RQ needs redis-server. The comparison of actors needs PostgreSQL, and npm to download Restate.

The command below each table prints its figures with their ranges, and `--all-cases` adds further
loads. [results.json](../../{RESULTS}) has the ranges behind this page, further
latencies and CPU times, and the versions of all packages."""


def write_page(root: Path) -> None:
    """Write the page below `root`, from the records there."""
    (root / PAGE).parent.mkdir(parents=True, exist_ok=True)
    (root / PAGE).write_text(format_page(read_records(root / RESULTS)), encoding="utf-8")


def format_page(records: Mapping[str, Record]) -> str:
    """Return the page for these records, which are given by the name of their section."""
    parts = [_INTRODUCTION]
    for name, topic in TOPICS.items():
        parts += [f"## {topic.title}", inspect.cleandoc(topic.text)]
        if name in records:
            parts += [markdown(list(_rows(topic, records[name]))), _footer(name, records[name])]
        else:
            parts.append("This section was not measured.")
    parts += [_REPEATING, _steal_statement([records[name] for name in TOPICS if name in records])]
    return "\n\n".join(parts) + "\n"


def _rows(topic: Topic, record: Record) -> Iterator[list[str]]:
    systems = [WORKING_TREE.name, *topic.others]
    yield [
        topic.unit,
        *(_with_version(each, record) for each in systems),
        *(f"Against {each}" for each in topic.rivals),
    ]
    for row in topic.rows:
        figures = {
            each.system: each
            for each in record.figures
            if (each.case, each.name) == (row.case, row.figure)
        }
        medians = {system: number_text(median(each.values)) for system, each in figures.items()}
        verdicts = [
            _verdict([figures[each] for each in rivals if each in figures])
            for rivals in topic.rivals.values()
        ]
        yield [row.label, *(medians.get(each, "") for each in systems), *verdicts]


def _with_version(system: str, record: Record) -> str:
    name, *details = system.split()
    version = record.origin.versions.get("gRPC" if name.startswith("grpc") else name)
    return " ".join([name, version, *details]) if version else system


def _verdict(rivals: list[Figure]) -> str:
    """Compare liferaft with the best of these systems."""
    ratios = {each.ratio: each.ratio_range for each in rivals if each.ratio is not None}
    if not ratios:
        return ""
    ratio = min(ratios)
    if ratio == 0:
        return "worse"
    lowest, highest = ratios[ratio] or (ratio, ratio)
    factor = max(ratio, 1 / ratio)
    if factor <= SIMILAR_MAX or lowest <= 1 <= highest:
        return "similar"
    return f"{factor:.1f} times {'better' if ratio > 1 else 'worse'}"


def _footer(name: str, record: Record) -> str:
    origin = record.origin
    command = f"python -m tools.bench compare {name} {origin.options}".strip()
    python = origin.versions["Python"]
    lines = [f"Measured on {origin.machine} with Python {python}:", f"`{command}`."]
    return "\n".join([*lines, *warnings(record)])


def _steal_statement(records: list[Record]) -> str:
    text = (
        "A virtual machine can lose CPU time to other work on its host, so a round that loses over"
        f" {STEAL_MAX:.0%} is repeated up to twice."
    )
    known = [each.steal for each in records if each.steal is not None]
    if known:
        text += f" The host took up to {max(known):.1%} in the rounds on this page."
    if len(known) < len(records):
        text += f" Its share was not measured for {'some' if known else 'these'} tables."
    return textwrap.fill(text, width=100)
