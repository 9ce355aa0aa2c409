"""The client's connection to a server: connects to one of several addresses, and reconnects.

- `ClientConnection` keeps a connection to one of its addresses.
- `FailoverConnection` is what a stub uses. When a server announces that it is stopping,
  `FailoverConnection` opens a `ClientConnection` to another server for new calls, while the old one
  receives its last replies.

Each connection is used on a single event loop. The code that makes the calls is in
`liferaft.rpc.runtime.driver`.
"""

import asyncio
import logging
import weakref
from collections.abc import Callable, Mapping, Sequence
from random import Random
from typing import Any, Final

import msgspec

from liferaft.errors import (
    AddressError,
    ConnectionLost,
    LiferaftError,
    ProtocolError,
    Refused,
    StubClosed,
    Unreachable,
)
from liferaft.operating_system import after_fork, suspended_seconds
from liferaft.rpc.client.addresses import AddressBook
from liferaft.rpc.client.inquiry import PING_WITHIN, PINGS, Inquirer, is_silent
from liferaft.rpc.protocol.core import RpcProtocol, Side
from liferaft.rpc.protocol.outgoing import (
    GONE_AFTER,
    Disconnect,
    OutgoingCalls,
    PendingCall,
    State,
    Timing,
    copy_error,
)
from liferaft.rpc.protocol.retransmission import BACKOFF_MAX
from liferaft.rpc.runtime.bridge import FORKED
from liferaft.rpc.runtime.callbacks import CALLBACK_SESSION
from liferaft.rpc.runtime.driver import CallDriver, ThreadWaiter, Waiter
from liferaft.rpc.runtime.interception import Interceptor
from liferaft.rpc.runtime.object_dispatcher import ObjectDispatcher
from liferaft.rpc.runtime.references import CLIENT_LEASE
from liferaft.rpc.runtime.streams import StreamedCall
from liferaft.rpc.schema.interface import Interface, MethodSignature
from liferaft.rpc.wire import frames as wire
from liferaft.rpc.wire.buffers import CallFrame
from liferaft.rpc.wire.codec import encode
from liferaft.transport.address import Address, parse_address
from liferaft.transport.base import Network, Transport

logger = logging.getLogger("liferaft.rpc")

SETTLED_AFTER: Final = 1.0
"""A connection that lasted this many seconds resets the reconnect backoff."""


_open: "weakref.WeakSet[ClientConnection]" = weakref.WeakSet()
_forked: list[object] = []
"""Tasks inherited through `fork()`. The child process cannot finish these tasks, so this list keeps
them from being garbage-collected."""


class ClientConnection(CallDriver):
    """Keeps a connection to one object at one of several addresses."""

    def __init__(
        self,
        addresses: Sequence[Address],
        *,
        interface: Interface,
        network: Network,
        random: Random,
        object: str = "",  # noqa: A002 - the name on the wire
        timeout: float | None = 10.0,
        timing: Timing | None = None,
        is_balanced: bool = False,
        token: str = "",
        metadata: dict[str, str] | None = None,
        interceptors: Sequence[Interceptor] = (),
        callback_interceptors: Sequence[Interceptor] = (),
    ) -> None:
        """Create the connection; `open` connects it.

        `timeout` limits each call without an ambient deadline, in seconds. With `is_balanced`, a
        call that another server may execute raises `Unreachable` or `Reassignable` as soon as the
        current server is gone. `token` authenticates the client. `metadata` is sent with every
        call. `interceptors` wrap the calls to objects that the server passed by reference.
        `callback_interceptors` wrap the server's calls to objects of this client.
        """
        self._book = AddressBook(addresses, random)
        self._random = random
        self._owner: FailoverConnection | None = None
        calls: OutgoingCalls[Waiter] = OutgoingCalls(
            object_name=object,
            signatures=interface.signatures,
            interface_name=interface.name,
            new_session_id=lambda: random.randbytes(wire.SESSION_BYTES),
            timing=timing,
            is_balanced=is_balanced,
            token=token,
            metadata=metadata,
            frame_bytes_max=network.frame_bytes_max,
            suspended=suspended_seconds,
        )
        super().__init__(
            calls,
            interface=interface,
            timeout=timeout,
            interceptors=interceptors,
            on_state_change=self._state_changed,
        )
        self._network = network
        self._inquirer = Inquirer(
            network,
            object_name=object,
            signatures=interface.signatures,
            token=token,
            interface_name=interface.name,
        )
        self._inquiry: asyncio.Task[None] | None = None
        self._transport: Transport | None = None
        self._events: _ConnectionEvents | None = None
        # The last transport that this client closed after sending `Goodbye`. That transport may
        # still be flushing its write buffer.
        self._closing: Transport | None = None
        self._reconnecting: asyncio.Task[None] | None = None
        self._bound_waiter: asyncio.Future[None] | None = None
        self._protocol: RpcProtocol
        # Serves the server's calls to objects of this client, if the interface has references.
        self._callbacks: ObjectDispatcher | None = None
        self._stopping_callbacks: set[asyncio.Task[None]] = set()
        self._callback_interceptors = callback_interceptors

    def __repr__(self) -> str:
        state = "closed" if self._is_closed else self._calls.state.name.lower()
        return f"<ClientConnection {self.interface.name} at {self.address_text} {state}>"

    @property
    def addresses(self) -> list[Address]:
        """All known addresses: the configured ones and those from redirects."""
        return self._book.addresses

    @property
    def address_text(self) -> str:
        """The known addresses, as a user writes them."""
        return ",".join(map(str, self.addresses))

    @property
    def is_bound(self) -> bool:
        """Whether the handshake is complete and the server accepts new calls."""
        return self._calls.state is State.BOUND

    @property
    def failure(self) -> LiferaftError | None:
        """Why there is no connection at present, None if there is one."""
        return None if self._calls.state.is_bound else self._calls.failure

    def open(self, owner: "FailoverConnection | None" = None) -> None:
        """Start to connect, and reconnect when the connection is lost; called once, on the loop.

        If there is an `owner`, this connection ends when its server stops, and the owner sends new
        calls to a different server.
        """
        self._owner = owner
        self._check_open()
        assert self._reconnecting is None
        self._loop = asyncio.get_running_loop()
        self._start_protocol()
        self._reconnecting = self._loop.create_task(
            self._keep_connected(), name="liferaft connection"
        )
        _open.add(self)

    async def wait_bound(self) -> None:
        """Wait until calls can be sent, at most until the deadline.

        Raises `InterfaceMismatch` or `NoSuchObject` as soon as a server reports that error, and
        `Unreachable` or a `Refused` such as `NoLeader` at the deadline. The connection stays open
        in each case.
        """
        self._check_open()
        calls = self._calls
        if calls.is_failure_permanent:
            raise copy_error(calls.failure)
        if calls.state is State.BOUND:
            return
        if self._bound_waiter is None or self._bound_waiter.done():
            self._bound_waiter = self._loop.create_future()
        try:
            async with asyncio.timeout(self._time_left()):
                await asyncio.shield(self._bound_waiter)
        except TimeoutError:
            reason = copy_error(calls.failure)
            if type(reason) is ConnectionLost:
                # The handshake did not finish, so no call was sent. Raise `Unreachable`, which
                # guarantees that nothing was executed.
                reason = Unreachable(
                    f"{reason} before it answered: it has too many connections, only one side uses"
                    " TLS, or it does not accept the client's certificate"
                )
            elif isinstance(reason, Unreachable) and str(self.addresses[0]) not in str(reason):
                reason = Unreachable(f"no server answers at {self.address_text}: {reason}")
            raise reason from None

    def close(self) -> None:
        """Close the connection. Unanswered calls raise `StubClosed`. May be called again."""
        if self._closing is not None:
            self._closing.abort()
        if self._is_closed:
            return
        self._set_closed("is closed")
        self._calls.fail_all(StubClosed(f"the {self.interface.name} stub was closed"))
        if self._bound_waiter is not None and not self._bound_waiter.done():
            self._bound_waiter.set_exception(
                StubClosed(f"the {self.interface.name} stub was closed")
            )
            self._bound_waiter.exception()  # avoids asyncio's "never retrieved" warning
        if self._transport is not None:
            self._transport.send(encode(wire.Goodbye("closed by the client", is_final=True)))
            self._transport.close()
        self._flush()
        if self._reconnecting is not None:
            self._reconnecting.cancel()
        self._stop_callbacks()

    async def aclose(self) -> None:
        """Close the connection, and wait until its socket is closed."""
        transports, reconnecting = (self._transport, self._closing), self._reconnecting
        self.close()
        if self._stopping_callbacks:
            await asyncio.wait(self._stopping_callbacks)
        if reconnecting is not None:
            await asyncio.wait([reconnecting])
        for transport in transports:
            if transport is not None:
                await transport.wait_closed()

    def send_now(self, frame: CallFrame) -> None:
        """Write an encoded one-way call to the socket at once. Without a connection it is lost."""
        transport = self._transport
        if transport is not None and self._calls.state.is_bound:
            transport.send(frame)
            transport.flush()

    def frames_received(self, frames: list[bytes]) -> None:
        """Process the frames of one socket read."""
        if self._is_closed:
            return
        now = self._loop.time()
        self._calls.frames_received(now)
        try:
            self._protocol.receive(frames, now)
            if self._calls.state is State.LEAVING and self._successor is None:
                self._start_draining()
        except ProtocolError as error:
            logger.warning("%s: %s; the connection is closed", self.address_text, ascii(str(error)))
            self._leave(Disconnect(error))
        self._flush()

    def bytes_received(self) -> None:
        """Record that a part of a large frame arrived."""
        self._calls.bytes_received(self._loop.time())

    def set_sending_paused(self, *, is_paused: bool) -> None:
        """Record whether the transport has paused sending because its write buffer is full."""
        self._calls.set_sending_paused(self._loop.time(), is_paused=is_paused)
        self._flush()

    def _start_protocol(self) -> None:
        """Create the `RpcProtocol`.

        The same instance is used across reconnects, until the server forgets this client's
        references.
        """
        self._protocol = RpcProtocol(
            Side.CLIENT,
            peer="the server",
            send=self._answer_callback,
            clock=self._loop.time,
            on_answer=self._calls.receive,
            on_control=self._calls.receive,
            frame_bytes_max=self._calls.frame_bytes_max,
        )
        self._protocol.session = CALLBACK_SESSION
        if any(method.has_references for method in self.interface.methods.values()):
            # Pass None as the implementation, because a client serves no named object. The server
            # can call only the objects that this client passes by reference.
            self._callbacks = ObjectDispatcher(
                None,
                Interface("the client", object, {}),
                interceptors=self._callback_interceptors,
                is_called_back=True,
            )
            self._callbacks.open_session(CALLBACK_SESSION)
            self._callbacks.references.adopt(CALLBACK_SESSION, self.references)
            self._protocol.bind("", self._callbacks)

    def _stop_callbacks(self) -> None:
        """Cancel the running callbacks, and send none of their replies."""
        callbacks, self._callbacks = self._callbacks, None
        if callbacks is not None:
            self._protocol.close()
            if callbacks.workers.is_used:
                stopping = self._loop.create_task(callbacks.stop())
                self._stopping_callbacks.add(stopping)
                stopping.add_done_callback(self._stopping_callbacks.discard)

    def _clear_references(self) -> None:
        super()._clear_references()
        # Discard the stored replies to callbacks. A new server numbers its callbacks from 1 again,
        # so an old reply could match a new callback.
        self._stop_callbacks()
        self._start_protocol()

    def _answer_callback(self, frame: CallFrame) -> None:
        if self._send is not None and self._calls.state.is_bound:
            self._send(frame)

    # Handling of the answers and state changes that `OutgoingCalls` produces.

    def _deliver_answers(self) -> None:
        super()._deliver_answers()
        if self._calls.state.is_bound:
            self._book.succeeded()

    def _state_changed(self) -> None:
        calls, waiter = self._calls, self._bound_waiter
        if calls.state.is_bound:
            self._book.bound()
            if calls.is_durable and self._transport is not None:
                self._transport.use_large_batches()
            self._protocol.frame_bytes_max = calls.frame_bytes_max
        if waiter is not None and not waiter.done():
            if calls.state is State.BOUND:
                waiter.set_result(None)
            elif calls.is_failure_permanent:
                waiter.set_exception(copy_error(calls.failure))
                waiter.exception()  # avoids asyncio's "never retrieved" warning
        if calls.disconnect is not None:
            disconnect, calls.disconnect = calls.disconnect, None
            self._leave(disconnect)

    def _leave(self, disconnect: Disconnect) -> None:
        if disconnect.address is not None:
            self._redirected(disconnect.address)
        if disconnect.is_graceful and self._transport is not None:
            self._closing = self._transport
            self._closing.close()
        if self._events is not None:
            is_gone = disconnect.address is None and not isinstance(disconnect.reason, Refused)
            self._events.end(disconnect.reason, is_gone=is_gone)

    def _redirected(self, text: str) -> None:
        try:
            self._book.redirected(parse_address(text))
        except AddressError as error:
            logger.warning("a server redirects to %s: %s", ascii(text), error)

    async def _keep_connected(self) -> None:
        while not self._is_drained():
            self._check_lease()
            address, is_gone = self._book.current, True
            timeout = self._book.connect_timeout
            try:
                async with asyncio.timeout(timeout):
                    transport = await self._network.connect(address)
            except (LiferaftError, TimeoutError) as error:
                reason = str(error) or f"{address} did not answer within {timeout:g} s"
                self._calls.connection_lost(self._book.failed(Unreachable(reason)))
                self._flush()
                self._hand_over(is_refused=isinstance(error, LiferaftError))
            else:
                is_gone = await self._use(transport)
            if self._is_drained():
                break
            stays = self._calls.is_failure_permanent
            pause = self._book.choose_next(self._loop.time(), is_gone=is_gone, stays=stays)
            await asyncio.sleep(pause)
        await self._close_drained()

    # Methods that move the client away from a server that is shutting down.

    def _is_drained(self) -> bool:
        """Whether new calls go to a different server and this connection has no pending call."""
        return self._successor is not None and not self._calls.session.pending

    def _start_draining(self) -> None:
        """Route new calls to a new connection. This one ends when its calls are answered."""
        if self._owner is None:
            return
        here, others = self._book.current, self._book.others
        self._book = AddressBook([here], self._random)
        self._successor, self._calls.is_draining = self._owner, True
        self._owner.replace(self, [*others, here])
        if self._bound_waiter is not None and not self._bound_waiter.done():
            self._bound_waiter.set_result(None)

    def _hand_over(self, *, is_refused: bool) -> None:
        """Once a draining server is gone, let the `FailoverConnection` resend idempotent calls.

        All other unanswered calls fail.
        """
        calls = self._calls
        is_late = self._loop.time() - calls.received_at > GONE_AFTER
        if self._owner is not None and self._successor is not None and (is_refused or is_late):
            self._owner.take_over(calls.give_up())
            self._flush()

    def take_over(self, pending: Sequence[PendingCall[Waiter]]) -> None:
        """Resend idempotent calls that a different server left unanswered."""
        for call in pending:
            self._calls.take_over(call, self._loop.time())
        self._flush()

    async def _close_drained(self) -> None:
        """Close this drained connection while its stub continues on a new connection."""
        assert self._owner is not None
        self._calls.lose_references()
        self._flush()
        self._set_closed("has left its server, which stopped")
        if self._stopping_callbacks:
            await asyncio.wait(self._stopping_callbacks)
        if self._closing is not None:
            await self._closing.wait_closed()
        self._owner.drained(self)

    def _set_closed(self, why: str) -> None:
        self._is_closed, self._why_closed = True, why
        _open.discard(self)
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _check_lease(self) -> None:
        """Start a new session if the server was silent for longer than `CLIENT_LEASE`.

        The server may soon drop this client's references, and the client must not keep objects
        alive forever for a dead server.
        """
        references, calls = self._references, self._calls
        if references is None or references.table.is_empty:
            return
        if self._loop.time() - calls.received_at > CLIENT_LEASE:
            calls.start_new_session(f"nothing was received from the server for {CLIENT_LEASE:g} s")
            self._flush()

    def _time_passed(self) -> None:
        super()._time_passed()
        events = self._events
        if events is None or self._inquiry is not None or not self._book.others:
            return
        if is_silent(self._calls, self._loop.time()):
            self._inquiry = self._loop.create_task(self._inquire(events), name="liferaft inquiry")

    async def _inquire(self, events: "_ConnectionEvents") -> None:
        """Disconnect if the server stays silent and a different server now serves the object."""
        found = await self._find_another()
        if found is not None:
            self._book.redirected(found)
            events.end(Unreachable(f"{found} serves the object meanwhile"))
            return
        await asyncio.sleep(BACKOFF_MAX)  # a pause before the next inquiry
        self._inquiry = None

    async def _find_another(self) -> Address | None:
        """Return the address of the object's new server, None if the current one answers."""
        calls, silent_since = self._calls, self._calls.received_at
        for _ in range(PINGS):
            if self._send is not None:
                self._send(encode(calls.ping_frame()))
            await asyncio.sleep(max(PING_WITHIN, calls.round_trip.interval))
        for address in self._book.others:
            if calls.received_at != silent_since:
                return None
            found = await self._inquirer.find_server(address, calls.session.session_id)
            if found not in (None, self._book.current):
                return found if calls.received_at == silent_since else None
        return None

    async def _end_inquiry(self) -> None:
        inquiry, self._inquiry = self._inquiry, None
        if inquiry is not None:
            inquiry.cancel()
            await asyncio.wait([inquiry])

    async def _use(self, transport: Transport) -> bool:
        """Run the connection until either side ends it; return whether the server may be down."""
        opened_at = self._loop.time()
        events = _ConnectionEvents(self, self._loop.create_future())
        self._transport, self._events = transport, events
        self._send = transport.send
        transport.start(events)
        silent = Unreachable("the server does not answer the handshake")

        def leave_if_silent() -> None:
            # The kernel accepts connections even if the server process is paused. So if the
            # handshake gets no answer, try the other servers.
            if self._calls.state is State.GREETING and self._book.others:
                events.end(silent)

        timer = self._loop.call_later(self._book.connect_timeout, leave_if_silent)
        if not self._calls.is_failure_permanent:
            self._calls.failure = self._book.failed(silent, is_guess=True)
        self._calls.connection_opened(opened_at)
        self._flush()
        reason: LiferaftError | None = None
        try:
            reason = await events.ended
        finally:
            timer.cancel()
            was_bound = self._calls.state.is_bound
            self._transport = self._events = self._send = None
            events.is_current = False
            if not self._is_closed and not transport.is_closed:
                transport.abort()
            reason = reason or ConnectionLost(f"{transport.peer}: closed")
            self._calls.connection_lost(self._book.failed(reason))
            self._flush()
            if was_bound and self._loop.time() - opened_at > SETTLED_AFTER:
                self._book.succeeded()
            await self._end_inquiry()
        return events.is_gone

    # Helpers.

    def after_fork(self) -> None:
        """Mark the connection as closed in a forked child, because the parent still uses it."""
        self._is_closed = True
        self._why_closed = FORKED
        if self._reconnecting is not None:
            _forked.append(self._reconnecting)


class _ConnectionEvents:
    """Receives the events of one network connection, and ignores them once it has ended."""

    def __init__(
        self, connection: ClientConnection, ended: asyncio.Future[LiferaftError | None]
    ) -> None:
        self.is_current = True
        self.is_gone = True
        self.ended = ended
        self._connection = connection

    def end(self, reason: LiferaftError | None, *, is_gone: bool = True) -> None:
        """End the use of this connection; later calls of `end` are ignored.

        `is_gone` means that the server may be down.
        """
        if not self.ended.done():
            self.is_gone = is_gone
            self.ended.set_result(reason)

    def frames_received(self, frames: list[bytes]) -> None:
        """See `Receiver`."""
        if self.is_current:
            self._connection.frames_received(frames)

    def connection_closed(self, reason: LiferaftError | None) -> None:
        """See `Receiver`."""
        self.end(reason)

    def bytes_received(self) -> None:
        """See `Receiver`."""
        if self.is_current:
            self._connection.bytes_received()

    def sending_paused(self) -> None:
        """See `Receiver`. New calls are still accepted: `UNANSWERED_MAX` limits their number."""
        if self.is_current:
            self._connection.set_sending_paused(is_paused=True)

    def sending_resumed(self) -> None:
        """See `Receiver`."""
        if self.is_current:
            self._connection.set_sending_paused(is_paused=False)


def _after_fork() -> None:
    for connection in list(_open):
        connection.after_fork()


after_fork(_after_fork)


class FailoverConnection:
    """Uses one of several servers, and moves to the next one when the current server stops.

    A server that shuts down gracefully tells its clients to move to a different server. New calls
    then go to the next address over a new `ClientConnection`, while the old one receives its last
    replies and ends. `make` creates a connection from a list of addresses, which are tried in
    order.
    """

    def __init__(
        self, addresses: Sequence[Address], make: Callable[[Sequence[Address]], ClientConnection]
    ) -> None:
        self._make = make
        self._closing: dict[ClientConnection, None] = {}
        self._current = make(addresses)
        self.interface = self._current.interface
        self.timeout = self._current.timeout
        # An attribute instead of a method that delegates, because every call uses it.
        self.call = self._current.call

    @property
    def current(self) -> ClientConnection:
        """The connection that takes new calls."""
        return self._current

    @property
    def address_text(self) -> str:
        """The known addresses, as a user writes them."""
        return self._current.address_text

    @property
    def is_closed(self) -> bool:
        """Whether `close` was called."""
        return self._current.is_closed

    @property
    def is_in_use(self) -> bool:
        """Whether a call is running, or either end holds a reference to an object of its peer."""
        return bool(self._closing) or self._current.is_in_use

    @property
    def takes_values(self) -> bool:
        """False: this connection accepts arguments both as values and already encoded."""
        return False

    def open(self) -> None:
        """Start to connect, and reconnect when the connection is lost; called once, on the loop."""
        self._current.open(self)

    async def wait_bound(self) -> None:
        """Wait until calls can be sent; see `ClientConnection.wait_bound` for the exceptions."""
        while True:
            current = self._current
            await current.wait_bound()
            if current is self._current:
                return

    def call_from_thread(
        self,
        method: MethodSignature,
        arguments: tuple[Any, ...] | msgspec.Raw,
        *,
        time_left: float | None,
        call_soon: Callable[..., None],
    ) -> Any:
        """Make a call from a thread; see `ClientConnection.call_from_thread`."""
        return self._current.call_from_thread(
            method, arguments, time_left=time_left, call_soon=call_soon
        )

    def call_streaming(
        self,
        method: MethodSignature,
        arguments: tuple[Any, ...],
        *,
        time_left: float | None = None,
        metadata: Mapping[str, str] | None = None,
    ) -> Any:
        """Make a call with streams as arguments and return its result."""
        return self._current.call_streaming(
            method, arguments, time_left=time_left, metadata=metadata
        )

    def start_streaming(
        self,
        method: MethodSignature,
        arguments: tuple[Any, ...],
        *,
        time_left: float | None,
        metadata: Mapping[str, str] | None = None,
    ) -> StreamedCall:
        """Start a call whose result is a stream; see `ClientConnection.start_streaming`."""
        return self._current.start_streaming(
            method, arguments, time_left=time_left, metadata=metadata
        )

    def notify(
        self,
        method: MethodSignature,
        arguments: tuple[Any, ...] | msgspec.Raw,
        *,
        metadata: Mapping[str, str] | None = None,
    ) -> None:
        """Send a one-way call. Without a connection it is lost."""
        self._current.notify(method, arguments, metadata=metadata)

    def close(self) -> None:
        """Close all connections. Unanswered calls raise `StubClosed`. May be called again."""
        for connection in (self._current, *self._closing):
            connection.close()

    async def aclose(self) -> None:
        """Close all connections, and wait until their sockets are closed."""
        await asyncio.gather(*(each.aclose() for each in (self._current, *self._closing)))

    # Methods that `ClientConnection` calls; see `liferaft.rpc.runtime.driver.Successor`.

    def replace(self, leaving: ClientConnection, addresses: Sequence[Address]) -> None:
        """Send new calls to the first of the addresses that answers, from now on."""
        self._closing[leaving] = None
        self._current = self._make(addresses)
        self.call = self._current.call
        self._current.open(self)

    def drained(self, connection: ClientConnection) -> None:
        """Forget a connection that has received its last reply."""
        self._closing.pop(connection, None)

    def begin(
        self,
        waiter: ThreadWaiter,
        method: MethodSignature,
        arguments: tuple[Any, ...] | msgspec.Raw,
        time_left: float | None,
    ) -> None:
        """Start a call for a waiting thread."""
        self._current.begin(waiter, method, arguments, time_left)

    def take_over(self, calls: Sequence[PendingCall[Any]]) -> None:
        """Resend idempotent calls that a stopped server left unanswered."""
        self._current.take_over(calls)
