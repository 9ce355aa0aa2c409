"""`liferaft snapshot dump`: prints the state in a backup as JSON."""

import sys
from itertools import chain
from pathlib import Path
from typing import Any

from liferaft.actors.dump import readable
from liferaft.cli.commands.snapshot import (
    MEMORY_DEFAULT,
    Memory,
    limited_decoding,
    open_checked,
    warn_of_lost_values,
)
from liferaft.cli.exits import ExitStatus
from liferaft.cli.output import progress_line
from liferaft.recipes.job_json import json_text
from liferaft.replicated.dump import Encoded, dump_backup


def dump(file: Path, /, *, memory: Memory = MEMORY_DEFAULT) -> int:
    """Print the state in a backup, or in a snapshot of a node, as JSON.

    It needs no classes, and decodes the states, histories, calls and messages of actors. Bytes
    appear as text if they are valid UTF-8, and otherwise in Base64 with the prefix "base64:". All
    keys become text. So the output is for reading and searching; it cannot be restored.

    Parameters
    ----------
    file
        The path of the backup.
    """
    with open_checked(file) as backup:
        with progress_line() as show:
            backup.verify(show)
        with progress_line() as show, limited_decoding(backup, memory):
            on_progress = None if sys.stdout.isatty() else show
            sys.stdout.writelines(dump_backup(backup, _readable, on_progress))
    print()
    warn_of_lost_values(backup.summary())
    return ExitStatus.OK


def _readable(object_name: str, attribute: str, value: Any) -> Any:
    """Return an attribute for printing, with the values of jobs and actors marked for decoding."""
    match object_name, attribute, value:
        # A user's class may have the same names, so the first row must look like a job.
        case "JobQueue", "_jobs", [[{"data": bytes()}, *_], *_]:
            jobs = chain.from_iterable(value)
            return [job | {"data": Encoded(job["data"], json_text)} for job in jobs]
        case _:
            return readable(object_name, attribute, value)
