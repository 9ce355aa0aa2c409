"""The interface between a connection and the object that serves its calls.

A server handles connections, handshakes and limits. A `Dispatcher` executes the calls of one
object: `ObjectDispatcher` runs the methods of a plain object, and the dispatcher of a replicated
object (liferaft.replicated) writes the calls to the log. All methods are called on the event loop's
thread and never block.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Final, Protocol, runtime_checkable

from liferaft.errors import Overloaded, Refused
from liferaft.rpc.schema.interface import Interface
from liferaft.rpc.transport.unsent import UnsentBudget
from liferaft.rpc.wire.buffers import CallFrame
from liferaft.rpc.wire.frames import Call, Chunk, Credit, Frame, Notify

Roles = frozenset[str]
EVERYTHING: Final[Roles] = frozenset({"*"})
"""The roles that each client has if the server uses no tokens. They allow every call."""


_READ_ALL: Final[Roles] = frozenset({"admin", "peer"})


def is_allowed(needed: Roles, roles: Roles) -> bool:
    """Return whether a client with `roles` may call a method that needs one of `needed`."""
    return not needed or roles is EVERYTHING or not needed.isdisjoint(roles)


def sees_details(roles: Roles) -> bool:
    """Return whether a client may read all data, and so the tracebacks that can quote any of it."""
    return is_allowed(_READ_ALL, roles)


def denial(method: str, needed: Roles) -> str:
    """Return the text that names the missing role."""
    roles = " or ".join(sorted(needed))
    return f"{method} needs the role {roles}, which the client does not have"


RETRY_AFTER: Final = 0.1
"""Seconds after which a client may repeat a call that was refused because of a limit."""


class Sender(Protocol):
    """The client at the other end of a connection."""

    one_way_count: int
    """The connection's one-way calls that wait or run. Dispatchers keep this number."""

    budget: UnsentBudget | None
    """The budget that limits the connection's calls. Those between nodes have none."""

    @property
    def table_methods(self) -> dict[object, set[str]]:
        """For each bound dispatcher, the methods whose results the client reads as tables."""

    @property
    def is_at_limit(self) -> bool:
        """Whether the connection has too many calls in flight for another one-way call."""

    def may_still_call(self, needed: Roles, /) -> bool:
        """Check the client's credentials again, even if its connection is closed."""

    @property
    def session(self) -> bytes | None:
        """The client's session, 16 bytes; None before the handshake."""

    @property
    def peer(self) -> str:
        """The client's address, for log messages."""

    @property
    def roles(self) -> Roles:
        """The roles of the client's token."""


class Request(Protocol):
    """A received call, with methods to answer it. It may be a resent copy of an earlier call.

    Answers go to the connection on which the request came. If that connection is closed, the answer
    is dropped, and the client resends the call over a new connection. Only the first call of
    `answer`, `refuse` or `redirect` takes effect.
    """

    @property
    def session(self) -> bytes:
        """The client's session, 16 bytes."""

    @property
    def protocol(self) -> Sender:
        """The conversation in which the call arrived."""

    @property
    def call(self) -> Call:
        """The decoded call; its arguments are still encoded."""

    @property
    def is_beyond_limit(self) -> bool:
        """Whether the connection has too many calls in flight, so a new call must be refused.

        A resent copy of an accepted call must not be refused, because it may have been executed.
        """

    @property
    def frame(self) -> bytes:
        """The whole frame as received, for dispatchers that store it."""

    @property
    def peer(self) -> str:
        """The client's address, for log messages."""

    @property
    def roles(self) -> Roles:
        """The roles of the client's token."""

    @property
    def frame_bytes_max(self) -> int:
        """The size limit of the reply."""

    @property
    def deadline(self) -> float | None:
        """The time at which the client stops waiting, on the event loop's clock."""

    @property
    def is_connected(self) -> bool:
        """Whether an answer can still reach the client over this request's connection."""

    @property
    def is_congested(self) -> bool:
        """Whether frames wait in this request's connection, so that none should be repeated."""

    def answer(self, frame: CallFrame) -> None:
        """Send an encoded `Reply` or `Failure` with this call's number."""

    def answer_or_drop(self, frame: CallFrame) -> None:
        """Send a reply, unless it would add much to a full budget.

        The client then repeats the call, so the reply must be stored, or be that of a query.
        """

    def refuse(self, error: Refused) -> None:
        """Refuse the call: nothing was executed."""

    def redirect(self, address: str | None) -> None:
        """Tell the client to send this call and all its other calls to a different server."""

    def push(self, frame: bytes) -> None:
        """Send a frame that is not the answer, such as a chunk of one of the call's streams."""

    def working(self) -> None:
        """Tell the client that the call is running, so that the client resends it less often.

        The request must still be answered.
        """

    def flush(self) -> None:
        """Write the frames for this client now, and not in the next iteration of the event loop.

        Another thread may call `working` and this method, if it keeps the loop's thread from
        continuing.
        """

    def wait(self, on_abandoned: Callable[[], None]) -> bool:
        """Mark the call as a waiting query, which no longer counts as a call in flight.

        `on_abandoned` is called if the client cancels the query or its connection ends. Returns
        False if the connection has ended already, or if the call was refused because the connection
        has too many waiting queries. If `wait` returns True, call `stop_waiting` once when the wait
        ends. The client resends the call until it gets `Working(is_waiting=True)`.
        """

    def stop_waiting(self) -> None:
        """Remove the call from the waiting queries of its connection, without answering it."""


class Deferred(Overloaded):
    """A refusal after which the stub sends the call again by itself; see `protocol.deferred`."""

    retry_after: float


def too_many_in_flight() -> Overloaded:
    """Return the error for a call beyond the limit of its connection."""
    return Overloaded("too many calls in flight on this connection", RETRY_AFTER)


class Redirected(Exception):
    """Raised by `Dispatcher.admit`: another server has the object. The server catches it."""

    def __init__(self, address: str | None) -> None:
        super().__init__(address)
        self.address = address


class Dispatcher(Protocol):
    """Executes the calls of one object."""

    @property
    def interface(self) -> Interface:
        """The interface that is compared with the client's during the handshake."""

    @property
    def is_durable(self) -> bool:
        """Whether sessions continue on another server, or after a restart."""

    async def admit(
        self, session: bytes, *, is_resumed: bool, send: Callable[[CallFrame], None]
    ) -> None:
        """Open a session so that its calls are accepted. `send` sends frames to the client.

        Raises `Redirected`, `SessionExpired` (only with `is_resumed`), or a `Refused`.
        """

    def dispatch(self, request: Request) -> None:
        """Execute a call and answer it, now or later."""


class BatchDispatcher(ABC):
    """The base class of a `Dispatcher` that starts the calls of one socket read together.

    `RpcProtocol` calls these methods only on subclasses of this class.
    """

    @abstractmethod
    def flush(self) -> None:
        """Start the collected calls. The connection calls this method after each socket read."""

    @abstractmethod
    def give_up(self, session: bytes, number: int) -> None:
        """Note that a client will not send this call again."""


@runtime_checkable
class SessionDispatcher(Dispatcher, Protocol):
    """A dispatcher whose sessions and running calls are in the memory of this process.

    Only a `SessionDispatcher` supports one-way calls, cancellation, streams and callbacks.
    """

    def notify(self, notification: Notify, sender: Sender, size_bytes: int) -> None:
        """Execute a one-way call whose frame has `size_bytes`, or drop it and log the reason."""

    def cancel(self, session: bytes, number: int) -> None:
        """Cancel a call, because the client no longer waits for it."""

    def stream(self, session: bytes, frame: Chunk | Credit) -> None:
        """Process a frame of a call's stream; raises `ProtocolError` for an invalid one."""

    def answered(self, session: bytes, frame: Frame) -> None:
        """Process the client's reply to a callback; raises `ProtocolError`."""

    def end_session(self, session: bytes, *, is_final: bool) -> None:
        """Release the streams and references of a client that is gone.

        No call is executed twice if the client returns. The stored replies stay for it, unless
        `is_final` says that the client has said goodbye.
        """

    def epoch_of(self, session: bytes) -> int:
        """Return how often the session was ended."""

    def acknowledge(self, session: bytes, acked_below: int) -> None:
        """Drop the stored replies to calls numbered below `acked_below`; the client has them."""

    def may_come_back(self, session: bytes) -> bool:
        """Whether the session exists and its client has not sent a final `Goodbye`."""

    def is_missed(self, since: float) -> bool:
        """Whether any client was active since the loop time `since` and sent no final `Goodbye`."""
