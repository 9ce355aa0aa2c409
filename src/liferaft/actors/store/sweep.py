"""`Sweep`: schedules the work that commands leave for later.

A command blocks its node while it runs. So it handles only a bounded part of a long task, called a
*slice*, and plans a *sweep* for the rest. A sweep is one run of the timer `ActorStore._run_sweep`,
which handles the due alarms and the next slice of the unfinished tasks.
"""

from typing import Final

from liferaft.replicated.object_api import monotonic
from liferaft.replicated.state.parts import StatePart

SLICE: Final = 128
"""The size of a slice: how many turns one command assigns, and how many items of one kind a sweep
handles. Tasks with cheaper or more expensive items use a multiple or a fraction of it."""


def due_after(seconds: float) -> float:
    """Return the log time `seconds` from now, rounded to microseconds as the sweep's timer is."""
    return round(monotonic() + seconds, 6)


class Sweep(StatePart):
    """Remembers when the next sweep is due.

    Invariant: between commands, the sweep's timer is set for the earliest time that any part of the
    store has passed to `plan`.
    """

    def __init__(self) -> None:
        self._due: float | None = None
        self._is_armed = False

    def plan(self, due: float) -> None:
        """Ask for a sweep at this log time, or earlier."""
        if self._due is None or due < self._due:
            self._due = due
            self._is_armed = False

    def plan_now(self) -> None:
        """Ask for a sweep right after this command."""
        self.plan(monotonic())

    def new_delay(self) -> float | None:
        """Return the delay to which the caller must set the sweep's timer, or None to leave it."""
        if self._due is None or self._is_armed:
            return None
        self._is_armed = True
        return max(0.0, self._due - monotonic())

    def begin(self) -> None:
        """Forget all plans. During the sweep, each part plans its remaining work again."""
        self._due = None
