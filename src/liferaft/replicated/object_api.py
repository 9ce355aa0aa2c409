"""The names that a replicated class uses: `query`, time, random numbers, timers and wake-ups.

If a command reads the clock of its node or draws a random number there, the states of the replicas
differ. So the leader writes its clock readings and a random seed into each entry, and `now`,
`monotonic`, `random` and `uuid4` use them while the command is executed. Outside of replicated
objects, these four functions use the local clocks and random source, so a class can also be served
without a cluster. Only `after` and `cancel_timer` need a cluster. `depends_on` and `changed` wake
waiting queries.

The functions find the running command or query in `running.context`. A state machine has one
`CommandContext` and one `QueryContext`, and uses them for all calls. The methods of actors await,
so their context is in the variable `actor_context`.

Clients import this module together with a replicated class, so it does not import the node.
"""

import random as random_module
import time
import uuid
from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Final, Protocol, TypeVar, TypeVarTuple

import msgspec

from liferaft.errors import UsageError
from liferaft.levels import LEVEL, STRICT_LEVEL, conditions
from liferaft.replicated.log_time import LogTime
from liferaft.replicated.wakeups import Wakeups, named_keys
from liferaft.rpc.context import replica
from liferaft.rpc.schema.decorators import QUERY
from liferaft.system.durations import Duration, seconds_of

if TYPE_CHECKING:
    from liferaft.cluster.blobs.memory import BlobMemory
    from liferaft.replicated.timers import Timers

ArgumentsT = TypeVarTuple("ArgumentsT")
MethodT = TypeVar("MethodT", bound=Callable[..., Any])


_outside_generator = random_module.SystemRandom()


def query(method: MethodT) -> MethodT:
    """Mark a method that only reads. All other methods are commands.

    A replicated object answers a query without writing to the cluster's log. By default the query
    is linearizable: it sees every command that finished before the query was called. A query of a
    replicated object or an actor can raise `NotYet` to wait for a change, and `liferaft.watch`
    yields a query's result as it changes.

    A query that times out raises `DeadlineExceeded`, and never `CommandTimedOut`. You can safely
    retry it, because queries change nothing.

    A method that overrides a query needs this decorator too. Otherwise the class is refused as a
    replicated class or an actor.

    Args:
        method: a method that does not change its object.

    Returns:
        The same method.
    """
    setattr(method, QUERY, True)
    return method


class Gauge(msgspec.Struct, frozen=True):
    """One value of a metric for Prometheus, which a class's method `liferaft_metrics` returns.

    A node calls that method like a query when its metrics are read, and adds the labels
    `cluster_name`, `node_id` and `object`. Clients cannot call it. `name` and the names of `labels`
    consist of ASCII letters, digits and underscores.
    """

    name: str
    description: str
    value: float
    labels: dict[str, str] = {}


class QueryContext:
    """The context of a running query. It reads the node's wall clock, and has no log time."""

    def __init__(self, wall_clock: Callable[[], float] = time.time) -> None:
        self.wall_clock = wall_clock
        self.blobs: BlobMemory | None = None
        self.generation = 0
        self.rules = LEVEL
        """See `CommandContext.rules`."""
        self.wakeups: Wakeups | None = None
        """Those of the node. In a unit test, no query waits."""
        self.leader_part: object = None
        """That of the running object; see `serving.leader_part`."""
        self.shows_tracebacks: Callable[[], bool] = lambda: True
        """Returns whether the result of the running query may contain a stored traceback."""


class CommandContext:
    """The context of a running command or timer.

    The state machine sets `wall_now` and `headroom_bytes` for each entry, and `new_seed` for each
    command. Unit tests have no log entry, and pass a `seed` instead.
    """

    def __init__(self, log_time: LogTime, timers: "Timers", seed: int = 0) -> None:
        self.log_time = log_time
        self.timers: Final = timers
        self.wakeups: Final = Wakeups()
        self.blobs: BlobMemory | None = None
        self.wall_now = 0.0
        self.headroom_bytes: int | None = None
        self.is_headroom_used = False
        self.generation = 0
        self.rules = LEVEL
        """The value of `ActiveCode.rules`. Unit tests have no log, and keep the newest rules."""
        self._generator = random_module.Random(seed)
        self.new_seed: int | None = None
        """The seed with which `generator` starts again at its next use."""

    @property
    def generator(self) -> random_module.Random:
        """The random number generator that a command shares with the timers that run before it."""
        # Seed on first use, because seeding takes longer than most commands.
        if self.new_seed is not None:
            self._generator.seed(self.new_seed)
            self.new_seed = None
        return self._generator


class ActorContext(Protocol):
    """The context of a running method of an actor; see `actors.context`."""

    @property
    def generator(self) -> random_module.Random:
        """The source of `random` and `uuid4`."""

    def now(self) -> float:
        """Return the wall time."""

    def arm(self, seconds: object, method: object, arguments: tuple[Any, ...]) -> None:
        """Set or move a timer."""

    def cancel(self, method: object, arguments: tuple[Any, ...]) -> bool:
        """Remove a timer; return whether it was pending."""


actor_context: Final = ContextVar[ActorContext | None]("liferaft_actor", default=None)

running: Final[replica.Running[CommandContext | QueryContext]] = replica.running


@contextmanager
def running_in(context: CommandContext | QueryContext) -> Iterator[None]:
    """Set `running.context` inside a `with` block. Hot paths assign it directly, for speed."""
    outer, running.context = running.context, context
    try:
        yield
    finally:
        running.context = outer


def now() -> float:
    """Read the wall clock in a way that gives the same result on every node.

    Use it for timestamps that people read. It can go back between two commands, when a clock is
    corrected or the leader changes: compute durations and expiries with `monotonic`. Commands that
    arrive together get the same value.

    A query reads the clock of the node that answers it. That node is the leader, unless the client
    has chosen to read from followers. An actor reads the clock of its worker.

    Returns:
        The seconds since 1970, as the leader read them for this command.
    """
    context = running.context
    if context is None:
        _check_not_in_constructor("liferaft.now()")
        return actor.now() if (actor := actor_context.get()) else time.time()
    return context.wall_now if isinstance(context, CommandContext) else context.wall_clock()


def monotonic() -> float:
    """Return the cluster's log time in seconds, for durations, leases and expiries.

    It is equal on all replicas, never goes back, and does not advance while there is no leader.
    Only the difference between two values is meaningful. In an object that is not replicated, it is
    `time.monotonic()`.

    Raises `UsageError` in a query: log time does not advance without commands, so an expired lease
    could look valid for hours. Raises it in an actor too.
    """
    context = running.context
    if context is None:
        if actor_context.get():
            raise UsageError(
                "liferaft.monotonic() was called in an actor, whose next method may run on a"
                " machine with another clock: use liferaft.after for an expiry, or liferaft.now()"
            )
        _check_not_in_constructor("liferaft.monotonic()")
        return time.monotonic()
    if not isinstance(context, CommandContext):
        raise UsageError(
            "liferaft.monotonic() was called in a query, where log time may be that of a command "
            "hours ago: read it in a command, or let a timer (liferaft.after) change the state"
        )
    context.log_time.is_used = True
    return context.log_time.seconds


def generation() -> int:
    """Return a number that rises each time the cluster is restored from a backup or recovered.

    A restored state has forgotten the fencing tokens that were given out after the backup. So
    compute a token as `max(last_token + 1, liferaft.generation())`.

    The number is 0 in a cluster that was never restored, and in an object that is not replicated.
    A restore sets it to the wall clock of the first leader in microseconds, and at least to the
    previous number plus one. So it also rises if one backup is restored twice. That happens before
    the first command; a query may still get the old number for a moment.

    Raises `UsageError` in an actor.
    """
    if (context := running.context) is not None:
        return context.generation
    if actor_context.get():
        raise UsageError(
            "liferaft.generation() was called in an actor: use liferaft.call_id() for an id that"
            " stays unique after a restore"
        )
    return 0


def has_strict_rules() -> bool:
    """Return False while the running method has the rules of 0.1.0; see `liferaft.levels`."""
    return has_rules_of(STRICT_LEVEL)


def has_rules_of(level: int) -> bool:
    """Return whether the running method has the rules of this level, or of a later one."""
    context = running.context
    return context is None or context.rules >= level


conditions.append(has_rules_of)


def shows_tracebacks() -> bool:
    """Return whether the client of the running query may read stored tracebacks."""
    context = running.context
    return not isinstance(context, QueryContext) or context.shows_tracebacks()


def shown_traceback(traceback: str) -> str:
    """Return a stored traceback, or a note if the client of the running query may not read it."""
    if traceback and not shows_tracebacks():
        return "Only a client with the role admin gets the traceback, and not by a watch.\n"
    return traceback


def after(
    seconds: Duration, method: Callable[[*ArgumentsT], object], *arguments: *ArgumentsT
) -> None:
    """Call `method(*arguments)` once, on every node, when `seconds` of log time have passed.

    Log time is the cluster's own clock, which `liferaft.monotonic` reads. It does not advance while
    the cluster has no leader. `seconds` is a number or a `timedelta`.

    `method` is an annotated method of the replicated object, such as `self._expire`, and may be
    private. The method and the arguments identify the timer: another call with the same method and
    arguments reschedules the timer. The arguments are copied. The timer runs before any later
    command whose log time has reached the due time. The timer runs even if no client sends a
    command. In an actor, the timer belongs to that actor, runs in a worker, and its delay counts
    from the moment when the cluster saves the changes of the method that called `after`.

    Raises `InvalidArgument` if `seconds` is negative, infinite or NaN, or if the arguments do not
    match the method; `Overloaded` if the cluster has too many timers; and `UsageError` outside of a
    command or timer.
    """
    if running.context is None and (actor := actor_context.get()):
        actor.arm(seconds_of(seconds), method, arguments)
        return
    context = _timer_context("after")
    context.timers.arm(context.log_time.now, seconds_of(seconds), method, arguments)


def cancel_timer(method: Callable[[*ArgumentsT], object], *arguments: *ArgumentsT) -> bool:
    """Remove the timer with this method and these arguments; return whether it was pending.

    Raises `InvalidArgument` and `UsageError` as `after` does.
    """
    if running.context is None and (actor := actor_context.get()):
        return actor.cancel(method, arguments)
    return _timer_context("cancel_timer").timers.cancel(method, arguments)


def _timer_context(function: str) -> CommandContext:
    context = running.context
    if isinstance(context, CommandContext):
        return context
    if context is not None:
        raise UsageError(
            f"liferaft.{function}() was called in a query, which must not change the state. No"
            " timer was changed. Call it in a command"
        )
    raise UsageError(
        f"liferaft.{function}() was called outside of a command of a replicated object or an actor."
        " No timer was changed. Call it in a command, not in __init__. In a unit test, use"
        " ManualClock or `local_actors`: see docs/guides/replicated/timers-and-leases.md"
    )


def depends_on(*keys: Hashable) -> None:
    """Name the keys on which the result of the running query depends.

    If the query raises `NotYet` or is watched, the node evaluates it again after a command or timer
    has passed one of these keys to `changed`. A query that names no key is evaluated again after
    each batch of commands. Keys are any hashable values, and each call adds to the keys of earlier
    calls in the same evaluation.

    The function has no effect unless the query waits or is watched, so commands and unit tests can
    call the query as a method.
    """
    named = named_keys.get(None)
    if named is not None:
        named.update(dict.fromkeys(keys))


def changed(*keys: Hashable) -> None:
    """Wake the waiting and watched queries that named one of these keys with `depends_on`.

    Call it anywhere in a command or timer: the queries are evaluated after the method has ended. It
    does nothing in an object that is not replicated. Raises `UsageError` in a query, and
    `TypeError` for a key that is not hashable.
    """
    # An unhashable key must raise `TypeError` on every replica, even on one that has no waiting
    # queries.
    hash(keys)
    context = running.context
    if context is None:
        return
    if not isinstance(context, CommandContext):
        raise UsageError(
            "liferaft.changed() was called in a query, which must not change the state: call it in"
            " the command that makes the change, and liferaft.depends_on() in the query"
        )
    wakeups = context.wakeups
    for key in keys:
        if key in wakeups.awaited:
            wakeups.changed[key] = None


def random() -> float:
    """Draw a random number, the same on every replica. It is no secret: see `uuid4`.

    Returns:
        A number that is at least 0, and less than 1.
    """
    return _generator().random()


def uuid4() -> uuid.UUID:
    """Return a random UUID, the same on every replica.

    Do not use it as a password or a token: the log has its seed, which has only 64 bits.
    """
    return uuid.UUID(int=_generator().getrandbits(128), version=4)


def _generator() -> random_module.Random:
    context = running.context
    if isinstance(context, CommandContext):
        return context.generator
    _check_not_in_constructor("liferaft.random() or liferaft.uuid4()")
    return actor.generator if (actor := actor_context.get()) else _outside_generator


def _check_not_in_constructor(function: str) -> None:
    if running.is_in_constructor:
        raise UsageError(
            f"{function} was called in __init__, where it gives each node another value. Start"
            " with a fixed value such as None, and set it in a command"
        )
