"""A connection to one node that says at once why the node cannot be reached.

An ordinary stub retries until its deadline. Monitoring needs the opposite: a quick answer, and the
difference between a process that is down, one that is paused, and one that refuses the client.
"""

import asyncio
from contextlib import suppress
from contextvars import Context
from typing import Final, Generic, TypeVar

from typing_extensions import TypeForm

from liferaft.cluster.config import NodeConfig
from liferaft.cluster.tasks import cancel_and_wait
from liferaft.errors import LiferaftError, Unreachable
from liferaft.rpc.client.connection import ClientConnection
from liferaft.rpc.client.router import Router
from liferaft.rpc.client.stub_creator import CallerStubCreator
from liferaft.rpc.context.deadline import deadline, time_left
from liferaft.rpc.runtime.stub import core_of
from liferaft.rpc.server.access import read_token
from liferaft.transport.address import parse_address
from liferaft.transport.base import Network
from liferaft.transport.tcp import reason_of

StubT = TypeVar("StubT")

PROBE_TIMEOUT: Final = 1.0
"""Seconds in which a running node accepts a connection, and in which it reacts to its end."""

HANDSHAKE_TIMEOUT: Final = 3.0

SILENT: Final = "accepts connections but does not answer: its process is stuck or paused"


class NodeConnection(Generic[StubT]):
    """Connects to one object of the node at `address`, again after each failure."""

    def __init__(self, creator: CallerStubCreator[StubT], address: str) -> None:
        self.address: Final = address
        self._creator = creator
        self._stub: StubT | None = None
        self._connecting: asyncio.Task[None] | None = None
        self._failure: LiferaftError | None = None

    async def stub(self) -> StubT:
        """Return a connected async stub. Raises the reason if there is none by the deadline.

        The attempt to connect continues after the deadline, so a distant node is reached by a later
        call.
        """
        if self._stub is None or _connection_of(self._stub).failure is not None:
            if self._connecting is None or self._connecting.done():
                self._connecting = asyncio.create_task(self._connect(), context=Context())
            await asyncio.wait([self._connecting], timeout=time_left())
        if self._stub is None:
            failure = self._failure or Unreachable(f"{self.address} did not answer in time")
        elif (found := _connection_of(self._stub).failure) is not None:
            failure = found
        else:
            return self._stub
        raise failure.with_traceback(None)

    async def close(self) -> None:
        """Close the connection, also to a paused node."""
        await cancel_and_wait(self._connecting)
        await self._drop()

    async def _drop(self) -> None:
        stub, self._stub = self._stub, None
        if stub is not None:
            connection = _connection_of(stub)
            transport = connection.transport
            core_of(stub).close()
            if transport is not None:
                transport.abort()  # TLS would wait for the node to confirm the end.
            await connection.aclose()

    async def _connect(self) -> None:
        await self._drop()
        try:
            await probe(self.address)
            self._stub = await self._creator.aconnect_in_background(self.address)
            with deadline(HANDSHAKE_TIMEOUT):
                await _connection_of(self._stub).wait_bound()
            self._failure = None
        except LiferaftError as error:
            self._failure = error
            await self._drop()


def peer_creator(
    config: NodeConfig, network: Network, interface: TypeForm[StubT], name: str
) -> CallerStubCreator[StubT]:
    """Return the creator of a node's stubs for an object of the other nodes."""
    token = read_token(config.token) if config.token else ""
    # The node's own listener has already checked that it uses TLS or may do without.
    return CallerStubCreator(interface, name=name, network=network, token=token, is_insecure=True)


def _connection_of(stub: object) -> ClientConnection:
    router = core_of(stub).connection
    assert isinstance(router, Router)
    return router.connections[0]


async def probe(address: str) -> None:
    """Raise `Unreachable` unless a process at `address` accepts a connection and reacts to it.

    The kernel accepts connections for a process that is stuck or paused. A running node closes a
    connection that ends without a handshake, with or without TLS.
    """
    at = parse_address(address)
    opening = (
        asyncio.open_unix_connection(at.host)
        if at.kind == "unix"
        else asyncio.open_connection(at.host, at.port)
    )
    try:
        async with asyncio.timeout(HANDSHAKE_TIMEOUT):
            reader, writer = await opening
    except (OSError, UnicodeError) as error:
        reason = reason_of(error) or "the machine does not answer"
        raise Unreachable(f"cannot connect to {address}: {reason}") from error
    try:
        writer.write_eof()
        async with asyncio.timeout(PROBE_TIMEOUT):
            await reader.read(1)
    except TimeoutError:
        raise Unreachable(f"{address} {SILENT}") from None
    except OSError:
        return  # A reset is a reaction too.
    finally:
        writer.transport.abort()
        with suppress(OSError):
            await writer.wait_closed()
