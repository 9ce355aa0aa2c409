"""`Router`: decides which connection takes each call of a stub.

With "failover", one connection takes all calls, and tries the addresses in turn. If its server
announces that it stops, a new connection takes the new calls, while the old one receives its last
replies. With the other modes, the stub has one connection to each server.

The servers of a stub can change while it is open, as they do for an address such as "name:model".
"""

import asyncio
import contextlib
import contextvars
import logging
import time
from collections.abc import Callable, Coroutine, Sequence
from typing import Any, Literal

from typing_extensions import override

from liferaft.errors import (
    DeadlineExceeded,
    OutcomeUnknown,
    ProtocolError,
    Refused,
    StubClosed,
    Unreachable,
)
from liferaft.rpc.client.avoidance import Avoidance
from liferaft.rpc.client.connection import ClientConnection
from liferaft.rpc.client.thread_calls import ThreadCall
from liferaft.rpc.context import deadline as ambient
from liferaft.rpc.protocol.call_states import Reassignable, unsent_error
from liferaft.rpc.protocol.effects import Outcome
from liferaft.rpc.protocol.session import PendingCall
from liferaft.rpc.runtime.bridge import LoopRunner
from liferaft.rpc.runtime.client_streams import StreamedCall
from liferaft.rpc.runtime.connection import CallRequest, Connection
from liferaft.rpc.runtime.deferred_streams import Follow, StartedStream, Tasks, start_deferred
from liferaft.rpc.runtime.stub import IN_USE_INTERVAL, core_of, is_stub
from liferaft.rpc.transport.address import Address
from liferaft.rpc.wire import frames as wire

logger = logging.getLogger("liferaft.rpc")

Balance = Literal["failover", "round-robin", "least-pending"]
"""How a stub uses several addresses: "failover" uses one at a time, the other modes use all."""


class Router(Connection):
    """The connections of one stub; implements `connection.Owner`.

    `make` creates a connection from a list of addresses, which are tried in order. Unless `balance`
    is "failover", it must create them with `is_balanced`: if a server goes away, its unsent calls
    and its idempotent calls then go to another server. All other calls wait for their server.

    `follow` runs while the router is open, and calls its `set_addresses`.
    """

    def __init__(
        self,
        addresses: Sequence[Address],
        make: Callable[..., ClientConnection],
        balance: Balance = "failover",
        follow: "Callable[[Router], Coroutine[Any, Any, None]] | None" = None,
    ) -> None:
        self._is_balanced = balance != "failover"
        groups = [[each] for each in addresses] if self._is_balanced else [addresses]
        self.connections = [make(group) for group in groups]
        """The connections that take new calls."""
        self.interface = self.connections[0].interface
        self.timeout = self.connections[0].timeout
        self.make = make
        self._balance = balance
        # With a fixed start, all clients that make only one call would use the same server.
        self._rotation = self.connections[0].random.getrandbits(24) if self._is_balanced else 0
        self._avoidance = Avoidance[ClientConnection]()
        self._draining: dict[ClientConnection, None] = {}
        # The tasks of streaming calls that were started while no server was connected.
        self._tasks: Tasks = {}
        self._follow = follow
        self._following: asyncio.Task[None] | None = None
        # With balancing, the connection of each address, and an event that is set when they change.
        self._by_address = (
            dict(zip(addresses, self.connections, strict=True)) if self._is_balanced else {}
        )
        self._changed = asyncio.Event()

    def _pick(self) -> ClientConnection:
        """Return the connection for the next call, preferably one whose handshake is done."""
        if not self._is_balanced:
            return self.connections[0]
        usable = [each for each in self.connections if each.is_bound] or self.connections
        if self._avoidance.suspects:
            usable = self._avoidance.preferred(usable, usable[0].clock())
        return self._next_of(usable)

    def _next_of(self, usable: list[ClientConnection]) -> ClientConnection:
        """Return the connection whose turn it is. Any thread may call this."""
        self._rotation += 1
        index = self._rotation % len(usable)
        if self._balance == "least-pending":
            return min(usable[index:] + usable[:index], key=lambda each: each.pending_count)
        return usable[index]

    async def _pick_bound(self, request: CallRequest) -> ClientConnection:
        """Wait for a connected server, and take the time from `request`; see `wait_bound`."""
        clock = asyncio.get_running_loop().time
        while not (connection := self._pick()).is_bound and not self.is_closed:
            began = clock()
            left = request.time_left
            try:
                with contextlib.nullcontext() if left is None else ambient.deadline(left):
                    await self.wait_bound()
            except ProtocolError as error:
                raise unsent_error(error) from None
            request.time_left = None if left is None else left - (clock() - began)
        return connection

    # Calls.

    @override
    def call(self, request: CallRequest) -> Coroutine[Any, Any, Any]:
        # Returning the coroutine saves one level of `await`. If the connection is replaced before
        # the coroutine sends the call, it passes the call back to this method.
        if self._is_balanced:
            return self._call_balanced(request)
        return self.connections[0].call(request)

    async def _call_balanced(
        self, request: CallRequest, given_back: Reassignable | None = None
    ) -> Any:
        if request.method.has_streams:  # Such a call never moves to another server.
            return await self._call_at(await self._pick_bound(request), request)
        clock = asyncio.get_running_loop().time
        left = request.time_left
        if left is None and (left := ambient.time_left()) is None:
            left = self.timeout
        until = None if left is None else clock() + left
        try:
            while True:
                request.time_left = None if until is None else until - clock()
                connection = await self._pick_bound(request)
                try:
                    return await self._call_at(connection, request)
                except Reassignable as error:
                    given_back = error
                except Unreachable:
                    if until is not None and clock() >= until:
                        raise
        except (Refused, Unreachable) as error:
            if given_back is None:
                raise
            # The last server did not execute the call, but an earlier server may have executed it.
            raise OutcomeUnknown(f"{given_back}; the next server failed too: {error}") from error

    async def _call_at(self, connection: ClientConnection, request: CallRequest) -> Any:
        # A deadline that has passed before the call says nothing about the server.
        connection.check_callable(request)
        self._avoidance.chosen(connection, connection.clock())
        try:
            result = await connection.call(request)
        except DeadlineExceeded:
            self._timed_out(connection, request)
            raise
        self._avoidance.forget(connection)
        return result

    def _timed_out(self, connection: ClientConnection, request: CallRequest) -> None:
        # At a node of a cluster, a query may wait for a change until its deadline.
        if connection.is_durable or connection not in self.connections:
            return
        pause = self._avoidance.timed_out(connection, connection.clock())
        if pause is not None and len(self.connections) > 1:
            logger.warning(
                "%s.%s timed out at %s; the stub prefers its other servers for %g s",
                self.interface.name,
                request.method.name,
                connection.address_text,
                pause,
            )

    @override
    def call_blocking(self, request: CallRequest, runner: LoopRunner) -> Any:
        """Make the call without a task if possible: see `thread_calls`."""
        if not request.method.fits_line:
            return super().call_blocking(request, runner)
        runner.check()
        if request.time_left is None:
            request.time_left = self.timeout
        if not self._is_balanced:
            return self._call_from_thread(self.connections[0], request, runner)
        usable = [each for each in self.connections if each.is_bound]
        left = request.time_left
        if not usable or self._avoidance.suspects or (left is not None and left <= 0):
            return super().call_blocking(request, runner)
        connection = self._next_of(usable)
        began = time.monotonic()
        given_back = None
        try:
            return self._call_from_thread(connection, request, runner)
        except DeadlineExceeded:
            runner.call_soon(self._timed_out, connection, request)
            raise
        except (Reassignable, Unreachable) as error:
            request.time_left = None if left is None else left - (time.monotonic() - began)
            if isinstance(error, Reassignable):
                given_back = error
            elif request.time_left is not None and request.time_left <= 0:
                raise
        return runner.run(self._call_balanced(request, given_back))

    def _call_from_thread(
        self, connection: ClientConnection, request: CallRequest, runner: LoopRunner
    ) -> Any:
        call = ThreadCall(request)
        lines = connection.lines
        try:
            outcome = None if lines is None else lines.try_call(call)
            if outcome is None:
                runner.call_soon(self._begin, call, connection)
                call.wait()
            if lines is not None and call.line is not None:
                lines.give_back(call, call.line)
        except BaseException:  # The thread was interrupted, so the result is not needed.
            with contextlib.suppress(StubClosed):  # The signal handler may have closed the stub.
                if lines is None:
                    runner.call_soon(call.cancel)
                else:
                    lines.interrupted.add(call)
                    runner.call_soon(lines.give_up, call)
            raise
        if outcome is not None:
            return connection.read(request, None, outcome)
        try:
            return connection.read(request, call.pending, call.outcome)
        finally:
            # Two cycles would keep the arguments: `pending` refers to `call`, and the traceback of
            # an error refers to this frame.
            call.pending = None
            del call

    def _begin(self, call: ThreadCall, chosen: ClientConnection) -> None:
        if chosen.lines is not None and call.line is not None:
            chosen.lines.continue_command(call)
        # A call that was sent stays with its server. Otherwise that server may have left meanwhile.
        is_current = chosen in self.connections and (chosen.is_bound or not self._is_balanced)
        if call.copy is not None or is_current:
            call.begin(chosen)
        elif not self._is_balanced:
            call.begin(self._pick())
        elif call.driver is None:
            call.set_result(Unreachable(f"the server at {chosen.address_text} is gone"))

    @override
    def start_streaming(self, request: CallRequest) -> StartedStream:
        """Start a call with streams as soon as a server is available. It stays on that server."""
        connection = self._pick()
        if not self._is_balanced or self.is_closed:
            return connection.start_streaming(request)
        if connection.is_bound:
            return self._stream_at(connection, request)

        async def begin(follow: Follow) -> None:
            connection = await self._pick_bound(request)
            await follow(lambda: self._stream_at(connection, request))

        return start_deferred(
            request.method.name, begin, tasks=self._tasks, is_closed=lambda: self.is_closed
        )

    def _stream_at(self, connection: ClientConnection, request: CallRequest) -> StreamedCall:
        def ended(future: asyncio.Future[Outcome]) -> None:
            match None if future.cancelled() else future.result():
                case DeadlineExceeded() | wire.Failure(type_name="DeadlineExceeded"):
                    self._timed_out(connection, request)
                case wire.Reply():
                    self._avoidance.forget(connection)

        streamed = connection.start_streaming(request)
        self._avoidance.chosen(connection, connection.clock())
        streamed.outcome.add_done_callback(ended)
        return streamed

    @override
    def notify(self, request: CallRequest) -> None:
        self._pick().notify(request)

    # The state of the connections.

    @property
    @override
    def address_text(self) -> str:
        return ",".join(connection.address_text for connection in self.connections)

    @property
    @override
    def is_closed(self) -> bool:
        return self.connections[0].is_closed

    @property
    @override
    def is_bound(self) -> bool:
        return any(each.is_bound for each in self.connections)

    @property
    @override
    def has_reached_server(self) -> bool:
        return any(each.has_reached_server for each in self.connections)

    @property
    @override
    def is_in_use(self) -> bool:
        is_busy = any(each.is_in_use for each in self.connections)
        return is_busy or bool(self._tasks) or bool(self._draining)

    @override
    def open(self) -> None:
        # The first call often follows the first handshake, before the other ones are done.
        order = list(self.connections)
        order[0].random.shuffle(order)
        for connection in order:
            self._open(connection)
        if self._follow is not None:
            # The deadline of `connect` must not apply to this task.
            self._following = asyncio.create_task(self._follow(self), context=contextvars.Context())
            self._following.add_done_callback(self._report_end_of_following)

    def _open(self, connection: ClientConnection) -> None:
        if self._is_balanced:
            connection.on_bound = self._check_clusters
        connection.open(None if self._is_balanced else self)

    def _check_clusters(self) -> None:
        # The lost nodes of a recovered cluster may still answer on their old connections.
        for connection in self.connections:
            connection.check_cluster()

    @override
    async def wait_bound(self) -> None:
        """Wait until the handshake with any server is done; see `ClientConnection.wait_bound`."""
        if not self._is_balanced:
            connection = self._pick()
            await connection.wait_bound()
            if connection.is_draining:
                await self.wait_bound()
            return
        # Each change of the addresses begins a new wait, so all waits share one deadline.
        limit = self.timeout if ambient.time_left() is None else None
        with contextlib.nullcontext() if limit is None else ambient.deadline(limit):
            while not await self._wait_any_bound():
                pass

    async def _wait_any_bound(self) -> bool:
        """Wait for the present connections; return False as soon as they change."""
        left = [asyncio.ensure_future(each.wait_bound()) for each in self.connections]
        changed: asyncio.Task[Any] = asyncio.ensure_future(self._changed.wait())
        waits = [changed, *left]
        try:
            # One server that refuses the client must not keep it from the others.
            while left:
                done, _ = await asyncio.wait([changed, *left], return_when=asyncio.FIRST_COMPLETED)
                if changed in done:
                    return False
                if any(each.exception() is None for each in done):
                    return True
                left = [each for each in left if each not in done]
            errors = [error for each in waits[1:] if (error := each.exception())]
            raise next((each for each in errors if not isinstance(each, Unreachable)), errors[0])
        finally:
            for each in waits:
                each.cancel()
            await asyncio.gather(*waits, return_exceptions=True)

    @override
    def close(self) -> None:
        self._stop_following()
        for connection in (*self.connections, *self._draining):
            connection.close()

    @override
    async def aclose(self) -> None:
        tasks = [*self._tasks, *filter(None, [self._following])]
        self._stop_following()
        await asyncio.gather(*(each.aclose() for each in (*self.connections, *self._draining)))
        await asyncio.gather(*tasks, return_exceptions=True)

    # Servers that come and go.

    def set_addresses(self, addresses: Sequence[Address]) -> None:
        """Connect only to these servers from now on, of which there is at least one.

        Running calls continue. With "failover", a connection that works stays open.
        """
        if not self._is_balanced:
            self.connections[0].set_addresses(addresses)
            return
        old = self._by_address
        self._by_address = {
            each: old.pop(each) if each in old else self._opened(each) for each in addresses
        }
        self.connections = list(self._by_address.values())
        for connection in old.values():
            self._avoidance.forget(connection)
            self._draining[connection] = None
            asyncio.get_running_loop().call_later(IN_USE_INTERVAL, self._retire, connection)
        self._changed.set()
        self._changed = asyncio.Event()

    def _opened(self, address: Address) -> ClientConnection:
        connection = self.make([address])
        self._open(connection)
        return connection

    def _retire(self, connection: ClientConnection) -> None:
        """Close the connection to a server that has left, after its calls and references."""
        if connection.is_in_use:
            asyncio.get_running_loop().call_later(IN_USE_INTERVAL, self._retire, connection)
        elif not connection.is_closed:
            closing = asyncio.create_task(connection.aclose())
            self._tasks[closing] = None
            closing.add_done_callback(self._tasks.pop)
            self.drained(connection)

    def _stop_following(self) -> None:
        # A second cancellation would interrupt the cleanup of the task.
        if self._following is not None and not self._following.cancelling():
            self._following.cancel()

    def _report_end_of_following(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled() and (error := task.exception()):
            name = self.interface.name
            addresses = self.address_text
            logger.error("the %s stub stays with the servers %s: %r", name, addresses, error)

    # A server that stops.

    def replace(self, leaving: ClientConnection, addresses: Sequence[Address]) -> None:
        """See `Owner`."""
        self._draining[leaving] = None
        self.connections = [self.make(addresses)]
        self.connections[0].open(self)

    def take_over(self, calls: Sequence[PendingCall[Any]]) -> None:
        """See `Owner`."""
        self._pick().take_over(calls)

    def drained(self, connection: ClientConnection) -> None:
        """See `Owner`."""
        self._draining.pop(connection, None)


def connections_of(stub: object) -> list[ClientConnection]:
    """Return the connections of a helper's stub. The stubs of tests have no router, and so none."""
    router = core_of(stub).connection if is_stub(stub) else None
    return router.connections if isinstance(router, Router) else []
