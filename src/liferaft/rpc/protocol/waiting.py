"""The client's list of its queries that wait on a server for a change of the state."""

import heapq
import math
from collections import OrderedDict, deque
from collections.abc import Container
from typing import Final, Generic

from liferaft.rpc.protocol.session import PendingCall, WaiterT

LIST_INTERVAL: Final = 1.0
"""Seconds between two pings that list the waiting queries of a connection."""

RETURNING_MAX: Final = 256
"""The maximum number of waiting queries that were sent again, and that the server has neither
answered nor reported as waiting. The others are sent as these are confirmed."""


class WaitingCalls(Generic[WaiterT]):
    """The queries that wait on the current server, by their numbers.

    Waiting queries are kept out of `OutgoingSession.pending`. A query in `pending` would keep
    `acked_below` from advancing, so the server would accumulate stored replies and eventually
    refuse commands. Instead of resending each waiting query, the client lists them all in one ping.
    The server answers with the numbers of the queries that it does not have. A query that must be
    sent again returns to the session with a new number.

    After a change of leader, the server has none of the queries. They return a few at a time,
    because thousands at once would delay the client's commands, and exceed the server's limit on
    calls in flight.
    """

    def __init__(self) -> None:
        self.calls: Final[dict[int, PendingCall[WaiterT]]] = {}
        # The time of the last ping that listed the waiting queries. Before that ping, the time at
        # which the first query began to wait.
        self.listed_at = 0.0
        # When the connection must wake up to notice that this ping has no answer.
        self.answer_due = math.inf
        self.missing: Final[OrderedDict[int, None]] = OrderedDict()
        """The numbers of the queries that the server does not have, in the order of their return.
        Some of them may no longer be in `calls`."""
        self._returning: deque[PendingCall[WaiterT]] = deque()
        # A heap of (deadline, number). It may contain queries that no longer wait.
        self._deadlines: list[tuple[float, int]] = []

    def add(self, call: PendingCall[WaiterT], now: float) -> None:
        """Track a waiting query that was removed from `OutgoingSession.pending`."""
        if not self.calls:
            self.listed_at = now
        call.has_waited = True
        call.has_left_silent = False
        self.calls[call.number] = call
        if call.deadline is not None:
            heapq.heappush(self._deadlines, (call.deadline, call.number))
        if len(self._deadlines) > 2 * len(self.calls):
            self._deadlines = sorted(each for each in self._deadlines if each[1] in self.calls)

    def take_all(self) -> list[PendingCall[WaiterT]]:
        """Remove and return all queries."""
        calls = list(self.calls.values())
        self.calls.clear()
        self.missing.clear()
        self._returning.clear()
        self._deadlines.clear()
        return calls

    def take_missing(self, pending: Container[int]) -> PendingCall[WaiterT] | None:
        """Remove and return the next missing query, if it may be sent now.

        `pending` has the numbers of the session's calls, to which the caller must add the query.
        """
        returning = self._returning
        while returning and returning[0].number not in pending:
            returning.popleft()
        while self.missing and len(returning) < RETURNING_MAX:
            if call := self.calls.pop(self.missing.popitem(last=False)[0], None):
                returning.append(call)
                return call
        return None

    def due(self) -> float:
        """Return the time of the next ping, check of its answer, or deadline."""
        deadline = self._deadlines[0][0] if self._deadlines else math.inf
        return min(deadline, self.answer_due, self.listed_at + LIST_INTERVAL)

    def overdue(self, now: float) -> list[PendingCall[WaiterT]]:
        """Return the queries whose deadline has passed since the last call of this method."""
        numbers = []
        while self._deadlines and self._deadlines[0][0] <= now:
            numbers.append(heapq.heappop(self._deadlines)[1])
        return [self.calls[number] for number in numbers if number in self.calls]
