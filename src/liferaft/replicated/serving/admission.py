"""Overload protection: which commands a leader accepts when more arrive than it can execute.

In a queue that only grows, every reply is late, and the client has often given up before its
command is executed. So a command is refused on arrival if the commands before it would delay it by
more than `wait_max`, or beyond its deadline. The limit is a number of commands: the recent
throughput multiplied by `wait_max`. A refused command waits in its stub, which sends it again
(`rpc.protocol.deferred`). So the limit decides where a command waits, not whether it fails.

All client sessions share the limit. A session that uses less than an equal share may add commands
even when the limit is reached, so that a client with thousands of open calls does not block one
that makes a single call at a time.

This module has no clock: `now` is a parameter, in seconds.
"""

from bisect import bisect_left
from collections.abc import Sequence
from typing import Final

import msgspec

COMMANDS_MAX: Final = 8_192
"""The hard limit on open commands. At 2 kB of memory per small command, that is 16 MB."""

COMMANDS_SHARED: Final = COMMANDS_MAX // 2
"""The part of `COMMANDS_MAX` for which all sessions compete. It equals the number of commands that
one connection may have open. The rest of `COMMANDS_MAX` is reserved for sessions that use less than
an equal share."""

COMMANDS_MIN: Final = 64
"""The limit on open commands never falls below this number, however low the throughput is. If such
a short queue is slow, the cause is the disk, and refusing commands would not help."""

DEFERRED_MAX: Final = 65_536
"""The deferred commands whose numbers a leader remembers, to keep their order."""

SHORT_QUEUE: Final = 8
"""Behind fewer commands than this, a command waits only for the network and the disks."""

COMMIT_SECONDS_MAX: Final = 2.0
"""The most time that counts as the commit of a command, and not as its wait in the queue. It covers
a round trip of 0.3 s and four syncs of 0.4 s."""

WAIT_MARGIN: Final = 1.5
"""A command needs this multiple of the expected wait before its deadline. Without a margin, the
queue would grow until most replies are a little too late."""

PAUSE_WINDOWS: Final = 3
"""If one measurement of the throughput lasts this many windows, the node was paused or idle: no
command ended for at least `wait_max` seconds."""

BYTES_SHARED_MIN: Final = 1024 * 1024
"""The minimum byte budget for the open commands of all sessions. With a smaller budget, one
session's share would hold only about one command. If the Raft core's queue is smaller than this,
the core enforces its own limit."""


class Ticket(msgspec.Struct, eq=False, gc=False):
    """An accepted command."""

    session: bytes
    size_bytes: int
    admitted_at: float
    had_short_queue: bool


class _SessionUsage(msgspec.Struct, gc=False):
    """The open commands of one session."""

    count: int = 0
    size_bytes: int = 0


class Admission:
    """Counts and limits the open commands of a node: those accepted and not yet answered."""

    def __init__(self, *, wait_max: float, queue_bytes_max: int) -> None:
        """Limit the time that a command waits in the queue to `wait_max` seconds.

        `wait_max` should be far longer than the execution of one command.

        Sessions compete for half of `queue_bytes_max`. The other half is reserved for sessions that
        use less than an equal share.
        """
        assert wait_max > 0
        self._wait_max = wait_max
        self._bytes_shared = max(queue_bytes_max // 2, BYTES_SHARED_MIN)
        # The unanswered commands in the order of arrival, which is nearly always the order of
        # completion.
        self._tickets: dict[Ticket, None] = {}
        self._size_bytes = 0
        self._usage: dict[bytes, _SessionUsage] = {}
        # Before this time, no open command can have waited long enough for `_is_slow`.
        self._maybe_slow_at = 0.0
        # The time that a command needs even in a short queue. On slow disks and networks it exceeds
        # `wait_max`, but more commands at once cost no more time there.
        self._commit_seconds = 0.0
        self.throughput: Final = Throughput(wait_max / 2)

    def __len__(self) -> int:
        """Return the number of open commands."""
        return len(self._tickets)

    def admit(
        self, session: bytes, size_bytes: int, *, now: float, deadline: float | None
    ) -> Ticket | float:
        """Accept a command, or return the number of seconds after which to try again.

        Pass each ticket to `done` exactly once. `deadline` is the time at which the client gives
        up.
        """
        count = len(self._tickets)
        wait, limit = 0.0, COMMANDS_SHARED
        if now >= self._maybe_slow_at and self._is_slow(now):
            per_second = self.throughput.per_second(now)
            wait = self._expected_wait(now, per_second)
            seconds = self._wait_max + self._commit_seconds
            limit = max(COMMANDS_MIN, min(int(per_second * seconds), limit))
        is_too_late = deadline is not None and deadline - now <= WAIT_MARGIN * wait
        is_full = count >= limit or self._size_bytes + size_bytes > self._bytes_shared
        is_over_limit = is_full and not self._is_below_share(session, size_bytes, limit)
        if is_too_late or is_over_limit or count >= COMMANDS_MAX:
            return wait
        ticket = Ticket(session, size_bytes, now, count < SHORT_QUEUE)
        self._tickets[ticket] = None
        self._size_bytes += size_bytes
        usage = self._usage.get(session)
        if usage is None:
            usage = self._usage[session] = _SessionUsage()
        usage.count += 1
        usage.size_bytes += size_bytes
        return ticket

    def done(self, tickets: Sequence[Ticket], now: float, *, is_applied: bool) -> None:
        """Remove commands that were applied, or that were rejected or lost."""
        for ticket in tickets:
            del self._tickets[ticket]
            self._size_bytes -= ticket.size_bytes
            usage = self._usage[ticket.session]
            usage.count -= 1
            usage.size_bytes -= ticket.size_bytes
            if not usage.count:
                del self._usage[ticket.session]
        if is_applied and tickets and tickets[0].had_short_queue:
            # The factor allows for a command that arrives just after a sync has begun.
            self._commit_seconds = min(2 * (now - tickets[0].admitted_at), COMMIT_SECONDS_MAX)
        self.throughput.add(now, len(tickets) if is_applied else 0)

    def _is_slow(self, now: float) -> bool:
        """Return whether the oldest command has waited for half of the permitted time.

        A long queue alone does not indicate overload: thousands of commands may be applied after a
        single disk write.
        """
        since = next(iter(self._tickets)).admitted_at if self._tickets else now
        self._maybe_slow_at = since + self._commit_seconds + self._wait_max / 2
        return now >= self._maybe_slow_at

    def _expected_wait(self, now: float, per_second: float) -> float:
        """Return how long a new command would wait behind the open commands.

        Just after a pause or a stall, the measured throughput is nearly zero. A wait estimated from
        that throughput alone would be several minutes, and even the renewal of a lease would be
        refused. So the estimate exceeds `wait_max` only if the oldest command has waited that long
        since the pause.
        """
        if not per_second:
            return self._wait_max
        waited = now - max(next(iter(self._tickets)).admitted_at, self.throughput.resumed_at)
        return min(len(self._tickets) / per_second, max(self._wait_max, waited))

    def _is_below_share(self, session: bytes, size_bytes: int, limit: int) -> bool:
        """Return whether the session would stay within an equal share if this command is added.

        This is always true for a session without open commands, even if the command is large.
        """
        usage = self._usage.get(session)
        if usage is None:
            return True
        sessions = len(self._usage)
        is_small = usage.size_bytes + size_bytes <= self._bytes_shared // sessions
        return is_small and usage.count < limit // sessions


class _DeferredNumbers(msgspec.Struct):
    """The sorted numbers of a session's deferred commands, and whether one of them has returned."""

    numbers: list[int] = []
    has_returned: bool = False


class DeferralOrder:
    """Keeps the commands of a session from overtaking one that was deferred.

    A deferred command blocks the later ones until it returns, or its client has given it up.
    """

    def __init__(self) -> None:
        self.count = 0
        """The deferred commands of all sessions."""
        self._sessions: dict[bytes, _DeferredNumbers] = {}

    def note_deferred(self, session: bytes, number: int) -> None:
        """Record that a command was deferred."""
        numbers = self._sessions.setdefault(session, _DeferredNumbers()).numbers
        place = bisect_left(numbers, number)
        if numbers[place : place + 1] != [number]:
            numbers.insert(place, number)
            self.count += 1
        if self.count > DEFERRED_MAX:
            # The client of the oldest session has probably ended.
            self.count -= len(self._sessions.pop(next(iter(self._sessions))).numbers)

    def forget(self, session: bytes, number: int) -> None:
        """Record that the client has given up a command."""
        deferred = self._sessions.get(session)
        if deferred is None:
            return
        numbers = deferred.numbers
        place = bisect_left(numbers, number)
        if numbers[place : place + 1] == [number]:
            del numbers[place]
            self.count -= 1
        if not numbers:
            del self._sessions[session]

    def let_pass(self, session: bytes, number: int, acked_below: int) -> bool:
        """Return whether no earlier command blocks this one, which then blocks no later one."""
        deferred = self._sessions.get(session)
        if deferred is None:
            return True
        numbers = deferred.numbers
        ended = bisect_left(numbers, acked_below)
        if ended and not deferred.has_returned:
            # This client may take each deferral as final, and would then be blocked for ever.
            ended = len(numbers)
        if numbers[ended : ended + 1] == [number]:
            deferred.has_returned = True
            ended += 1
        del numbers[:ended]
        self.count -= ended
        if not numbers:
            del self._sessions[session]
        return not numbers or number < numbers[0]


class Throughput:
    """The number of commands that were applied per second recently.

    `Admission` reads this value only after a command has waited for a whole window. The node was
    then busy throughout the window, so idle time is not mistaken for low throughput.
    """

    def __init__(self, window: float) -> None:
        self._window = window
        self._applied = 0
        self._since = 0.0
        self._latest = 0.0
        self.resumed_at = 0.0
        """The end of the last window in which the node applied nothing, or was paused."""

    def add(self, now: float, count: int) -> None:
        """Record that `count` commands were applied."""
        self._applied += count
        elapsed = now - self._since
        if elapsed >= self._window:
            if not self._applied or elapsed >= PAUSE_WINDOWS * self._window:
                self.resumed_at = now
            self._latest = self._applied / elapsed
            self._applied, self._since = 0, now

    def per_second(self, now: float) -> float:
        """Return the throughput of the previous or the current window, whichever is higher."""
        self.add(now, 0)  # This starts a new window if the current one has ended.
        return max(self._latest, self._applied / self._window)
