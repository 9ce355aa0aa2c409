"""Time and random numbers that are equal on all replicas, because they come from the log.

If a command reads the clock of its node or draws a random number there, the states of the replicas
differ. So the leader writes its clock readings and a random seed into each command, and `now`,
`monotonic`, `random` and `uuid4` use them while the command is executed. Outside of replicated
objects they are the ordinary functions, so a class can also be served without a cluster.
"""

import random as random_module
import time
import uuid
from contextvars import ContextVar, Token
from types import TracebackType
from typing import Self

from liferaft.errors import UsageError

_outside_generator = random_module.SystemRandom()


class QueryContext:
    """The context of a running query. It reads the node's own wall clock, and has no log time."""

    __slots__ = ("_token",)

    def __init__(self) -> None:
        self._token: Token[QueryContext] | None = None

    def __enter__(self) -> Self:
        self._token = _current.set(self)
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        assert self._token is not None, "a context is entered before it is left"
        _current.reset(self._token)


class CommandContext(QueryContext):
    """The context of a running command, with the time and the random seed of its log entry.

    `wall_now` is in seconds since 1970, `log_time` in seconds. The generator is made when the
    command first draws a number, because seeding it takes longer than most commands.
    """

    __slots__ = ("_generator", "has_read_log_time", "log_time", "seed", "wall_now")

    def __init__(self, wall_now: float, log_time: float, seed: int) -> None:
        super().__init__()
        self.wall_now = wall_now
        self.log_time = log_time
        self.seed = seed
        self.has_read_log_time = False
        self._generator: random_module.Random | None = None

    @property
    def generator(self) -> random_module.Random:
        """The random numbers of the command."""
        if self._generator is None:
            self._generator = random_module.Random(self.seed)
        return self._generator


_current: ContextVar[QueryContext] = ContextVar("liferaft_execution")


def now() -> float:
    """Return the wall time in seconds since 1970, as the leader read it for this command.

    Use it for timestamps that people read. It can go back between two commands, when a clock is
    corrected or the leader changes: compute durations and expiries with `monotonic`.
    """
    context = _current.get(None)
    return context.wall_now if isinstance(context, CommandContext) else time.time()


def monotonic() -> float:
    """Return the cluster's log time in seconds, for durations, leases and expiries.

    It is equal on all replicas, never goes back, and does not advance while there is no leader.
    Only differences have a meaning. In an object that is not replicated, it is `time.monotonic()`.

    Raises `UsageError` in a query: log time does not advance without commands, so an expired lease
    could look valid for hours.
    """
    context = _current.get(None)
    if context is None:
        return time.monotonic()
    if not isinstance(context, CommandContext):
        raise UsageError(
            "liferaft.monotonic() was called in a query, where log time may be that of a command "
            "hours ago: read it in a command, and return from the query what that command stored"
        )
    context.has_read_log_time = True
    return context.log_time


def random() -> float:
    """Return a number in [0, 1), the same on every replica."""
    return _generator().random()


def uuid4() -> uuid.UUID:
    """Return a random UUID, the same on every replica."""
    return uuid.UUID(int=_generator().getrandbits(128), version=4)


def _generator() -> random_module.Random:
    context = _current.get(None)
    return context.generator if isinstance(context, CommandContext) else _outside_generator
