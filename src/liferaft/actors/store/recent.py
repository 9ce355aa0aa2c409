"""`RecentCalls`: how the last calls and queries of a class have ended.

The store keeps this, so that one look at the status shows a class that fails now. The totals would
show that only to an observer that has read them before.
"""

from operator import attrgetter, itemgetter
from typing import Final

from msgspec import Struct

from liferaft.actors.status import FailedCall

RECENT_CALLS_MAX: Final = 50
"""With this limit, a busy class shows a bad deployment and its correction at once."""
RECENT_SECONDS: Final = 60.0
"""Older calls are not recent, so failures stop counting also when no further call comes."""


class RecentCalls(Struct, gc=False):
    """The wall time and the outcome of the last calls, the oldest first, and the last failure."""

    outcomes: list[tuple[float, bool]] = []
    last_failure: FailedCall | None = None

    def note(self, time_wall: float, failure: FailedCall | None = None) -> None:
        """Add a call that has ended."""
        self.outcomes.append((time_wall, failure is not None))
        del self.outcomes[:-RECENT_CALLS_MAX]
        if failure is not None:
            self.last_failure = failure

    def joined(self, other: "RecentCalls") -> "RecentCalls":
        """Return the calls of both, such as those in the log and the direct queries."""
        outcomes = sorted(self.outcomes + other.outcomes, key=itemgetter(0))
        failures = filter(None, (self.last_failure, other.last_failure))
        last = max(failures, key=attrgetter("failed_wall"), default=None)
        return RecentCalls(outcomes[-RECENT_CALLS_MAX:], last)

    def count(self, now_wall: float) -> tuple[int, int]:
        """Return the number of recent calls, and of the failed ones among them."""
        # A query has no log time. `abs` keeps a clock that is set back from prolonging a warning.
        recent = [
            has_failed
            for time_wall, has_failed in self.outcomes
            if abs(now_wall - time_wall) < RECENT_SECONDS
        ]
        return len(recent), sum(recent)
