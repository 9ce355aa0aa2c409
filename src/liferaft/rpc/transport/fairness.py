"""How the clients of one server share its time and memory.

`FairScheduler` limits time: no client can monopolize the event loop, however many frames it
sends. `Budget` limits memory: a single connection may hold a large incomplete frame or unsent
replies, but a thousand connections must not hold a thousand times as much.
"""

import asyncio
import time
from collections.abc import Callable
from typing import Final, Generic, Protocol, TypeVar

FRAMES_AT_ONCE_MAX: Final = 8
"""If a socket read returns at most this many frames, they are delivered without waiting."""

FRAMES_PER_ROUND_MAX: Final = 64
"""Maximum number of frames that one connection delivers in one round. Processing them takes about
a millisecond."""

FRAMES_OF_ALL_MAX: Final = 384
"""Maximum number of frames that all waiting connections together deliver in one round.

Without this limit, sixteen busy connections made a leader's loop iterations so long that it
processed the heartbeat replies of its followers too late.
"""

FRAMES_TOGETHER: Final = 16
"""Minimum number of frames of a connection per round, because each delivery has a fixed cost.

With one frame per round, four flooding peers reduced a normal client's call rate to a quarter.
"""

ALONE_AFTER: Final = 0.002
"""Once all other clients have been idle for this many seconds, waiting connections deliver
`FRAMES_PER_ROUND_MAX` frames per round."""

CREDIT_MAX: Final = 4 * FRAMES_OF_ALL_MAX
"""Maximum credit that the waiting connections can accumulate. One credit pays for one frame."""

FRAME_SECONDS: Final = 30e-6
"""The minimum time to process one frame, in seconds.

The scheduler uses this value to convert the time spent on other work into credit for the waiting
connections. A busy leader spends most of its time executing commands. If that time earned no
credit, clients would wait a quarter of a second just to learn that the leader is overloaded.
"""


class Waiting(Protocol):
    """A connection whose received frames wait for the scheduler."""

    def deliver_next(self, count: int) -> bool:
        """Deliver up to `count` frames; return whether more are waiting."""


class FairScheduler:
    """Divides the time of the event loop between the connections of one listener.

    One socket read may return thousands of small frames. A connection with few frames is served at
    once. A connection with many frames waits. The waiting connections are served round-robin, with
    one round in each iteration of the event loop:

    - While other clients are active, the waiting connections together get half as many frames as
      were delivered without waiting. Clients that wait for each reply thus keep two thirds of the
      server's time. The waiting connections get their frames in groups, because a delivery costs
      more than a frame.
    - The waiting connections also get up to twice the time that the event loop spent on other work,
      because calls must be read before the server can refuse them.
    - While no other client is active, each round delivers up to `FRAMES_PER_ROUND_MAX` frames of a
      connection.

    Frames of one connection keep their order, and none is lost.
    """

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._clock = time.perf_counter
        self._round_ended_at = 0.0
        # Maps each waiting connection to the number of frames that it delivers in its next round. 0
        # means that the connection gets the normal share.
        self._waiting: dict[Waiting, int] = {}
        self.preferred: Final[set[Waiting]] = set()
        """The connections that deliver up to `FRAMES_PER_ROUND_MAX` frames without waiting. A few
        heartbeats must not wait for the frames of a thousand clients."""
        self._served = 0
        self._served_at = 0.0
        # How many frames the waiting connections may receive together.
        self._credit = 0.0

    def is_served_at_once(self, count: int, transport: Waiting | None = None) -> bool:
        """Return whether `count` frames of a connection may be delivered now, without waiting."""
        if count > FRAMES_AT_ONCE_MAX and (
            count > FRAMES_PER_ROUND_MAX or transport not in self.preferred
        ):
            return False
        self._served += count
        return True

    def wait(self, transport: Waiting, *, batch: int = 0) -> None:
        """Serve the connection in the next rounds, until none of its frames is waiting.

        With `batch`, that number of frames is delivered in one round, even while other connections
        are active. A cluster node passes `batch` for its client connections. The connections
        between nodes are always active, so without `batch` the frames of a client would wait for
        `ALONE_AFTER` seconds.
        """
        if not self._waiting:
            self._served = 0
            self._served_at = 0.0
            self._credit = 0.0
            self._round_ended_at = self._clock()
            self._loop.call_soon(self._run_round)
        self._waiting[transport] = batch

    def forget(self, transport: Waiting) -> None:
        """Remove a connection."""
        self._waiting.pop(transport, None)

    def _run_round(self) -> None:
        share = self._share()
        left = FRAMES_OF_ALL_MAX
        try:
            for transport, batch in list(self._waiting.items()):
                count = batch or share
                if not count:
                    continue
                if count > left:
                    break
                left -= count
                if not batch:
                    self._credit = max(0.0, self._credit - share)
                is_more = transport.deliver_next(count)
                is_open = transport in self._waiting
                self.forget(transport)
                if is_more and is_open:
                    self._waiting[transport] = 0  # to the end of the queue
        finally:
            self._round_ended_at = self._clock()
            if self._waiting:
                self._loop.call_soon(self._run_round)

    def _share(self) -> int:
        """Return how many frames each connection gets now; often 0 while others are active."""
        now = self._loop.time()
        if self._served:
            self._served_at = now
            work = self._clock() - self._round_ended_at - 2 * FRAME_SECONDS * self._served
            credit = self._credit + self._served / 2 + max(0.0, 2 * work / FRAME_SECONDS)
            self._credit = min(credit, CREDIT_MAX)
            self._served = 0
        if not self._waiting or now - self._served_at > ALONE_AFTER:
            self._credit = 0.0
            return FRAMES_PER_ROUND_MAX
        # Divide the credit only among the connections that fit into one round. Otherwise even
        # `CREDIT_MAX` would be too little for 100 connections, and none of them would be served.
        share = int(self._credit / min(len(self._waiting), FRAMES_OF_ALL_MAX // FRAMES_TOGETHER))
        if share < FRAMES_TOGETHER:
            return 0
        return min(FRAMES_PER_ROUND_MAX, share)


class Holder(Protocol):
    """A connection that holds memory."""

    def end_over_budget(self) -> None:
        """Close the connection at once to free its memory for others."""


HolderT = TypeVar("HolderT", bound=Holder)


class Budget(Generic[HolderT]):
    """Limits the memory that several holders use together.

    `measure` returns the bytes of a holder. When their sum exceeds `bytes_max`, the holder with the
    lowest `priority` is closed. All holders are measured again before one is closed, so a holder
    need not report that it has freed memory.
    """

    def __init__(
        self,
        bytes_max: int,
        *,
        measure: Callable[[HolderT], int],
        priority: Callable[[HolderT], float],
    ) -> None:
        self.bytes_max = bytes_max
        self._measure = measure
        self._priority = priority
        self.held_bytes: Final[dict[HolderT, int]] = {}
        """The bytes of each holder that had some when it was last measured."""
        self.total_bytes = 0
        """The total bytes of all holders when last measured; the holders may use less by now."""

    def note(self, holder: HolderT) -> None:
        """Measure a holder that may have grown; close holders while the budget is exceeded."""
        self._measure_again(holder)
        if self.total_bytes > self.bytes_max:
            self.measure_all()
        while self.total_bytes > self.bytes_max:
            least = min(self.held_bytes, key=self._priority)
            self.forget(least)
            least.end_over_budget()

    def measure_all(self) -> None:
        """Bring `total_bytes` up to date."""
        for each in list(self.held_bytes):
            self._measure_again(each)

    def forget(self, holder: HolderT) -> None:
        """Remove a holder that has ended."""
        self.total_bytes -= self.held_bytes.pop(holder, 0)

    def _measure_again(self, holder: HolderT) -> None:
        self.forget(holder)
        held_bytes = self._measure(holder)
        if held_bytes:
            self.held_bytes[holder] = held_bytes
            self.total_bytes += held_bytes
