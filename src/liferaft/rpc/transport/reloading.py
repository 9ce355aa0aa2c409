"""`WatchedFiles`: loads certificates or tokens again when their files change."""

import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final

from liferaft.errors import ConfigurationError

RETRY_INTERVAL: Final = 1.0
"""Seconds after which a failed reload is tried again, although the files look the same. The cause
may be elsewhere, such as a lack of descriptors."""


class WatchedFiles:
    """Files that are loaded together. Create it before their first load, so no change is missed.

    `warn` is called with the reason of a failed reload, once for each version of the files.
    """

    def __init__(self, paths: Iterable[str | Path], warn: Callable[[str], None]) -> None:
        self.failure = ""
        """Why the present files are not in use; empty if they are."""
        self._paths = [Path(each) for each in paths if each]
        self._warn = warn
        self._states = [_state_of(each) for each in self._paths]
        self._retry_at = 0.0

    def reload(self, load: Callable[[], None]) -> None:
        """Call `load` unless the present files are in use. It may raise `ConfigurationError`."""
        states = [_state_of(each) for each in self._paths]
        has_changed = states != self._states
        if not (has_changed or (self.failure and time.monotonic() >= self._retry_at)):
            return
        self._states = states
        try:
            load()
        except ConfigurationError as error:
            self.failure = str(error)
            self._retry_at = time.monotonic() + RETRY_INTERVAL
            if has_changed:
                self._warn(self.failure)
        else:
            self.failure = ""


def _state_of(path: Path) -> tuple[int, ...] | None:
    """Return values that change with the content, the owner or the mode; None without a file."""
    try:
        found = path.stat()
    except OSError:
        return None
    return (
        found.st_ino,
        found.st_size,
        found.st_mtime_ns,
        found.st_mode,
        found.st_uid,
        found.st_gid,
    )
