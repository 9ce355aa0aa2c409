"""Log time: the cluster's monotonic clock, a part of the replicated state.

The leader writes a reading of its own monotonic clock into each entry (`LeaderClock`). The state
machine adds up the differences between the readings of one term (`LogTime`). So log time is the
same on every replica, never goes back, and depends on no wall clock.
"""

from typing import Final

import msgspec

MICROSECONDS: Final = 1_000_000


class LogTime(msgspec.Struct, forbid_unknown_fields=True):
    """Log time after the last applied entry. `now` and `reading` are in microseconds.

    Both values are integers, because a sum of floats depends on the order of the additions. That
    order differs between a replica that applied every entry and one that began with a snapshot.
    """

    now: int = 0
    # The Raft term of the leader from whose clock `reading` was taken.
    term: int = 0
    # The latest value of the leader's monotonic clock in an applied command.
    reading: int = 0
    # Whether a command has ever called `monotonic`.
    is_used: bool = False

    @property
    def seconds(self) -> float:
        """Log time in seconds."""
        return self.now / MICROSECONDS

    def at(self, term: int, reading: int) -> int:
        """Return the value that `now` would have after `advance`."""
        return self.now + max(0, reading - self.reading) if term == self.term else self.now

    def advance(self, term: int, reading: int) -> None:
        """Add the time since the previous reading, if the same leader took it in the same term.

        The monotonic clocks of two leaders cannot be compared, because they have different origins.
        A new leader also cannot set its clock to log time, because it proposes commands before it
        has applied its log. So log time does not advance at the first reading of a new term.
        """
        if term != self.term:
            self.term, self.reading = term, reading
        elif reading > self.reading:
            self.now += reading - self.reading
            self.reading = reading


class LeaderClock:
    """One node's monotonic clock, as it is written into the commands that the node proposes.

    If the event loop was blocked or the process was paused, the clock advances by at most
    `pause_max` seconds for that pause. Otherwise all leases would end after a pause of a minute,
    although their renewals already wait in the sockets (etcd issue 15247).

    `read` must be called at least twice in `pause_max` seconds: a longer gap between calls may be
    treated as a pause. `read` itself caps the advance of the clock, so the cap applies even to the
    first command after a pause.
    """

    def __init__(self, pause_max: float, now: float) -> None:
        self._pause_max = round(pause_max * MICROSECONDS)
        self._now = now
        self._reading = 0

    def read(self, now: float) -> int:
        """Return the reading in microseconds; `now` is the time of the event loop in seconds."""
        # uvloop's clock advances once per millisecond, so a busy leader often skips this block.
        if now != self._now:
            passed = round(now * MICROSECONDS) - round(self._now * MICROSECONDS)
            self._reading += max(0, min(passed, self._pause_max))
            self._now = now
        return self._reading
