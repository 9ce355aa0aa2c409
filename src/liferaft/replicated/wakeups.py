"""The keys that tell a node which queries to evaluate again.

A query names keys with `depends_on`, and a command names keys with `changed`. `Wakeups` collects
the changed keys on which a query waits, and `waiting.WaitingQueries` evaluates those queries. None
of this is replicated state: each node knows only the queries of its own clients.
"""

from collections.abc import Callable, Container, Hashable
from contextvars import ContextVar
from typing import Final

Keys = dict[Hashable, None]
"""A set of keys in insertion order, so that a seed of the simulator always gives the same run."""

named_keys: Final[ContextVar[Keys]] = ContextVar("liferaft_named_keys")
"""Collects the keys of `depends_on` while a node evaluates a query."""


class Wakeups:
    """The changes of one state machine that its waiting queries have not seen yet."""

    __slots__ = ("awaited", "changed", "check", "wakes_all")

    def __init__(self) -> None:
        self.awaited: Container[Hashable] = frozenset()
        """The keys on which queries wait."""
        self.changed: Final[Keys] = {}
        """The awaited keys that commands and timers have passed to `changed`."""
        self.wakes_all = False
        """Whether any result may have changed, for example because a snapshot was installed."""
        self.check: Callable[[str], None] | None = None
        """A hook for tests, called after each command or timer with the method's name. It checks
        that the method did not forget to call `liferaft.changed`."""
