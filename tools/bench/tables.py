"""Formats the tables that `compare` prints, with all figures of a section and their ranges."""

from collections.abc import Iterator
from statistics import median

from tools.bench.records import Figure, Record
from tools.bench.sections import Section
from tools.bench.steal import STEAL_MAX


def format_tables(section: Section, record: Record) -> str:
    """Return the tables of a section, the numbers of failed calls, and the highest steal."""
    if not record.figures:
        return "This section was not measured."
    parts = []
    for name, title in section.figures.items():
        figures = [each for each in record.figures if each.name == name]
        cells = {(each.case, each.system): _cell(each) for each in figures}
        systems = list(dict.fromkeys(each.system for each in figures))
        rows = [["", *systems]]
        rows += [
            [case, *(cells.get((case, system), "") for system in systems)]
            for case in dict.fromkeys(each.case for each in figures)
        ]
        parts += [f"{title}:", markdown(rows)]
    if any(each.ratio is not None for each in record.figures):
        parts.append("A bold ratio is above 1 if liferaft is better than the system of its column.")
    if record.steal is not None:
        parts.append(f"Highest share of the CPU time that the host took: {record.steal:.1%}.")
    return "\n\n".join([*parts, *warnings(record)])


def warnings(record: Record) -> Iterator[str]:
    """Yield a sentence for each reason to doubt the figures of a record."""
    for name, count in record.failed_calls.items():
        yield f"Failed calls of {name}: {count:,}."
    for case in record.disturbed:
        yield f'The host took over {STEAL_MAX:.0%} of the CPU time in a round of "{case}".'


def markdown(rows: list[list[str]]) -> str:
    """Return a table whose first row is the head, and whose first column has the labels."""
    rule = ["---", *["---:"] * (len(rows[0]) - 1)]
    return "\n".join(f"| {' | '.join(row)} |" for row in (rows[0], rule, *rows[1:]))


def number_text(value: float) -> str:
    """Return a number with fewer decimals the larger it is."""
    style = ",.0f" if value >= 100 else ".1f" if value >= 10 else ".2f"
    return f"{value:{style}}"


def _cell(figure: Figure) -> str:
    text = number_text(median(figure.values))
    if len(figure.values) > 1:
        text += f" ({number_text(min(figure.values))}-{number_text(max(figure.values))})"
    if figure.ratio is not None:
        text += f" **{figure.ratio:.2f}**"
    return text
