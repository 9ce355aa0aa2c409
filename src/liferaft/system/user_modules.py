"""Decides whether a command imports code of the user, and so may search the user's directory.

A directory such as /tmp can have the files of other users. In Python's search path, a `msgspec.py`
there would replace the library. For the same reason, liferaft starts its own processes with `-P`.
"""

import sys
from collections.abc import Iterable
from pathlib import Path


def names_user_module(specs: Iterable[str]) -> bool:
    """Return whether any `[NAME=]module[:Class]` names a module that is not part of liferaft."""
    return not all(each.rpartition("=")[2].startswith("liferaft.") for each in specs)


def search_directory_for(specs: Iterable[str], directory: Path | None = None) -> None:
    """Let imports search a directory, by default the current one, if `names_user_module`."""
    if names_user_module(specs):
        sys.path.insert(0, str(directory or Path.cwd()))
