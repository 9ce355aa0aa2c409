"""`HangWatch`: detects that the application's event loop is blocked.

A blocked loop cannot begin `async def` methods. But the background thread still renews the lease,
so without this check, the store would keep giving turns to the worker.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from liferaft.actors.threads import Inbox
from liferaft.actors.worker.turn import RunningTurn, log

HANG_SECONDS: Final = 1.0
CHECK_INTERVAL: Final = 0.25


class HangWatch:
    """Ends the turns that wait for the application's loop for too long.

    Invariant: a waiting turn is either ended here or begins its method, never both. The background
    thread and the application's thread each try to pop the turn from `_waiting`, and only one
    succeeds.
    """

    def __init__(
        self, background: Inbox, application: Inbox, on_change: Callable[[], None]
    ) -> None:
        self._background = background
        self._application = application
        self._on_change = on_change
        self._loop = asyncio.get_running_loop()
        # This clock advances only with the checks, so a pause of the whole process does not count.
        self._seconds = 0.0
        # `_watched` maps each turn to the event that ends it. `_waiting` has the turns that wait
        # for the loop, with the value of `_seconds` at which each began to wait.
        self._watched: dict[RunningTurn, asyncio.Event] = {}
        self._waiting: dict[RunningTurn, float] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._limit = HANG_SECONDS
        self.is_hanging = False

    def add(self, turn: RunningTurn, ended: asyncio.Event) -> None:
        """Watch a turn that is passed to the application's loop."""
        self._watched[turn] = ended
        self.note_waiting(turn)
        if self._timer is None:
            self._timer = self._loop.call_later(CHECK_INTERVAL, self._check)

    def remove(self, turn: RunningTurn) -> None:
        """Stop watching a turn."""
        del self._watched[turn]
        self._waiting.pop(turn, None)

    def note_waiting(self, turn: RunningTurn) -> None:
        """Record that a turn now waits for the application's loop. Any thread may call this."""
        self._waiting[turn] = self._seconds

    def may_begin(self, turn: RunningTurn) -> bool:
        """Return whether the application's loop may still begin the turn's next method."""
        if self._waiting.pop(turn, None) is None:
            return False
        self._limit = HANG_SECONDS
        return True

    def _check(self) -> None:
        self._timer = self._loop.call_later(CHECK_INTERVAL, self._check) if self._watched else None
        self._seconds += CHECK_INTERVAL
        waiting = self._waiting.copy()
        if not any(self._seconds - since > self._limit for since in waiting.values()):
            return
        for turn in waiting:
            if self._waiting.pop(turn, None) is not None:
                turn.takes_no_more_mail = True
                # Use the inbox, so that the reports which the turn has posted are handled first.
                self._background.post(self._watched[turn].set)
        if not self.is_hanging:
            log.warning(
                "the event loop is blocked, so this worker takes no turns until it continues. Look"
                " for blocking code in `async def` methods"
            )
            # Allow more time for the next turn. Otherwise a loop that is always slow would never
            # begin a method, and there may be no other worker.
            self._limit *= 2
            self._set_hanging(True)
            self._application.post(self._background.post, self._set_hanging, False)

    def _set_hanging(self, is_hanging: bool) -> None:
        self.is_hanging = is_hanging
        self._on_change()
