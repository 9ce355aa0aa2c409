"""`Avoidance`: keeps the calls of a balanced stub away from servers at which calls time out.

A server whose methods are stuck still answers pings, so its connection stays open. It also has the
fewest pending calls, as soon as they have timed out. This module uses no I/O and no clock.
"""

from dataclasses import dataclass
from typing import Final, Generic, TypeVar

ServerT = TypeVar("ServerT")

PAUSE_FIRST: Final = 10.0
PAUSE_MAX: Final = 120.0
"""Seconds for which a server is avoided. The pause doubles each time that a trial times out."""


@dataclass(slots=True)
class _Suspect:
    pause: float
    until: float
    is_on_trial: bool = False


class Avoidance(Generic[ServerT]):
    """The servers that have returned no result since a timeout.

    After each pause, such a server gets one call, the *trial*. Only a result ends the avoidance.
    """

    def __init__(self) -> None:
        self.suspects: Final[dict[ServerT, _Suspect]] = {}

    def preferred(self, servers: list[ServerT], now: float) -> list[ServerT]:
        """Return the servers that are not avoided, or all if there is none."""
        avoided = {server for server, each in self.suspects.items() if now < each.until}
        return [each for each in servers if each not in avoided] or servers

    def chosen(self, server: ServerT, now: float) -> None:
        """Record that a server gets a call."""
        if (suspect := self.suspects.get(server)) and suspect.until <= now:
            suspect.until = now + suspect.pause
            suspect.is_on_trial = True

    def timed_out(self, server: ServerT, now: float) -> float | None:
        """Record a timeout; return the seconds of the new pause, or None if none begins."""
        suspect = self.suspects.get(server)
        if suspect is not None and not suspect.is_on_trial:
            return None  # Calls that were sent together count once.
        pause = PAUSE_FIRST if suspect is None else min(2 * suspect.pause, PAUSE_MAX)
        self.suspects[server] = _Suspect(pause, now + pause)
        return pause

    def forget(self, server: ServerT) -> None:
        """End the avoidance, because the server has returned a result or has left."""
        self.suspects.pop(server, None)
