"""`Sweep`: the time at which the store continues with work that no command has done.

A command stops its node while it runs. So it handles only a slice of a long task, and plans a sweep
for the rest. `ActorStore._run_sweep` is the timer that does that work.
"""

from typing import Final

from liferaft.replicated.object_api import monotonic
from liferaft.replicated.state.parts import StatePart

SLICE: Final = 128
"""The turns that one command assigns, and the items of each kind that one sweep handles."""


def due_after(seconds: float) -> float:
    """Return the log time after a delay, in whole microseconds like that of the sweep's timer."""
    return round(monotonic() + seconds, 6)


class Sweep(StatePart):
    """Invariant: between commands, a timer is set for the earliest time that a part has planned."""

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
        """Return the delay with which the caller must set the timer; None if it is right."""
        if self._due is None or self._is_armed:
            return None
        self._is_armed = True
        return max(0.0, self._due - monotonic())

    def begin(self) -> None:
        """Forget all plans. During the sweep, each part plans its remaining work again."""
        self._due = None
