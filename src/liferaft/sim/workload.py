"""The interface of workloads: what clients do in a run, and which results are correct.

A workload names the objects that the nodes serve, executes the steps of clients, and checks the
results. `builtin_workload` and `user_workload` implement it. The clients use stubs, deadlines and
exceptions like any other client.
"""

import random as random_module
from collections.abc import Mapping
from typing import Any, Final, Protocol

from liferaft.errors import (
    ConnectionLost,
    DeadlineExceeded,
    LiferaftError,
    OutcomeUnknown,
    Refused,
    SessionExpired,
)
from liferaft.rpc.client.connection import ClientConnection
from liferaft.rpc.protocol.stub import CallerStubCreator
from liferaft.rpc.schema.interface import Interface
from liferaft.sim.loop import running_loop
from liferaft.sim.world import World

CALL_TIMEOUT: Final = 3.0
"""Default deadline of a call, in seconds. After it, the outcome of a command is unknown."""


class Client:
    """A simulated client: its name, random source and connections."""

    def __init__(self, world: World, name: str, *, timeout: float = CALL_TIMEOUT) -> None:
        self.name: Final = name
        self.timeout: Final = timeout
        self.random: Final[random_module.Random] = world.random(f"{self.name} workload")
        self.connections: Final[dict[str, ClientConnection]] = {}
        self._world = world
        self._stubs: dict[str, Any] = {}
        self._renewals = 0

    @property
    def now(self) -> float:
        """The true time in seconds, which is the same for all clients."""
        return running_loop().true_time

    def stub(self, object_name: str, interface: type) -> Any:
        """Return this client's stub of an object; its methods are awaited.

        This also holds if `interface` has blocking methods, because a simulation has no threads.
        """
        if object_name not in self._stubs:
            creator = CallerStubCreator(Interface.of(interface))
            self._renewals += 1
            connection = self._world.connection(
                f"{self.name} to {object_name} {self._renewals}",
                creator,
                object_name=object_name,
                timeout=self.timeout,
            )
            connection.open()
            self.connections[object_name] = connection
            self._stubs[object_name] = creator.create(connection)
        return self._stubs[object_name]

    @property
    def is_lost(self) -> bool:
        """Whether one of the connections knows only nodes that are no longer members."""
        members = self._world.members.names
        return any(
            all(address.host not in members for address in connection.addresses)
            for connection in self.connections.values()
        )

    def failed(self, error: LiferaftError) -> None:
        """Count the coverage mark for a failed call."""
        for kind, mark in _MARKS:
            if isinstance(error, kind):
                self._world.marks.hit(mark)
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
    (OutcomeUnknown, "a call's outcome is unknown"),
    (DeadlineExceeded, "a call times out"),
    (ConnectionLost, "no server is reached in time"),
    (Refused, "a call is refused"),
)
"""The first matching row counts."""


class Workload(Protocol):
    """The use of a cluster in a run."""

    def objects(self) -> Mapping[str, object]:
        """Return the objects that a node serves, in their initial state."""

    async def step(self, client: Client) -> None:
        """Execute one step of a client, and record its outcome.

        Raises `InvariantViolated` if a result cannot be correct.
        """

    def check_now(self, world: World) -> None:
        """Check the replicas during the run; raise `InvariantViolated` if one is wrong."""

    async def check_end(self, judge: Client, world: World) -> None:
        """Check the results of all clients, after all faults have ended and while every node runs.

        Raises `InvariantViolated` if one is wrong.
        """

    def outcomes(self) -> Mapping[str, int]:
        """Return the number of operations by outcome."""
