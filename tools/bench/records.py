"""Reduces the samples of a section to a `Record`, and stores the records in a JSON file.

`results.json` is the file behind the page of benchmarks. It also has the figures, the ranges and
the versions that the page leaves out.
"""

import re
from collections import Counter
from collections.abc import Mapping
from pathlib import Path
from statistics import median
from typing import Final

import msgspec

from tools.bench.builds import WORKING_TREE
from tools.bench.origin import Origin
from tools.bench.samples import Results
from tools.bench.sections import Section
from tools.bench.steal import exceeds_limit

_DECIMALS: Final = 4


class Figure(msgspec.Struct, frozen=True, omit_defaults=True):
    """One figure of one system in one case. A `rate` should be high, and all others low.

    `values` has the result of each round in ascending order, or the median of each run if the
    section has several runs. `ratio` is above 1 if liferaft is better than this system, and
    `ratio_range` has its lowest and highest value in several runs.
    """

    case: str
    system: str
    name: str
    values: list[float]
    ratio: float | None = None
    ratio_range: tuple[float, float] | None = None


class Record(msgspec.Struct, frozen=True, omit_defaults=True):
    """The results of one section.

    `steal` is the highest steal of a round, or None if it is unknown. `disturbed` has the cases
    with a round above the limit, and `failed_calls` counts the errors by system and case.
    """

    origin: Origin
    figures: list[Figure]
    steal: float | None = None
    disturbed: list[str] = []
    failed_calls: dict[str, int] = {}


def record_of(section: Section, results: Results, origin: Origin) -> Record:
    """Return the record of the samples of a section."""
    samples = results.samples
    failed_calls: Counter[str] = Counter()
    for sample in samples:
        if sample.errors:
            failed_calls[f"{sample.system}, {sample.case}"] += sample.errors
    figures = [
        _figure(section, results, name, case, system)
        for name in dict.fromkeys(name for each in samples for name in each.figures)
        for system, cases in results.values(name).items()
        for case in cases
    ]
    return Record(
        origin,
        figures,
        max((each.steal for each in samples if each.steal is not None), default=None),
        sorted({each.case for each in samples if exceeds_limit(each.steal)}),
        dict(failed_calls),
    )


def _figure(section: Section, results: Results, name: str, case: str, system: str) -> Figure:
    values = sorted(round(each, _DECIMALS) for each in results.values(name)[system][case])
    ratio = None if system == WORKING_TREE.name else _ratio(section, results, name, case, system)
    if ratio is None or len(results.runs()) == 1:
        return Figure(case, system, name, values, ratio)
    of_runs = [_ratio(section, run, name, case, system) for run in results.runs()]
    known = [each for each in [ratio, *of_runs] if each is not None]
    return Figure(case, system, name, values, ratio, (min(known), max(known)))


def _ratio(section: Section, results: Results, name: str, case: str, system: str) -> float | None:
    """Return a ratio that is above 1 if liferaft is better, or None if a figure is missing."""
    ours = WORKING_TREE.name
    dividend, divisor = (ours, system) if name == "rate" else (system, ours)
    if section.pairs_rounds:
        ratio = results.paired_ratio(name, case, dividend, divisor)
    else:
        values = results.values(name)
        above, below = (values.get(each, {}).get(case) for each in (dividend, divisor))
        ratio = median(above) / median(below) if above and below and median(below) else None
    return None if ratio is None else round(ratio, _DECIMALS)


def read_records(path: Path) -> dict[str, Record]:
    """Return the records in a file by the name of their section. A missing file has none."""
    if not path.exists():
        return {}
    return msgspec.json.decode(path.read_bytes(), type=dict[str, Record])


def update_records(path: Path, records: Mapping[str, Record]) -> None:
    """Replace the records of these sections in a file, and keep the others."""
    text = msgspec.json.format(msgspec.json.encode({**read_records(path), **records})).decode()
    # One line for each figure keeps the file and its diffs readable.
    text = re.sub(r'\{\s+"case":[^{}]*\}', lambda found: " ".join(found[0].split()), text)
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text + "\n", encoding="utf-8")
