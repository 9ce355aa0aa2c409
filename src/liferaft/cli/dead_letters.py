"""The arguments and output that `liferaft queue` and `liferaft actors` share for dead letters."""

from typing import Annotated, Literal

from cyclopts import Parameter

from liferaft.cli.exits import ExitStatus
from liferaft.cli.output import report
from liferaft.errors import BadInput

LetterId = Annotated[int | None, Parameter(name="ID", help="Id of a dead letter.")]
All = Annotated[bool, Parameter(name="--all", help="All dead letters, instead of one.")]


def check_choice(letter: int | None, *, is_all: bool) -> None:
    """Raise `BadInput` unless the command names either one dead letter or all."""
    if is_all == (letter is not None):
        raise BadInput("give either the id of a dead letter, or --all. Nothing was changed")


def report_count(
    count: int, change: Literal["retried", "dropped"], *, is_all: bool, json: bool
) -> int:
    """Print the number of changed dead letters, and return the exit status."""
    report(json, count, f"dead letters {change}: {count:,}")
    return ExitStatus.OK if count or is_all else ExitStatus.NEGATIVE
