"""`SimulatedClient`: lets the recipes' helpers run in a simulation."""

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from random import Random
from typing import Any, Final, NoReturn

from typing_extensions import TypeForm, override

from liferaft.actors.threads import Threads, threads_for
from liferaft.client.client import Client
from liferaft.client.process import Process
from liferaft.errors import LiferaftError
from liferaft.rpc.client.connection import ClientConnection
from liferaft.rpc.runtime.stub import borrowing_stub
from liferaft.rpc.schema.interface import Interface
from liferaft.rpc.transport.address import Address
from liferaft.system.durations import Duration, seconds_of
from liferaft.testing.sim.environment.loop import Clock, SimulatedMachine, VirtualLoop, running_loop
from liferaft.testing.sim.threads import SimulatedThreads
from liferaft.testing.sim.world import World


class SimulatedClient(Client):
    """A `Client` on a simulated machine, for async helpers.

    It has its own wall clock. Tasks that run in `machine.context` stop while the machine is paused.
    """

    _is_simulated = True

    def __init__(self, world: World, name: str, timeout: Duration = 10.0) -> None:
        # The base class would read the real configuration.
        self.address = ",".join(world.node_ids)
        self.machine: Final = SimulatedMachine(name, Clock())
        self.connections: Final[dict[int, ClientConnection]] = {}
        """The open connections, by the `id` of their stub."""
        self._world = world
        self.timeout = seconds_of(timeout)
        self.process = _SimulatedProcess(self, Random(f"{world.seed} {name}"))

    @override
    async def aconnect(self, interface: TypeForm[Any], name: str = "") -> Any:
        reflected = Interface.of(interface)
        connection = self._world.connection(
            self.process.new_name(),
            reflected,
            object_name=name or reflected.name,
            timeout=self.timeout,
            machine=self.machine,
        )
        connection.open()
        stub = borrowing_stub(connection)
        self.connections[id(stub)] = connection
        return stub

    @override
    async def aclose(self, stub: object) -> None:
        if connection := self.connections.pop(id(stub), None):
            await connection.aclose()


class _SimulatedProcess(Process):
    """The only process on the machine of a `SimulatedClient`."""

    def __init__(self, client: SimulatedClient, generator: Random) -> None:
        self.threads: Final = SimulatedThreads(generator)
        self._client = client
        self._machine = client.machine
        self._count = 0

    @override
    def monotonic(self) -> float:
        return self._machine.clock.read(running_loop().true_time)

    @override
    def now(self) -> float:
        return self._machine.clock.wall(running_loop().true_time)

    @override
    def new_name(self) -> str:
        self._count += 1
        return f"{self._machine.name}:{self._count}"

    @override
    def format_traceback(self, error: BaseException) -> str:
        # Paths and line numbers differ between machines, and the size of a message changes a run.
        return repr(error)

    @override
    def catching_sigterm(self, callback: Callable[[int], object]) -> AbstractContextManager[None]:
        return nullcontext()

    @override
    def id(self) -> int:
        return id(self._machine)

    @override
    def exit(self, status: int) -> NoReturn:
        kill_machine(self._client, running_loop())
        raise LiferaftError(f"the process of {self._machine.name} has exited with status {status}")


@threads_for.register
def _simulated_threads(process: _SimulatedProcess) -> Threads:
    return process.threads


def kill_machine(client: SimulatedClient, loop: VirtualLoop) -> None:
    """End the process of a client. Its connections vanish, and none of its code runs again."""
    if not client.machine.is_killed:
        loop.kill(client.machine)
        for host in hosts_of(client):
            client._world.network.crash(host)  # noqa: SLF001 - the class of this module


def update_addresses(client: SimulatedClient, members: Sequence[str]) -> None:
    """Name the members to each connection that knows only removed nodes, as DNS would."""
    for connection in client.connections.values():
        if all(address.host not in members for address in connection.addresses):
            addresses = [Address("memory", each) for each in members]
            connection._book.learn(addresses, is_pinned=False)  # noqa: SLF001 - only for simulations


def hosts_of(client: SimulatedClient) -> list[str]:
    """Return the names that the network has for a client, one for each of its connections."""
    hosts = client._world.client_hosts  # noqa: SLF001 - the class of this module
    return [each for each in hosts if each.startswith(f"{client.machine.name}:")]
