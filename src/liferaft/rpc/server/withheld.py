"""`WithheldLog`: logs the traceback and the causes that a client may not read."""

import logging
import time
from typing import Final

from liferaft.rpc.protocol.dispatch import Request
from liferaft.rpc.wire.frames import Failure

logger = logging.getLogger("liferaft.rpc")

INTERVAL: Final = 60.0
"""Seconds between two records of one kind. A declared exception is an ordinary, frequent answer."""


class WithheldLog:
    """Logs declared exceptions. A dispatcher logs all others itself. Any thread may use it."""

    def __init__(self) -> None:
        self._logged_at: dict[tuple[str, ...], float] = {}

    def is_due(self, *kind: str) -> bool:
        """Return True once per interval for a kind: the names of a method and of exceptions."""
        now = time.monotonic()
        if kind in self._logged_at and now < self._logged_at[kind] + INTERVAL:
            return False
        self._logged_at[kind] = now
        return True

    def log(self, request: Request, failure: Failure, causes: list[Failure]) -> None:
        """Log a declared exception, unless one of its kind was logged recently."""
        key = request.call.method, failure.type_name
        first_cause = causes[0].type_name if causes else ""
        if failure.kind != "declared" or not self.is_due(*key, first_cause):
            return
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
