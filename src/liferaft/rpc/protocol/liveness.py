"""Decides when a client pings its server, and when the server has been silent for too long."""

import math
from typing import Final

import msgspec

from liferaft.rpc.protocol.retransmission import CONGESTED_FOR

SILENCE_MIN: Final = 0.15
"""Seconds without an answer from a cluster's node before the client checks whether it is gone."""


class Timing(msgspec.Struct, frozen=True):
    """Seconds of silence after which the client pings a server or considers it gone.

    Idle connections are pinged rarely. While a call is unanswered, a dead server must be detected
    quickly. With 30 % loss in both directions, half of the pings are answered, and the chance that
    six pings in a row go unanswered is about 1 in 60.
    """

    ping_busy: float = 0.5
    silence_busy_max: float = 3.0
    ping_idle: float = 5.0
    silence_idle_max: float = 15.0


class Liveness:
    """Tracks how long a server has left calls or pings unanswered. Times are the event loop's."""

    def __init__(self, timing: Timing) -> None:
        self.begun_at = 0.0
        """When the current connection was opened."""
        self.received_at = 0.0
        """When anything was last received, over any connection. The driver sets it at each read."""
        self.pinged_at = 0.0
        """When the last periodic ping was sent."""
        self._timing = timing
        # When the first call or ping after an idle period was sent.
        self._asked_at = 0.0
        # When a large frame was last known to be on its way, in either direction.
        self._in_transit_at = -math.inf
        # When the server last said that it still receives a frame.
        self._still_receiving_at = -math.inf
        # Whether the transport has paused sending because its write buffer is full.
        self._is_sending_paused = False

    @property
    def quiet_since(self) -> float:
        """When the current connection last received anything, or else when it was opened."""
        return max(self.begun_at, self.received_at)

    def begin(self, now: float) -> None:
        """Reset the ping and silence timers for a new connection."""
        self.begun_at = now
        self.pinged_at = now
        self._is_sending_paused = False

    def bytes_received(self, now: float) -> None:
        """Record that a part of a large frame was received."""
        self.received_at = now
        self._in_transit_at = now

    def note_slow_frame(self, now: float) -> None:
        """Record that a frame is still on its way, in either direction."""
        self._in_transit_at = now

    def note_still_receiving(self, now: float) -> None:
        """Record that the server still receives a frame of this client."""
        self._in_transit_at = now
        self._still_receiving_at = now

    def set_sending_paused(self, now: float, *, is_paused: bool) -> None:
        """Record whether the transport's write buffer is full, and restart the silence timer."""
        self._is_sending_paused = is_paused
        self._asked_at = now
        self.pinged_at = now

    def is_congested(self, now: float) -> bool:
        """Whether to delay resends: the write buffer is full, or a large frame is on its way."""
        return self._is_sending_paused or now - self._in_transit_at < CONGESTED_FOR

    def ask(self, now: float) -> None:
        """Start the silence timer for a request, unless an earlier request has started it."""
        if self._asked_at <= self.received_at or self._asked_at <= self.begun_at:
            self._asked_at = now

    def ping(self, now: float, *, is_busy: bool) -> None:
        """Record that a ping was sent."""
        self.pinged_at = now
        if not is_busy:
            self.ask(now)

    def deadlines(self, *, is_busy: bool, arrives_at: float) -> tuple[float, float]:
        """Return when to send the next ping, and when to consider the server gone.

        `arrives_at` is the time by which large calls must have reached the server. No reply is
        expected before that time.
        """
        if self._is_sending_paused:
            return math.inf, math.inf
        timing = self._timing
        quiet_since = self.quiet_since
        since = max(quiet_since, self.pinged_at)
        if is_busy:
            # Do not count silence from before the request was sent: an idle server has no reason to
            # send anything.
            silent_since = max(quiet_since, self._asked_at, arrives_at)
            # An upload can fill a queue of many seconds. TCP's acknowledgements wait in it too, and
            # that holds up the server's further notices.
            is_uploading = self._still_receiving_at >= quiet_since
            silence_max = timing.silence_idle_max if is_uploading else timing.silence_busy_max
            return since + timing.ping_busy, silent_since + silence_max
        # If the last ping is unanswered, it may have been lost, so ping again at the shorter
        # interval.
        pause = timing.ping_busy if self.pinged_at > quiet_since else timing.ping_idle
        return since + pause, quiet_since + timing.silence_idle_max
