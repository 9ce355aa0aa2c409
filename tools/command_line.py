"""Runs the command line of a tool."""

import sys
from collections.abc import Sequence
from typing import Final

from cyclopts import App, CycloptsError

from liferaft.cli.exits import ExitStatus, message_of, status_of
from liferaft.errors import LiferaftError

UNDECIDED: Final = 3
"""The exit status of a check that has reached its limit of steps."""


def run_app(app: App, arguments: Sequence[str]) -> int:
    """Run a command and return its exit status, which has the same meaning as for `liferaft`.

    An expected error is printed as one line to stderr.
    """
    try:
        status = app(
            arguments, exit_on_error=False, print_error=False, result_action="return_value"
        )
    except CycloptsError as error:
        print(f"{app.name[0]}: {message_of(error)}", file=sys.stderr)
        return ExitStatus.USAGE
    except LiferaftError as error:
        print(f"{app.name[0]}: {message_of(error)}", file=sys.stderr)
        return status_of(error)
    return ExitStatus.OK if status is None else int(status)  # None after --help
