"""Retransmission timeouts: when to consider a frame lost and resend it. Does no I/O.

Any frame may be lost, even on TCP, because a connection may end and another one take its place.
Calls and chunks of streams are therefore sent again until the other end confirms them.
"""

import math
from typing import Final

from liferaft.rpc.wire.buffers import CallFrame

ESTIMATE_MIN: Final = 0.05
"""The shortest resend interval, in seconds.

A shorter interval would mistake a delay of the server's scheduler for a lost frame.
"""
ESTIMATE_MAX: Final = 1.0
"""The longest wait before the first repetition of a call, in seconds."""
RESEND_FIRST: Final = 0.25
"""The resend interval in seconds before the first round trip has been measured."""
POLL_RESEND: Final = 0.25
"""Seconds before a poll is sent again. Only then does the server confirm that the poll waits."""
BACKOFF_MAX: Final = 0.5
"""The longest wait between later repetitions of one call, in seconds.

The protocol assumes that frame loss is random and not caused by congestion, so a longer backoff
does not help. With 30 % loss in each direction, the 99th percentile latency was 4.3 s with a cap of
2 s, and 1.2 s with a cap of 0.25 s.
"""
RESENT_CALLS_MAX: Final = 128
"""Of the calls to which the server has not reacted, only this many of the oldest are resent.

A call behind thousands of others is late because it waits for them. Resending all such calls
would multiply the work of a server that is already busy, and so delay the replies further.
"""
PACKET_BYTES: Final = 1400
SLOW_FRAME_BYTES: Final = 64 * 1024
LARGE_BYTES_PER_SECOND: Final = 1024 * 1024
"""The assumed transfer rate of a large call, so that it is not resent while still in transit."""
BYTES_PER_SECOND_MIN: Final = 128 * 1024
"""The lowest transfer rate that a sender assumes by itself: 1 Mbit/s. On a slower connection, the
receiver reports that a frame is still arriving (`frames.STILL_RECEIVING`)."""
CONGESTED_FOR: Final = 1.0
"""Nothing is resent for this many seconds after a sign that a frame is still on its way."""
WORKING_INTERVAL: Final = 2.0
"""Seconds between repetitions of a call that the server is executing."""


def travel_time(frame: CallFrame) -> float:
    """Return the extra seconds to allow for transferring a large frame; 0 for a small frame."""
    return 0.0 if len(frame) <= SLOW_FRAME_BYTES else len(frame) / LARGE_BYTES_PER_SECOND


class RoundTripTime:
    """An estimate of the time until a reply arrives. Source: RFC 6298, with different limits."""

    def __init__(self) -> None:
        self.interval = RESEND_FIRST
        self._smoothed = 0.0
        self._variation = 0.0
        self._is_measured = False

    def measured(self, seconds: float) -> None:
        """Add a round-trip sample. The call must not have been resent (Karn's algorithm)."""
        if self._is_measured:
            self._variation += (abs(seconds - self._smoothed) - self._variation) / 4
            self._smoothed += (seconds - self._smoothed) / 8
        else:
            self._smoothed = seconds
            self._variation = seconds / 2
            self._is_measured = True
        interval = self._smoothed + 4 * self._variation
        # Clamp the interval. This line runs for every reply, so it uses a comparison, which is
        # faster than calling `max`.
        self.interval = ESTIMATE_MIN if interval < ESTIMATE_MIN else min(interval, ESTIMATE_MAX)

    def allow_for(self, seconds: float) -> None:
        """Lengthen the interval for a distant server, whose calls would all be sent twice."""
        self.interval = max(self.interval, min(2 * seconds, ESTIMATE_MAX))

    def was_too_short(self) -> None:
        """Double the resend interval. The next round-trip sample replaces the doubled value."""
        self.interval = min(2 * self.interval, ESTIMATE_MAX)


class Transit:
    """Estimates whether a frame still waits behind others in a narrow connection.

    A copy of such a frame would only delay the rest. A connection keeps the order, so the answer to
    a call or a ping shows that all earlier frames have arrived or are lost.
    """

    def __init__(self) -> None:
        self.passed_before = -math.inf
        """The frames that were sent before this time are no longer on their way."""
        self._answered_at = -math.inf
        self._pinged_at: float | None = None

    def answered(self, sent_at: float, now: float) -> None:
        """Note the answer to a frame that was sent once."""
        if sent_at >= self.passed_before:
            self.passed_before = sent_at
            self._answered_at = now

    def pinged(self, now: float) -> None:
        """Note a ping. Pongs have no number, so the next one counts for the oldest ping."""
        if self._pinged_at is None:
            self._pinged_at = now

    def ponged(self, now: float) -> None:
        """Note a pong."""
        if self._pinged_at is not None:
            self.answered(self._pinged_at, now)
            self._pinged_at = None

    def latest_arrival(self, sent_at: float, size_bytes: int) -> float:
        """Return when a frame arrives at the lowest rate. `size_bytes` includes those before it."""
        seconds = size_bytes / BYTES_PER_SECOND_MIN if size_bytes > PACKET_BYTES else 0.0
        return max(sent_at, self._answered_at) + seconds
