"""`UnsentBudget`: limits the memory of the replies that a server's clients have not read yet.

To close a connection fails its calls, because a large reply is not stored. So a full budget stops
the calls that would add much to it, until the clients have read enough:

- A served object refuses a method that has had a large reply (`Execution.check_room`).
- A node sends no large reply to a query, which its client repeats (`Request.answer_or_drop`). Its
  commands continue, because they renew leases.

Other calls continue, so slow readers cannot stop a server. A connection is closed only if it reads
nothing while the budget is full, or if the other calls exceed the budget by `CEILING_FACTOR`.
"""

import asyncio
import logging
from typing import Final, Protocol

from liferaft.rpc.transport.fairness import Budget, Holder

logger = logging.getLogger("liferaft.rpc")

CHECK_INTERVAL: Final = 0.01
"""Seconds between two checks of a full budget."""

STALL_CHECKS: Final = 1000
"""The checks of a full budget, at least 10 s, in which a client must read some data. The kernel
reports that in large steps, so it needs about 200 kbit/s. A pause of the server adds no checks."""

CEILING_FACTOR: Final = 8

LARGE_REPLY_BYTES: Final = 256 * 1024
"""A smaller reply soon fits into the buffers of the kernel. The status needs only such replies."""

UNREAD: Final = "clients read large replies more slowly than they ask for them"


class Outlet(Holder, Protocol):
    """A connection that sends replies."""

    @property
    def unsent_bytes(self) -> int:
        """The memory of the replies that the client has not taken yet."""


class UnsentBudget:
    """The budget of one listener. Any thread may read `is_full`, and call `expect`."""

    def __init__(self, bytes_max: int) -> None:
        self.bytes_max = bytes_max
        self.is_full = False
        self._full_checks = 0
        self._loop = asyncio.get_running_loop()
        self._outlets = Budget[Outlet](
            0, measure=lambda each: each.unsent_bytes, priority=lambda each: -each.unsent_bytes
        )
        self.forget: Final = self._outlets.forget
        self._expected_bytes = 0
        self._is_check_due = False
        self._unsent_before: dict[Outlet, int] = {}

    def note(self, outlet: Outlet) -> None:
        """Measure a connection whose unsent data may have grown."""
        self._outlets.bytes_max = CEILING_FACTOR * self.bytes_max
        self._outlets.note(outlet)
        if self._outlets.total_bytes > self.bytes_max and not self.is_full:
            self._measure()

    def expect(self, size_bytes: int) -> None:
        """Count a large reply that has not reached its connection yet.

        A thread can run many calls before the event loop sees their replies. So the budget is also
        full if the replies between two checks exceed it.
        """
        self._expected_bytes += size_bytes
        if self._expected_bytes > self.bytes_max:
            self.is_full = True
        self._check_later()

    def _measure(self) -> None:
        self._outlets.measure_all()
        self.is_full = self._outlets.total_bytes > self.bytes_max
        if self.is_full:
            self._check_later()

    def _check_later(self) -> None:
        if not self._is_check_due:
            self._is_check_due = True
            self._loop.call_soon_threadsafe(self._loop.call_later, CHECK_INTERVAL, self._check)

    def _check(self) -> None:
        self._is_check_due = False
        self._expected_bytes = 0
        self._measure()
        self._full_checks = self._full_checks + 1 if self.is_full else 0
        if not self.is_full:
            self._unsent_before.clear()
        elif self._full_checks % STALL_CHECKS == 1:
            self._close_stalled()
        elif self._full_checks % STALL_CHECKS == 0:
            logger.warning("%s, so further ones are held back (docs/reference/limits.md)", UNREAD)

    def _close_stalled(self) -> None:
        """Make room by closing connections that have read nothing since the previous call."""
        for outlet, size_bytes in self._unsent_before.items():
            if outlet.unsent_bytes == size_bytes and self._outlets.total_bytes > self.bytes_max:
                self.forget(outlet)
                outlet.end_over_budget()
        self._unsent_before = dict(self._outlets.held_bytes)
