"""How commands print: as text for people, or with `--json` as one JSON value on each line."""

import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Annotated, Final

import msgspec
from cyclopts import Parameter

from liferaft.cli.streams import unescaped

if TYPE_CHECKING:
    from liferaft.cluster.status.report import Problem

_GUIDE: Final = "docs/guides/operations/troubleshooting.md"


Json = Annotated[bool, Parameter(help="Print JSON, one value on each line.")]


def report(is_json: bool, value: object, text: str) -> None:
    """Print a result in one of its two forms. An empty text prints nothing."""
    if is_json or text:
        # Output to a pipe is buffered, and a script must see the line while `watch` or `up` runs.
        print(msgspec.json.encode(value).decode() if is_json else text, flush=True)


def print_data(data: bytes) -> None:
    """Print a user's value and a newline: exact for a pipe or a file, escaped for a terminal."""
    if sys.stdout.isatty():
        print(data.decode(errors="backslashreplace"), flush=True)
    else:
        sys.stdout.buffer.write(data + b"\n")
        sys.stdout.buffer.flush()


@contextmanager
def progress_line() -> Iterator[Callable[[str], None]]:
    """Yield a function that prints progress to stderr. A terminal has one line, until the end."""
    if not sys.stderr.isatty():
        yield lambda text: print(text, file=sys.stderr)
        return
    width = 0

    def show(text: str) -> None:
        nonlocal width
        print(printable(text).ljust(width), end="\r", file=unescaped(sys.stderr), flush=True)
        width = len(text)

    try:
        yield show
    finally:
        if width:
            show("")


def table(rows: Sequence[Sequence[object]]) -> str:
    """Return the rows in aligned columns. Control characters in the cells are escaped."""
    cells = [[printable(str(cell)) for cell in row] for row in rows]
    widths = [max(map(len, column)) for column in zip(*cells, strict=True)]
    lines = ("  ".join(map(str.ljust, row, widths)) for row in cells)
    return "\n".join(line.rstrip() for line in lines)


def details(facts: Mapping[str, object], traceback: str) -> str:
    """Return a line for each fact that is not empty, and then the traceback."""
    text = table([(f"{name}:", fact) for name, fact in facts.items() if fact != ""])
    # A traceback can quote any input, so only its line breaks may reach the terminal unescaped.
    return "\n".join([text, "", *map(printable, traceback.rstrip().split("\n"))]).rstrip()


def problem_lines(label: str, problems: Iterable["Problem"]) -> Iterator[str]:
    """Yield the lines of problems or warnings, with their remedies. Equal ones appear once."""
    groups: dict[tuple[str, str], list[Problem]] = {}
    for each in problems:
        groups.setdefault((each.kind, each.text), []).append(each)
    for group in groups.values():
        yield f"{label}: {printable(str(group[0]))}"
        parts = {
            "also on": [", ".join(each.node for each in group[1:] if each.node)],
            "cause": [each.cause for each in group],
            "advice": [each.action for each in group],
            "command": [each.command for each in group],
            "guide": [each.section and f"{_GUIDE}#{each.section}" for each in group],
        }
        for name, texts in parts.items():
            yield from (f"  {name}: {printable(each)}" for each in dict.fromkeys(texts) if each)


def joined(lines: Iterable[str]) -> str:
    """Return the lines as one text. A name with a newline cannot add a line."""
    return "\n".join(map(printable, lines))


def local_time(wall: float) -> str:
    """Return a wall time in the time zone of this machine."""
    return datetime.fromtimestamp(wall, UTC).astimezone().isoformat(" ", "seconds")


def shortened(text: str, length_max: int = 80) -> str:
    """Return a text for a cell of a table. If it is too long, it ends with three dots."""
    return text if len(text) <= length_max else f"{text[: length_max - 3]}..."


def printable(text: str) -> str:
    """Escape the characters that would break a line or control the terminal."""
    if text.isprintable():  # The loop would be most of the cost of a long listing.
        return text
    return "".join(each if each.isprintable() else ascii(each)[1:-1] for each in text)
