"""`StuckCalls`: logs the methods that keep a served object from answering its clients.

A long call alone is no fault, and neither is a short deadline. So the check begins only when a
client gives up a call, and other calls cost nothing.
"""

import asyncio
import logging
from collections.abc import Callable
from typing import Final, NamedTuple

logger = logging.getLogger("liferaft.rpc")

STUCK_AFTER: Final = 2.0
"""Seconds for which a method must continue after a client has given up a call."""
WARN_INTERVAL: Final = 60.0


class Occupant(NamedTuple):
    """A running call for which other calls may have to wait. `id` is unique."""

    id: str
    text: str
    is_given_up: bool


class StuckCalls:
    """Watches one object, which has `places` for `occupants`."""

    def __init__(self, places: int, occupants: Callable[[], list[Occupant]]) -> None:
        self._places = places
        self._occupants = occupants
        # The next check, or the end of the pause after a warning.
        self._timer: asyncio.TimerHandle | None = None

    def given_up(self) -> None:
        """Record that a client no longer waits for a call."""
        if self._timer is None:
            before = {each.id for each in self._occupants()}
            self._timer = asyncio.get_running_loop().call_later(STUCK_AFTER, self._check, before)

    def reset(self) -> None:
        """Cancel the timer."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _check(self, before: set[str]) -> None:
        self._timer = None
        occupants = self._occupants()
        lasting = [each for each in occupants if each.id in before]
        is_full = len(lasting) >= self._places
        if stuck := [each.text for each in lasting if is_full or each.is_given_up]:
            logger.warning(
                "a client gave up a call %g s ago, and this still runs: %s. %s. If it never"
                " returns, restart the server, which loses the state that its objects have in"
                " memory",
                STUCK_AFTER,
                ", ".join(dict.fromkeys(stuck)),
                "Other calls wait for it" if is_full else "It keeps its thread",
            )
            self._timer = asyncio.get_running_loop().call_later(WARN_INTERVAL, self.reset)
        elif any(each.is_given_up for each in occupants):
            self.given_up()  # That call began during this check.
