"""`RecentCalls`: how the last calls and queries of a class have ended.

With these outcomes, a single status shows whether a class is failing right now. With only the total
counts, an operator would have to read the status twice and compare the numbers.
"""

from operator import attrgetter, itemgetter
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from liferaft.actors.status import FailedCall
from liferaft.levels import EXACT_REMOVAL_LEVEL
from liferaft.replicated.object_api import has_rules_of, now

RECENT_CALLS_MAX: Final = 50
"""The number of outcomes that are kept. It is small, so that the status of a busy class changes
quickly after a bad deployment, and again after the fix."""
RECENT_SECONDS: Final = 60.0
"""Calls older than this are not counted. Otherwise a class that gets no further calls would be
shown as failing for ever."""


class RecentCalls(Struct, gc=False):
    """The outcomes of the last calls, and the details of the last failure.

    `outcomes` has, oldest first, the wall time at which each call ended and whether it failed.
    """

    outcomes: list[tuple[float, bool]] = []
    last_failure: FailedCall | None = None
    is_failure_current: bool = False
    """Whether a deletion of its actor would have erased `last_failure`. Older rules kept it."""
    deleted_wall: float | None = None
    """When an actor of the class was last deleted. An earlier failure may belong to that actor."""

    def note(self, time_wall: float, failure: FailedCall | None = None) -> None:
        """Add a call that has ended."""
        self.outcomes.append((time_wall, failure is not None))
        del self.outcomes[:-RECENT_CALLS_MAX]
        if failure is not None:
            self.last_failure = failure

    def forget(self, key: str) -> None:
        """Erase the details of the last failure, if it belongs to this deleted actor."""
        if not has_rules_of(EXACT_REMOVAL_LEVEL):
            return
        self.deleted_wall = now()
        if self.last_failure is not None and self.last_failure.key == key:
            self.last_failure = anonymous(self.last_failure)

    def joined(self, other: "RecentCalls") -> "RecentCalls":
        """Return the merge of two records, such as those of logged calls and of direct queries."""
        outcomes = sorted(self.outcomes + other.outcomes, key=itemgetter(0))
        failures = filter(None, (self.last_failure, other.last_failure))
        last = max(failures, key=attrgetter("failed_wall"), default=None)
        return RecentCalls(outcomes[-RECENT_CALLS_MAX:], last)

    def count(self, now_wall: float) -> tuple[int, int]:
        """Return the number of recent calls, and of the failed ones among them."""
        # This uses wall time, because a query cannot read log time. If the clock is set back, old
        # calls appear to be in the future. Without `abs`, they would all count as recent, and a
        # warning about them would last too long.
        recent = [
            has_failed
            for time_wall, has_failed in self.outcomes
            if abs(now_wall - time_wall) < RECENT_SECONDS
        ]
        return len(recent), sum(recent)


def anonymous(failure: FailedCall) -> FailedCall:
    """Return a failure without its key and its texts, except for the class of its exception."""
    # Other errors begin with a sentence or with the key.
    kind = failure.error.partition(":")[0]
    return replace(failure, key="", error=kind if kind.isidentifier() else "", traceback="")
