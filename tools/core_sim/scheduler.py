"""A virtual clock without an event loop: a heap of function calls, ordered by time.

Calls for the same time are ordered by host, so that a host processes everything that arrives at
that time in one turn, as a real node does. Hosts are numbered from 0. Calls that belong to no host
have the number `NO_HOST`.
"""

from collections.abc import Callable
from heapq import heappop, heappush
from typing import Any, Final, Protocol

NO_HOST: Final = -1


class Host(Protocol):
    """A machine that the scheduler calls, whether its node is running or not."""

    is_paused: bool
    """While this is set, calls are collected in `deferred`."""
    deferred: list[tuple[Callable[[Any], None], Any]]

    def turn(self) -> None:
        """Process everything that the calls delivered."""


class Scheduler:
    """The heap of calls.

    `now` is the virtual time in seconds; it starts at 0 and never decreases.
    """

    def __init__(self) -> None:
        self.now = 0.0
        self.calls = 0
        self._hosts: list[Host] = []
        self._heap: list[tuple[float, int, int, Callable[[Any], None], Any]] = []

    def add_host(self, host: Host) -> None:
        """Add a host. Its number is the number of hosts added before it."""
        self._hosts.append(host)

    def at(self, time: float, host: int, function: Callable[[Any], None], argument: object) -> None:
        """Call `function(argument)` at `time`, on behalf of `host`."""
        self.calls = calls = self.calls + 1
        heappush(self._heap, (time, host, calls, function, argument))

    def run(self, until: float) -> None:
        """Make all calls up to `until`. An exception from a call ends the run."""
        heap, hosts = self._heap, self._hosts
        while heap and heap[0][0] <= until:
            time, number, _, function, argument = heappop(heap)
            self.now = time
            if number < 0:
                function(argument)
                continue
            host = hosts[number]
            if host.is_paused:
                host.deferred.append((function, argument))
                continue
            function(argument)
            if not heap or heap[0][1] != number or heap[0][0] != time:
                host.turn()
        self.now = until
