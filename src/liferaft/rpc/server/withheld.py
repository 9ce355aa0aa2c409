"""`WithheldLog`: logs the traceback and the causes that a client may not read."""

import logging
import time
from typing import Final

from liferaft.rpc.protocol.dispatch import Request
from liferaft.rpc.wire.frames import Failure

logger = logging.getLogger("liferaft.rpc")

INTERVAL: Final = 60.0
"""Seconds between two records of an exception that has no cause, and so is an ordinary answer."""


class WithheldLog:
    """Logs declared exceptions. A dispatcher logs all others itself. Any thread may use it."""

    def __init__(self) -> None:
        self._logged_at: dict[tuple[str, str], float] = {}

    def log(self, request: Request, failure: Failure, causes: list[Failure]) -> None:
        """Log each failure with a cause, and one per method, class and interval of the others."""
        if failure.kind != "declared":
            return
        key = request.call.method, failure.type_name
        now = time.monotonic()
        if not causes:
            if key in self._logged_at and now < self._logged_at[key] + INTERVAL:
                return
            self._logged_at[key] = now
        # A replicated command has no traceback, and none shows the cause of an attribute.
        lines = [failure.traceback.rstrip() or f"{failure.type_name}: {failure.message}"]
        lines += (f"cause: {each.type_name}: {each.message}" for each in causes)
        logger.log(
            logging.WARNING if causes else logging.INFO,
            "%s raised the declared exception %s, whose details the client at %s may not read:\n%s",
            *key,
            request.peer,
            "\n".join(lines),
        )
