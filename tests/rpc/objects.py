"""Interfaces, objects and servers that the tests of rpc share."""

import asyncio
import contextlib
import dataclasses
from collections.abc import AsyncIterator
from random import Random
from typing import Any, Protocol

from liferaft.rpc.client.connection import ClientConnection
from liferaft.rpc.client.router import Router
from liferaft.rpc.protocol.incoming import MemoryLimits
from liferaft.rpc.runtime.object_dispatcher import ObjectDispatcher
from liferaft.rpc.runtime.stub import borrowing_stub, core_of
from liferaft.rpc.schema.decorators import idempotent, oneway, raises
from liferaft.rpc.schema.interface import Interface
from liferaft.rpc.server.access import Tokens
from liferaft.rpc.server.limits import Limits
from liferaft.rpc.server.server import Server
from liferaft.rpc.transport.address import parse_address, parse_addresses
from liferaft.rpc.transport.base import Network


@dataclasses.dataclass
class Item:
    id: int
    text: str


class NotFound(Exception):
    key: str
    tries: int

    def __init__(self, key: str) -> None:
        super().__init__(f"no {key}")
        self.key = key
        self.tries = 1


class Counter(Protocol):
    async def increment(self, by: int = 1) -> int: ...
    @idempotent
    async def value(self) -> int: ...
    async def hang(self) -> None: ...
    @raises(NotFound)
    async def find(self, key: str) -> Item: ...
    async def fail(self, text: str) -> None: ...
    @oneway
    async def poke(self) -> None: ...


class CounterObject:
    """A counter that records its calls and their cancellations."""

    def __init__(self) -> None:
        self.count = 0
        self.poked = 0
        self.hanging = 0
        self.cancelled = 0

    async def increment(self, by: int = 1) -> int:
        self.count += by
        return self.count

    async def value(self) -> int:
        return self.count

    async def hang(self) -> None:
        self.hanging += 1
        try:
            await asyncio.get_running_loop().create_future()
        except asyncio.CancelledError:
            self.cancelled += 1
            raise

    async def find(self, key: str) -> Item:
        raise NotFound(key)

    async def fail(self, text: str) -> None:
        raise ValueError(text)

    async def poke(self) -> None:
        self.poked += 1


class RestartableServer:
    """One server with one object, that can be stopped and restarted at the same address."""

    def __init__(
        self,
        network: Network,
        implementation: Any,
        interface: type,
        *,
        address: str = "memory:host",
        seed: int = 1,
        limits: Limits | None = None,
        memory: MemoryLimits | None = None,
        threads: int = 0,
        tokens: Tokens | None = None,
    ) -> None:
        self._tokens = tokens
        self._network = network
        self._implementation = implementation
        self._interface = interface
        self._address = parse_address(address)
        self._random = Random(f"{address} {seed}")  # each server has its own incarnation
        self._limits = limits
        self._memory = memory
        self._threads = threads

    async def start(self) -> "RestartableServer":
        self.dispatcher = ObjectDispatcher(
            self._implementation,
            Interface.of(self._interface),
            threads=self._threads,
            memory=self._memory,
        )
        self.current = Server(
            self._address,
            network=self._network,
            random=self._random,
            limits=self._limits,
            tokens=self._tokens,
        )
        self.current.host(self._interface.__name__, self.dispatcher)
        await self.current.start()
        return self

    async def stop(self) -> None:
        await self.current.stop()
        await self.dispatcher.stop()


@contextlib.asynccontextmanager
async def serving(
    network: Network, implementation: Any, interface: type, **how: Any
) -> AsyncIterator[RestartableServer]:
    server = await RestartableServer(network, implementation, interface, **how).start()
    try:
        yield server
    finally:
        await server.stop()


def connection_to(
    network: Network, interface: Any, addresses: str = "memory:host", *, seed: int = 2, **how: Any
) -> ClientConnection:
    connection = ClientConnection(
        parse_addresses(addresses),
        interface=Interface.of(interface),
        network=network,
        random=Random(seed),
        **how,
    )
    connection.open()
    return connection


@contextlib.asynccontextmanager
async def connected(
    network: Network, interface: Any, addresses: str = "memory:host", **how: Any
) -> AsyncIterator[Any]:
    connection = connection_to(network, interface, addresses, **how)
    try:
        yield borrowing_stub(connection)
    finally:
        await connection.aclose()


def connection_of(stub: object) -> ClientConnection:
    """Return the connection that a stub without load balancing uses, below its interceptors."""
    connection: Any = core_of(stub).connection
    router: Router = getattr(connection, "inner", connection)
    return router.connections[0]
