"""Workloads: the calls that clients make in a run, and the checks of their results.

A `Workload` names the objects that the nodes serve, executes the steps of clients, and checks the
results. The clients use stubs, deadlines and exceptions like any other client.

`UserWorkload` simulates a user's own class, with the user's workload and invariants:

    class Bank: ...                                      # the plain class to replicate

    async def workload(bank: Any, random: Random) -> None:
        await bank.transfer("a", "b", random.randint(1, 9))   # one step of one client

    def no_money_lost(bank: Bank) -> None:               # gets the object of a replica
        assert sum(bank.balances.values()) == 300

The workload is called with a stub whose methods are awaited. It may raise a `LiferaftError` (for
example after a timeout) or an exception of the class; both are normal outcomes. An invariant fails
if it raises an exception or returns False. It is checked on every replica, during the run and at
the end.
"""

import asyncio
import inspect
import random as random_module
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, Final, Protocol

from liferaft.errors import (
    ConfigurationError,
    ConnectionLost,
    DeadlineExceeded,
    LiferaftError,
    OutcomeUnknown,
    Refused,
    RemoteError,
    SessionExpired,
)
from liferaft.node.loader import find_named, load_objects
from liferaft.replicated.hosted_object import check_new_objects, host_objects
from liferaft.rpc.client.connection import ClientConnection
from liferaft.rpc.context.reads import WATCH_MARK
from liferaft.rpc.runtime.stub import borrowing_stub
from liferaft.rpc.schema.interface import Interface
from liferaft.testing.sim.checks.violation import PropertyViolated
from liferaft.testing.sim.environment.loop import running_loop
from liferaft.testing.sim.world import World

CALL_TIMEOUT: Final = 3.0
"""Default timeout of a call, in seconds. If a command times out, its outcome is unknown."""


class WorkloadClient:
    """A simulated client: its name, random source and connections."""

    def __init__(self, world: World, name: str, *, timeout: float = CALL_TIMEOUT) -> None:
        self.name: Final = name
        self.timeout: Final = timeout
        self.random: Final[random_module.Random] = world.random(f"{self.name} workload")
        self.connections: Final[dict[str, ClientConnection]] = {}
        self.world = world
        self._stubs: dict[str, Any] = {}
        self._renewals = 0

    @property
    def now(self) -> float:
        """The event loop's time in seconds, which is the same for all clients."""
        return running_loop().true_time

    def stub(self, object_name: str, interface: type) -> Any:
        """Return this client's stub of an object; its methods are awaited.

        The methods are async even if `interface` has blocking methods, because a simulation has no
        threads.
        """
        if object_name not in self._stubs:
            self._renewals += 1
            connection = self.world.connection(
                f"{self.name} to {object_name} {self._renewals}",
                Interface.of(interface),
                object_name=object_name,
                timeout=self.timeout,
            )
            connection.open()
            self.connections[object_name] = connection
            self._stubs[object_name] = borrowing_stub(connection)
        return self._stubs[object_name]

    @property
    def is_lost(self) -> bool:
        """Whether one of the connections knows only nodes that are no longer members."""
        members = self.world.members.names
        return any(
            all(address.host not in members for address in connection.addresses)
            for connection in self.connections.values()
        )

    def failed(self, error: LiferaftError) -> None:
        """Count the coverage mark for a failed call."""
        for kind, mark in _MARKS:
            if isinstance(error, kind):
                self.world.marks.hit(mark)
                return

    async def leave(self) -> None:
        """Close all connections. The next stub opens a new session."""
        connections = list(self.connections.values())
        self.connections.clear()
        self._stubs.clear()
        for connection in connections:
            await connection.aclose()


_MARKS: Final[tuple[tuple[type[LiferaftError], str], ...]] = (
    (SessionExpired, "a session expires"),
    (DeadlineExceeded, "a call times out"),
    (OutcomeUnknown, "a call's outcome is unknown"),
    (ConnectionLost, "no server is reached in time"),
    (Refused, "a call is refused"),
)
"""The coverage mark for each error class; the first match applies."""


class Workload(Protocol):
    """The objects that a cluster serves in a run, the calls of its clients, and their checks."""

    def objects(self) -> Mapping[str, object]:
        """Return the objects that a node serves, in their initial state."""

    async def step(self, client: WorkloadClient) -> None:
        """Execute one step of a client, and record its outcome.

        Raises `InvariantViolated` if a result cannot be correct.
        """

    def check_now(self, world: World) -> None:
        """Check the replicas during the run; raise `InvariantViolated` if one is wrong."""

    async def check_end(self, judge: WorkloadClient, world: World) -> None:
        """Check the results of all clients, after all faults have ended and while every node runs.

        Raises `InvariantViolated` if a client has received a wrong result.
        """

    def outcomes(self) -> Mapping[str, int]:
        """Return the number of operations by outcome."""


RETRY_INTERVAL: Final = 0.1
"""Virtual seconds that `UserWorkload.check_end` waits before it retries an unanswered call.
`Simulation` cancels the retries if the cluster makes no progress."""

WAIT_MAX: Final = 15.0
"""Virtual seconds after which a step is cancelled if it still waits for a query or a watch. The
other clients may have stopped, so the awaited change may never come."""

Step = Callable[[Any, random_module.Random], Awaitable[None]]
Invariant = Callable[[Any], object]


class UserWorkload:
    """The workload that consists of a user's functions."""

    def __init__(
        self, target: type, make: Callable[[], object], step: Step, invariants: Sequence[Invariant]
    ) -> None:
        self._target = target
        self._make = make
        self._step = step
        self._invariants = tuple(invariants)
        self._outcomes: Counter[str] = Counter()

    def objects(self) -> Mapping[str, object]:
        """Return the object that a node serves."""
        return {self._target.__name__: self._make()}

    async def step(self, client: WorkloadClient) -> None:
        """Call the user's function once."""
        await self._try_step(client)

    async def _try_step(self, client: WorkloadClient) -> bool:
        """Call the user's function once, and return whether the cluster answered."""
        stub = client.stub(self._target.__name__, self._target)
        connection, loop = client.connections[self._target.__name__], running_loop()
        has_waited = False
        timer: asyncio.TimerHandle

        def cancel_if_waiting() -> None:
            nonlocal has_waited, timer
            calls = connection.unanswered
            has_waited = any(call.has_waited for call in calls)
            if has_waited or any(call.method.name.endswith(WATCH_MARK) for call in calls):
                limit.reschedule(loop.time())
            else:
                timer = loop.call_later(1.0, cancel_if_waiting)

        timer = loop.call_later(WAIT_MAX, cancel_if_waiting)
        try:
            async with asyncio.timeout(None) as limit:
                return await self._run_step(stub, client)
        except TimeoutError:
            self._outcomes["still waiting"] += 1
            return has_waited  # a query that waited proves that the cluster is answering
        finally:
            timer.cancel()

    async def _run_step(self, stub: Any, client: WorkloadClient) -> bool:
        try:
            await self._step(stub, client.random)
        except RemoteError:
            self._outcomes["raised by the class"] += 1
        except LiferaftError as error:
            client.failed(error)
            self._outcomes["without an answer"] += 1
            return False
        except AssertionError as error:
            raise PropertyViolated("workload", f"{error!r}") from error
        except Exception as error:
            if not self._is_declared(error):
                raise PropertyViolated("workload", f"unexpected exception {error!r}") from error
            self._outcomes["raised by the class"] += 1
        else:
            self._outcomes["acknowledged"] += 1
        return True

    def check_now(self, world: World) -> None:
        """Check every invariant on every running replica."""
        for node_id in world.nodes:
            self._check(node_id, world.instances[node_id][self._target.__name__])

    async def check_end(self, judge: WorkloadClient, world: World) -> None:
        """Repeat a step until the cluster answers it, then check every invariant again."""
        # In virtual time, polling costs nothing.
        while not await self._try_step(judge):  # noqa: ASYNC110
            await asyncio.sleep(RETRY_INTERVAL)
        self.check_now(world)

    def outcomes(self) -> Mapping[str, int]:
        """Return the number of steps by outcome."""
        return dict(self._outcomes)

    def _check(self, node_id: str, instance: object) -> None:
        for invariant in self._invariants:
            try:
                is_kept = invariant(instance) is not False
            except Exception as error:
                name = getattr(invariant, "__name__", repr(invariant))
                raise PropertyViolated(name, f"{node_id}: {error!r}") from error
            if not is_kept:
                name = getattr(invariant, "__name__", repr(invariant))
                raise PropertyViolated(name, f"it is false on {node_id}")

    def _is_declared(self, error: Exception) -> bool:
        methods = Interface.of(self._target).methods.values()
        return any(isinstance(error, codec.cls) for method in methods for codec in method.declared)


def user_workload(target: str, workload: str, invariants: Sequence[str]) -> Workload:
    """Return the workload of a user's class. Each argument has the form `module:name`.

    Raises `ConfigurationError` if a named class or function does not exist or has the wrong type,
    and `InterfaceError` for a class that a node would refuse.
    """
    found = find_named(target)
    if not isinstance(found, type):
        raise ConfigurationError(f"{target} is not a class")
    check_new_objects(host_objects(load_objects([target])).values())
    if not workload:
        raise ConfigurationError(f"{target} needs a workload: use --workload module:name")
    step = find_named(workload)
    if not inspect.iscoroutinefunction(step):
        raise ConfigurationError(
            f"{workload} must be an async function that takes a stub and a random.Random"
        )
    checks: list[Invariant] = []
    for name in invariants:
        check = find_named(name)
        if not callable(check):
            raise ConfigurationError(
                f"{name} must be a function that takes an object of the class {found.__name__}"
            )
        checks.append(check)

    def make() -> object:
        return next(iter(load_objects([target]).values()))

    return UserWorkload(found, make, step, checks)
