"""Lets a follower yield its core to the leader, if both run on one machine.

A follower acknowledges new entries, and then applies earlier ones. No client waits for the second
step. But if the leader shares the core, the kernel runs it only afterwards, and its reply is late.
With three nodes on two cores, yielding between the two steps raised the rate of single writes by
10 to 15 %. If no other process waits for the core, the system call returns at once.
"""

import time
from typing import Final

from liferaft.operating_system import yield_core

YIELD_MAX: Final = 0.002
"""If a yield takes more than this many seconds, a busy program has used a whole time slice.
Yielding to such programs for each entry cost a third of the rate."""

PAUSE: Final = 0.1
"""Seconds without yielding after that."""


class SharedCore:
    """The core on which the node's event loop runs."""

    def __init__(self) -> None:
        self._paused_until = 0.0

    def give_way(self) -> None:
        """Let the processes that wait for the core run first, unless they recently kept it."""
        began = time.perf_counter()
        if began >= self._paused_until:
            yield_core()
            if (now := time.perf_counter()) > began + YIELD_MAX:
                self._paused_until = now + PAUSE
