"""The keys that tell a node which queries to evaluate again.

A query names keys with `depends_on`, and a command names keys with `changed`. `Wakeups` collects
the changed keys on which a query waits, and `waiting.WaitingQueries` evaluates those queries. None
of this is replicated state: each node knows only the queries of its own clients.

A command cannot name every range of keys that contains its change. So an object with a history of
its changes has a `Feed`, which reads that history after the commands and finds the queries to wake.
"""

from collections.abc import Callable, Container, Hashable
from contextvars import ContextVar
from typing import Final, Protocol

import msgspec

Keys = dict[Hashable, None]
"""A set of keys in insertion order, so that a seed of the simulator always gives the same run."""

named_keys: Final[ContextVar[Keys]] = ContextVar("liferaft_named_keys")
"""Collects the keys of `depends_on` while a node evaluates a query."""


class Feed(Protocol):
    """Decides which of its keys have changed. A node tells it on which keys queries wait."""

    def add(self, key: "RangeKey") -> None:
        """Follow a key, for which a query has just raised `NotYet`."""

    def remove(self, key: "RangeKey") -> None:
        """Stop following a key."""

    def wake(self) -> None:
        """Add the keys that the latest commands have changed to `Wakeups.changed`."""


class RangeKey(msgspec.Struct, frozen=True):
    """The key of a query that waits for a change with `start <= key < limit` from a position on."""

    feed: Feed
    start: bytes
    limit: bytes | None
    revision: int
    position: int


class Wakeups:
    """The changes of one state machine that its waiting queries have not seen yet."""

    __slots__ = ("awaited", "changed", "check", "feeds", "wakes_all")

    def __init__(self) -> None:
        self.awaited: Container[Hashable] = frozenset()
        """The keys on which queries wait."""
        self.changed: Final[Keys] = {}
        """The awaited keys that commands and timers have passed to `changed`."""
        self.feeds: Final[dict[int, Feed]] = {}
        """The feeds by the `id` of their objects, which they keep alive."""
        self.wakes_all = False
        """Whether any result may have changed, for example because a snapshot was installed."""
        self.check: Callable[[str], None] | None = None
        """A hook for tests, called after each command or timer with the method's name. It checks
        that the method did not forget to call `liferaft.changed`."""

    def note_new_state(self) -> None:
        """Wake all queries, and forget the feeds of the objects that were replaced."""
        self.wakes_all = True
        self.feeds.clear()
