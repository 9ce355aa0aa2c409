"""`Connection`: the interface through which a stub makes calls, and `CallRequest`: one call.

A request passes through a chain of connections: `interception.InterceptedConnection` if the stub
has interceptors, then `client.router.Router`, which chooses the server, and last a
`driver.CallDriver`, which sends it. A stub for a reference has a
`reference_calls.ReferenceConnection` in place of the router.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from liferaft.rpc.runtime.bridge import LoopRunner
from liferaft.rpc.runtime.deferred_streams import StartedStream
from liferaft.rpc.schema.interface import Interface, MethodSignature


class CallRequest(msgspec.Struct, eq=False):
    """A call on its way from a stub to a connection."""

    method: MethodSignature
    arguments: tuple[Any, ...] | msgspec.Raw
    """A value for each parameter in order (`Parameters.flatten`), or the encoded tuple."""
    time_left: float | None = None
    """Seconds until the deadline. None means the ambient deadline, or else the stub's timeout;
    for `CallDriver.start`, it means no deadline."""
    is_async: bool | None = None
    """The form of the stubs for references in the result; see `stub.new_stub`."""
    metadata: Mapping[str, str] | None = None
    object_name: str | None = None
    """The name of a referenced object; None for the connection's main object."""
    on_reply: Callable[[msgspec.Raw], None] | None = None
    """Called with the result as the server has encoded it."""


class Connection(ABC):
    """The base class of everything through which a stub makes calls.

    All methods except `call_blocking` are called on the connection's event loop. `timeout` limits
    each call without a deadline, in seconds.
    """

    interface: Interface
    timeout: float | None
    takes_values = False
    """Whether arguments must not be encoded yet, because interceptors need to see them."""

    @property
    @abstractmethod
    def address_text(self) -> str:
        """The addresses, as a user writes them."""

    @property
    @abstractmethod
    def is_closed(self) -> bool:
        """Whether `close` was called."""

    @property
    @abstractmethod
    def is_in_use(self) -> bool:
        """Whether a call is running, or either end holds a reference to an object of its peer."""

    @property
    def is_bound(self) -> bool:
        """Whether a new call would be sent at once, as far as this connection knows."""
        return True

    @property
    def has_reached_server(self) -> bool:
        """Whether a server is connected, or has just answered that its cluster has no leader."""
        return self.is_bound

    def open(self) -> None:  # noqa: B027 - a reference uses a connection that is open
        """Begin to connect; called once."""

    async def wait_bound(self) -> None:  # noqa: B027 - as `open`
        """Wait until calls can be sent, at most until the deadline."""

    @abstractmethod
    async def call(self, request: CallRequest) -> Any:
        """Make a call whose result is not a stream; return its result, or raise its exception.

        At the deadline, a call that was sent raises `DeadlineExceeded`. A call that was never sent
        raises `Unreachable`, or the error that prevented sending. The call can also raise
        `OutcomeUnknown` and `StubClosed`. If the task is cancelled, the server cancels the call
        too.
        """

    def call_blocking(self, request: CallRequest, runner: LoopRunner) -> Any:
        """Like `call`, but from a thread other than that of `runner`, the connection's loop."""
        return runner.run(self.call(request))

    @abstractmethod
    def start_streaming(self, request: CallRequest) -> StartedStream:
        """Begin a call whose result is a stream.

        The stub's timeout does not limit a call with streams as a whole. Such a call fails if
        nothing is received from the server for that long.
        """

    @abstractmethod
    def notify(self, request: CallRequest) -> None:
        """Send a one-way call. Without a connection it is lost."""

    @abstractmethod
    def close(self) -> None:
        """End the connection. Unanswered calls raise `StubClosed`. May be called again."""

    async def aclose(self) -> None:
        """Close, and wait until the sockets are closed."""
        self.close()
