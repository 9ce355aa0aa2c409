"""`UnsentBudget`: limits the memory of the replies that a server's clients have not read yet.

To close a connection fails its calls, because a large reply is not stored. So a full budget holds
back the calls that would add much to it, until the clients have read enough:

- A served object does not begin a method that has had a large reply (`Execution.must_wait`). If the
  budget is *stuck*, it refuses the call, because a waiting call occupies the object.
- A node sends no large reply to a query, which its client repeats (`Request.answer_or_drop`). Its
  commands continue, because they renew leases.

Other calls continue, so slow readers cannot stop a server. A connection is closed only if it reads
nothing while the budget is stuck, or if the calls that were not held back exceed the budget by
`CEILING_FACTOR`.
"""

import asyncio
import logging
from typing import Final, Protocol

from liferaft.rpc.transport.fairness import Budget, Holder

logger = logging.getLogger("liferaft.rpc")

CHECK_INTERVAL: Final = 0.01
"""Seconds between two checks of a full budget."""

STUCK_CHECKS: Final = 100
"""A budget is stuck if this many checks in a row have found it full. That is at least a second, in
which a fast network takes the largest reply. A pause of the server adds no checks."""

STALL_CHECKS: Final = 1000
"""The checks, at least 10 s, in which a client must read some data while the budget is stuck. The
kernel reports that in large steps, so the client needs about 200 kbit/s."""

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
    """The budget of one listener. Any thread may read its attributes, and call `expect`."""

    def __init__(self, bytes_max: int) -> None:
        self.bytes_max = bytes_max
        self.is_full = False
        self.full_checks = 0
        self.large_methods: Final[set[str]] = set()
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

    def expect(self, method: str, size_bytes: int) -> None:
        """Count a large reply until the next check, by which it has reached its connection.

        Otherwise a thread could run many further calls before the event loop sees their replies.
        """
        self.large_methods.add(method)
        self._expected_bytes += size_bytes
        if self._outlets.total_bytes + self._expected_bytes > self.bytes_max:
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
        self.full_checks = self.full_checks + 1 if self.is_full else 0
        if self.full_checks == STUCK_CHECKS:
            logger.warning("%s, so further ones are held back (docs/reference/limits.md)", UNREAD)
        if self.full_checks % STALL_CHECKS == STUCK_CHECKS:
            self._close_stalled()
        elif not self.is_full:
            self._unsent_before.clear()

    def _close_stalled(self) -> None:
        """Make room by closing connections that have read nothing since the previous call."""
        for outlet, size_bytes in self._unsent_before.items():
            if outlet.unsent_bytes == size_bytes and self._outlets.total_bytes > self.bytes_max:
                self.forget(outlet)
                outlet.end_over_budget()
        self._unsent_before = dict(self._outlets.held_bytes)
