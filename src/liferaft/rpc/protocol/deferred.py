"""`DeferredCalls`: the commands that wait in the stub, because the leader's queue is full.

The leader *defers* a command that it cannot take now: it refuses that copy, and all later commands
of the session until it is sent again (`replicated.serving.admission.DeferralOrder`). The client
holds these commands and its new ones, and sends them in the order of their numbers:

- one for each reply, which has made room in the leader's queue;
- at intervals a few more, and a second one for each reply since the last deferral. So the commands
  in flight double with each commit, as in TCP's slow start (RFC 5681).

A command keeps its number, so it is executed at most once. This module has no clock.
"""

import heapq
import math
from typing import Final, Generic

from liferaft.rpc.protocol.session import PendingCall, WaiterT

BURST_FIRST: Final = 4
BURST_INTERVAL_MIN: Final = 0.05
PAUSE_MAX: Final = 0.25
"""The longest pause after a deferral, in seconds. The leader cannot know when a stall will end."""


class DeferredCalls(Generic[WaiterT]):
    """Decides when the held calls of one connection are sent.

    Invariant: `calls` are pending in the session, and `_numbers` is a heap with their numbers.
    """

    def __init__(self) -> None:
        self.calls: Final[dict[int, PendingCall[WaiterT]]] = {}
        self.burst_at = math.inf
        """The time of the next burst. It is valid only while there are `calls`."""
        self.retry_after = 0.0
        """The leader's latest estimate of the wait in its queue, in seconds."""
        self._numbers: list[int] = []
        self._burst = BURST_FIRST
        # The seconds from sending a command to its deferral, and from sending it to its reply.
        self._round_trip = 0.0
        self._latency = 0.0

    def hold(self, call: PendingCall[WaiterT]) -> None:
        """Let a command wait."""
        call.was_held = True
        if call.number not in self.calls:
            self.calls[call.number] = call
            heapq.heappush(self._numbers, call.number)

    def defer(self, call: PendingCall[WaiterT], retry_after: float, now: float) -> None:
        """Hold a command that the leader has deferred."""
        if not self.calls:
            self._numbers.clear()
            self._latency = 0.0
        self.hold(call)
        self.retry_after = retry_after
        self._burst = BURST_FIRST
        self._round_trip = min(now - call.sent_at, 2 * PAUSE_MAX)
        self.burst_at = now + min(retry_after, PAUSE_MAX) + self._round_trip

    def forget(self, call: PendingCall[WaiterT]) -> None:
        """Note that a call has ended."""
        self.calls.pop(call.number, None)

    def count_after_reply(self, call: PendingCall[WaiterT], now: float) -> int:
        """Note the reply to a call, and return how many held calls to send."""
        self.forget(call)
        if call.was_held:
            # Follow a rise at once, but a fall slowly: the leader's queue varies.
            seconds = now - call.begun_at
            self._latency = max(seconds, 0.99 * self._latency)
        if call.method.is_query:
            return 0
        self._burst += 1
        return 1

    def begin_burst(self, now: float) -> int:
        """Return how many held calls to send at `burst_at`."""
        self.burst_at = now + max(BURST_INTERVAL_MIN, self._round_trip)
        count = self._burst
        self._burst = BURST_FIRST
        return count

    def take_first(self) -> PendingCall[WaiterT]:
        """Remove the held call with the lowest number, and return it."""
        while True:
            if call := self.calls.pop(heapq.heappop(self._numbers), None):
                return call

    def is_too_late(self, call: PendingCall[WaiterT], now: float) -> bool:
        """Return whether the reply would probably miss the deadline, if the call was sent now.

        Under lasting overload, each call would otherwise be sent just before its deadline, and
        would end with an unknown outcome instead of `Overloaded`.
        """
        if call.deadline is None:
            return False
        reserve = max(self._latency, self._round_trip, BURST_INTERVAL_MIN)
        reserve = min(reserve, (call.deadline - call.made_at) / 3)
        return call.deadline - now < 1.5 * reserve
