"""Distributes the calls of one stub over several equal servers.

The stub has one connection to each server. This module chooses the connection for each call.
"""

import asyncio
import contextlib
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, Literal

import msgspec

from liferaft.errors import OutcomeUnknown, Refused, Unreachable
from liferaft.rpc.client.connection import ClientConnection
from liferaft.rpc.context import deadline as ambient
from liferaft.rpc.protocol.outgoing import Reassignable
from liferaft.rpc.runtime.streams import Follow, StartedStream, Tasks, start_deferred
from liferaft.rpc.schema.interface import MethodSignature

Balance = Literal["failover", "round-robin", "least-pending"]
"""How a stub uses several addresses: "failover" uses one at a time, the other modes use all."""


class BalancedConnection:
    """Balances calls over several interchangeable servers of a stateless object.

    If a server goes away, its unsent calls and its idempotent calls are passed to another server.
    All other calls wait for their server to return. See `ClientConnection` for the methods. The
    connections must be created with `is_balanced`.
    """

    def __init__(self, connections: Sequence[ClientConnection], balance: Balance) -> None:
        self.interface = connections[0].interface
        self.timeout = connections[0].timeout
        self._connections = list(connections)
        self._choose = _CHOICES[balance]
        self._turn = 0
        # The tasks of streaming calls that were started while no server was connected.
        self._tasks: Tasks = {}

    @property
    def address_text(self) -> str:
        """The addresses, as a user writes them."""
        return ",".join(connection.address_text for connection in self._connections)

    @property
    def is_closed(self) -> bool:
        """Whether `close` was called."""
        return self._connections[0].is_closed

    @property
    def is_in_use(self) -> bool:
        """Whether a call is running, or either end holds a reference to an object of its peer."""
        return bool(self._tasks) or any(each.is_in_use for each in self._connections)

    @property
    def takes_values(self) -> bool:
        """False: this connection accepts arguments both as values and already encoded."""
        return False

    def open(self) -> None:
        """Start to connect to every server; called once, on the event loop."""
        for connection in self._connections:
            connection.open()

    async def wait_bound(self) -> None:
        """Wait until the handshake with any server is done; see `ClientConnection.wait_bound`."""
        waits = [asyncio.ensure_future(each.wait_bound()) for each in self._connections]
        left = list(waits)
        try:
            while left:
                done, _ = await asyncio.wait(left, return_when=asyncio.FIRST_COMPLETED)
                left = [each for each in left if each not in done]
                errors = [each.exception() for each in done]
                if None in errors:
                    return
                lasting = [each for each in errors if not isinstance(each, Unreachable)]
                if lasting or not left:
                    raise (lasting or errors)[0]  # type: ignore[misc] # none of them is None here
        finally:
            for each in waits:
                each.cancel()
            await asyncio.gather(*waits, return_exceptions=True)

    async def call(
        self,
        method: MethodSignature,
        arguments: tuple[Any, ...] | msgspec.Raw,
        *,
        time_left: float | None = None,
        metadata: Mapping[str, str] | None = None,
    ) -> Any:
        """Make a call to one of the servers; see `ClientConnection.call`."""
        loop = asyncio.get_running_loop()
        if time_left is None and (time_left := ambient.time_left()) is None:
            time_left = self.timeout
        until = None if time_left is None else loop.time() + time_left
        given_back: Reassignable | None = None
        try:
            while True:
                left = None if until is None else until - loop.time()
                connection = self._pick()
                if not connection.is_bound:
                    connection, left = await self._wait_for_one(left)
                try:
                    return await connection.call(
                        method, arguments, time_left=left, metadata=metadata
                    )
                except Reassignable as error:
                    given_back = error
                except Unreachable:
                    if until is not None and loop.time() >= until:
                        raise
        except (Refused, Unreachable) as error:
            if given_back is None:
                raise
            # The last server did not execute the call, but an earlier server may have executed it.
            raise OutcomeUnknown(f"{given_back}; the next server failed too: {error}") from error

    async def call_streaming(
        self,
        method: MethodSignature,
        arguments: tuple[Any, ...],
        *,
        time_left: float | None = None,
        metadata: Mapping[str, str] | None = None,
    ) -> Any:
        """Make a call with streams on one server. The call never moves to another server."""
        connection, left = await self._wait_for_one(time_left)
        return await connection.call_streaming(method, arguments, time_left=left, metadata=metadata)

    def start_streaming(
        self,
        method: MethodSignature,
        arguments: tuple[Any, ...],
        *,
        time_left: float | None,
        metadata: Mapping[str, str] | None = None,
    ) -> StartedStream:
        """Start a call with streams as soon as a server is available. It stays on that server."""
        connection = self._pick()
        if connection.is_bound or self.is_closed:
            return connection.start_streaming(
                method, arguments, time_left=time_left, metadata=metadata
            )

        async def begin(follow: Follow) -> None:
            connection, left = await self._wait_for_one(time_left)
            await follow(
                lambda: connection.start_streaming(
                    method, arguments, time_left=left, metadata=metadata
                )
            )

        return start_deferred(begin, tasks=self._tasks, is_closed=lambda: self.is_closed)

    def notify(
        self,
        method: MethodSignature,
        arguments: tuple[Any, ...] | msgspec.Raw,
        *,
        metadata: Mapping[str, str] | None = None,
    ) -> None:
        """Send a one-way call to one of the servers."""
        self._pick().notify(method, arguments, metadata=metadata)

    def close(self) -> None:
        """Close every connection."""
        for connection in self._connections:
            connection.close()

    async def aclose(self) -> None:
        """Close, and wait until the sockets are closed."""
        tasks = list(self._tasks)
        self.close()
        await asyncio.gather(*(connection.aclose() for connection in self._connections))
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _wait_for_one(self, time_left: float | None) -> tuple[ClientConnection, float | None]:
        """Return a connected server for the next call, and the time left after waiting for it.

        Raises the same exceptions as `wait_bound`.
        """
        loop = asyncio.get_running_loop()
        until = None if time_left is None else loop.time() + time_left
        while True:
            left = None if until is None else until - loop.time()
            connection = self._pick()
            if connection.is_bound or self.is_closed:
                return connection, left
            with contextlib.nullcontext() if left is None else ambient.deadline(left):
                await self.wait_bound()

    def _pick(self) -> ClientConnection:
        """Return the connection for the next call, preferably one whose handshake is done."""
        self._turn += 1
        turn = self._turn % len(self._connections)
        in_turn = self._connections[turn:] + self._connections[:turn]
        bound = [connection for connection in in_turn if connection.is_bound]
        return self._choose(bound or in_turn)


def _first(connections: list[ClientConnection]) -> ClientConnection:
    return connections[0]


def _least_pending(connections: list[ClientConnection]) -> ClientConnection:
    return min(connections, key=lambda connection: connection.pending_count)


_CHOICES: Final[dict[str, Callable[[list[ClientConnection]], ClientConnection]]] = {
    "round-robin": _first,
    "least-pending": _least_pending,
}
