"""Callbacks: the calls of a server to objects that its clients passed by reference.

`SessionReferences` has the references of each session. The server calls the referenced objects
through a `CallbackConnection`, over the connection that the client opened.
"""

import asyncio
from collections.abc import Callable, Sequence
from typing import Final

from typing_extensions import override

from liferaft.errors import ConnectionLost, NoSuchObject, OutcomeUnknown
from liferaft.rpc.protocol.handshake import Handshake
from liferaft.rpc.protocol.liveness import Timing
from liferaft.rpc.protocol.outgoing_connection import OutgoingConnection
from liferaft.rpc.runtime.driver import CallDriver, Waiter
from liferaft.rpc.runtime.interception import Interceptor
from liferaft.rpc.runtime.references import RELEASES, ReferenceTable, Target
from liferaft.rpc.schema.interface import Interface
from liferaft.rpc.wire import frames as wire
from liferaft.rpc.wire.buffers import CallFrame
from liferaft.rpc.wire.codec import encode

CALLBACK_SESSION: Final = bytes(wire.SESSION_BYTES)
"""The session id of calls from a server to its client."""
NEVER: Final = 1e7
"""A timeout in seconds that never elapses in practice. Callback connections use it to disable
pings, because a server never pings its client."""


class _Releases:
    """Implements `references.Releases` for one session, whose table may be gone."""

    def __init__(self, table: ReferenceTable | None) -> None:
        self._table = table

    async def release(self, dropped: list[tuple[int, int]]) -> None:
        if self._table is not None:
            self._table.release(dropped)


class SessionReferences:
    """The references between one object and its clients, by session.

    A callback uses the connection that the client's session has at present. Callbacks are numbered
    separately from the client's calls, and their state is dropped with the client's session. Calls
    to objects of clients go through the `interceptors`.
    """

    def __init__(self, interface: Interface, *, interceptors: Sequence[Interceptor] = ()) -> None:
        self._interceptors = interceptors
        self._interface = interface
        self._tables: dict[bytes, ReferenceTable] = {}
        # Inspecting a new `Target` for each release would cost more than the release itself.
        self._releases: dict[bytes, Target] = {}
        self._connections: dict[bytes, CallbackConnection] = {}
        self._sends: dict[bytes, Callable[[CallFrame], None]] = {}
        # Never reuse call or reference numbers. After a client reconnects, its stored reply to an
        # old callback could match a new callback, and a reference in a late reply could match a new
        # object.
        self._next_number = 1
        self._next_reference = 1

    def adopt(self, session: bytes, table: ReferenceTable) -> None:
        """Use an existing table for a session.

        A client uses this method so that its own calls and the server's callbacks share one
        reference table.
        """
        self._tables[session] = table
        self._releases[session] = Target(_Releases(table), RELEASES)

    def of(self, session: bytes) -> ReferenceTable:
        """Return the table of a session, and create it if needed; called on the event loop."""
        table = self._tables.get(session)
        if table is None:
            connection = CallbackConnection(
                interface=self._interface,
                first_number=self._next_number,
                first_reference=self._next_reference,
                interceptors=self._interceptors,
            )
            self._connections[session] = connection
            if session in self._sends:
                connection.attach(self._sends[session])
            table = connection.references
            self.adopt(session, table)
        return table

    def known(self, session: bytes) -> ReferenceTable:
        """Return the table of a session, from any thread; raises `OutcomeUnknown` if it is gone."""
        table = self._tables.get(session)
        if table is None:
            raise OutcomeUnknown("the call was executed, but the client was away for too long")
        return table

    def target(self, session: bytes, name: str) -> Target:
        """Return the object that a reference identifies; raises `NoSuchObject`."""
        digits = name.rpartition("#")[2]
        if not digits.isdecimal() or len(digits) > len(str(1 << 63)):
            raise NoSuchObject(f"{name!r} is not a reference")
        table = self._tables.get(session)
        if digits == "0":
            return self._releases.get(session) or Target(_Releases(None), RELEASES)
        if table is None:
            raise NoSuchObject("the referenced object is gone: its lease or its process has ended")
        return table.find(int(digits))

    def attach(self, session: bytes, send: Callable[[CallFrame], None]) -> None:
        """Send all further callbacks for this session through `send`."""
        self._sends[session] = send
        connection = self._connections.get(session)
        if connection is not None:
            connection.attach(send)

    def answered(self, session: bytes, frame: wire.Frame) -> None:
        """Process the reply to a callback, or a frame of its streams; raises `ProtocolError`."""
        connection = self._connections.get(session)
        if connection is not None:
            connection.frame_received(frame)
        elif session in self._sends and isinstance(frame, wire.Chunk):
            # The server abandoned this callback while the client was disconnected. Tell the client
            # to stop sending its stream.
            self._sends[session](encode(wire.Cancel(-frame.number)))

    def leave(self, session: bytes, reason: str = "the client is gone") -> None:
        """Drop all references of a session."""
        self._sends.pop(session, None)
        self._tables.pop(session, None)
        self._releases.pop(session, None)
        connection = self._connections.pop(session, None)
        if connection is not None:
            self._next_number = max(self._next_number, connection.next_number)
            self._next_reference = max(self._next_reference, connection.references.next_number)
            connection.close(reason)
            # Clear the table explicitly. Otherwise objects of two clients that refer to each other
            # would never be released.
            connection.references.clear()

    def stop(self) -> None:
        """Drop all references of all sessions."""
        for session in list(self._connections):
            self.leave(session, "the server stops")
        self._tables.clear()
        self._releases.clear()
        self._sends.clear()


class CallbackConnection(CallDriver):
    """Sends callbacks to one client, over that client's current connection."""

    def __init__(
        self,
        *,
        interface: Interface,
        first_number: int = 1,
        first_reference: int = 1,
        timeout: float | None = 10.0,
        interceptors: Sequence[Interceptor] = (),
    ) -> None:
        """Create the connection. Calls without an ambient deadline end after `timeout` seconds."""
        handshake = Handshake(interface, "")
        handshake.is_durable = False  # callbacks need no handshake
        outgoing: OutgoingConnection[Waiter] = OutgoingConnection(
            handshake,
            new_session_id=lambda: CALLBACK_SESSION,
            timing=Timing(NEVER, NEVER, NEVER, NEVER),
            calls_back=True,
        )
        outgoing.calls.session.skip_to(first_number)
        super().__init__(
            outgoing,
            interface=interface,
            timeout=timeout,
            interceptors=interceptors,
            first_reference=first_reference,
        )
        self._loop = asyncio.get_running_loop()

    @property
    @override
    def address_text(self) -> str:
        return "the client"

    @property
    def next_number(self) -> int:
        """The number of the next call."""
        return self._calls.session.next_number

    def attach(self, send: Callable[[CallFrame], None]) -> None:
        """Send callbacks through `send`, the client's new connection, and resend pending ones."""
        self._send = send
        self._outgoing.attached(self._loop.time())
        self._flush()

    def frame_received(self, frame: wire.Frame) -> None:
        """Process a frame of the client; raises `ProtocolError` for an invalid one."""
        now = self._calls.liveness.received_at = self._loop.time()
        self._outgoing.receive_answer(frame, now)
        self._flush()

    def close(self, reason: str = "the client is gone") -> None:
        """Fail every call with `ConnectionLost(reason)`. Later calls raise `StubClosed`."""
        if self.is_closed:
            return
        self._set_closed(f"is closed: {reason}")
        self._calls.fail_all(ConnectionLost(reason))
        self._flush()
        self._send = None
