"""`UnsentBudget`: limits the memory of the replies that a server's clients have not read yet.

To close a connection fails its calls, because a large reply is not stored. So a full budget first
holds back new work, and the clients that read make room:

- A served object begins no call (`runtime.workers`).
- A node sends no large reply to a query, which its client repeats (`Request.answer_query`). Its
  commands continue, because they renew leases.

Only two kinds of connections are closed: one that reads nothing while the budget is full, and the
largest one if the calls that had already begun exceed the budget by `CEILING_FACTOR`.
"""

import asyncio
from operator import attrgetter
from typing import Final, Protocol

from liferaft.rpc.transport.fairness import Budget, Holder

CHECK_INTERVAL: Final = 0.01
"""Seconds between two checks of a full budget."""

STALL_CHECKS: Final = 500
"""The checks during which a connection must take some data. That is at least 5 s, which covers a
slow network and leaves time for a waiting call. A pause of the server adds no checks."""

CEILING_FACTOR: Final = 8

LARGE_REPLY_BYTES: Final = 256 * 1024
"""A smaller reply soon fits into the buffers of the kernel. The status needs only such replies."""

_size_of: Final = attrgetter("unsent_bytes")


class Outlet(Holder, Protocol):
    """A connection that sends replies."""

    @property
    def unsent_bytes(self) -> int:
        """The memory of the replies that the client has not taken yet."""

    @property
    def progress(self) -> int:
        """A number that rises whenever the client takes some data."""


class UnsentBudget:
    """The budget of one listener. Any thread may read `is_full`, and call `expect`."""

    def __init__(self, bytes_max: int) -> None:
        self.bytes_max = bytes_max
        self.is_full = False
        self._loop = asyncio.get_running_loop()
        self._outlets = Budget[Outlet](0, measure=_size_of, priority=lambda each: -_size_of(each))
        self.forget: Final = self._outlets.forget
        self._expected_bytes = 0
        self._is_check_due = False
        self._full_checks = 0
        self._progress: dict[Outlet, int] = {}
        self._first_waiter = asyncio.Lock()

    def note(self, outlet: Outlet) -> None:
        """Measure a connection whose unsent data may have grown."""
        self._outlets.bytes_max = CEILING_FACTOR * self.bytes_max
        self._outlets.note(outlet)
        if self._outlets.total_bytes > self.bytes_max and not self.is_full:
            self._measure()

    def expect(self, size_bytes: int) -> None:
        """Count a reply until the next check, by which it has reached its connection.

        Otherwise a thread could run many further calls before the event loop sees their replies.
        """
        self._expected_bytes += size_bytes
        if self._outlets.total_bytes + self._expected_bytes > self.bytes_max:
            self.is_full = True
        self._check_later()

    async def wait(self) -> None:
        """Wait until the budget has room. Tasks continue in the order of their arrival."""
        async with self._first_waiter:
            while self.is_full:  # noqa: ASYNC110 - threads set the flag too
                await asyncio.sleep(CHECK_INTERVAL)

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
        if not self.is_full:
            self._full_checks = 0
            self._progress = {}
            return
        if self._full_checks % STALL_CHECKS == 0:
            before = self._progress
            self._progress = {each: each.progress for each in self._outlets.holders}
            for outlet, progress in self._progress.items():
                if before.get(outlet) == progress:
                    outlet.end_over_budget()
        self._full_checks += 1
