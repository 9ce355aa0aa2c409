"""`LimitedLog`: warnings that a client can provoke, without letting it fill the log."""

import asyncio
import logging
from typing import Final

WARNINGS_MAX: Final = 20
"""Maximum number of warnings per `WARNINGS_INTERVAL`. Further warnings are only counted."""
WARNINGS_INTERVAL: Final = 5.0


class LimitedLog:
    """Logs the first warnings of each interval, and then the number of the others.

    `source` names the server or object in the line with that number. Use it on one event loop.
    """

    def __init__(self, logger: logging.Logger, source: str) -> None:
        self.source = source
        self._logger = logger
        self._count = 0
        self._timer: asyncio.TimerHandle | None = None

    def warning(self, template: str, *arguments: object) -> None:
        """Log a warning as `Logger.warning` does, unless there were too many."""
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(WARNINGS_INTERVAL, self.flush)
        self._count += 1
        if self._count <= WARNINGS_MAX:
            self._logger.warning(template, *arguments)

    def flush(self) -> None:
        """End the interval, and log how many warnings were left out."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        left_out = self._count - WARNINGS_MAX
        self._count = 0
        if left_out > 0:
            text = "%s: %d more warnings like these were left out"
            self._logger.warning(text, self.source, left_out)
