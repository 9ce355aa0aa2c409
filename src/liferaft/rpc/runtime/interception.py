"""Interceptors: functions around calls, in the style of ASGI middleware.

An interceptor gets a call and a function that passes the call on, and returns the result. An
interceptor can log or change the call, return a result itself, raise, or repeat the call. On the
client, interceptors run before the call reaches the connection. On the server, they run after
duplicate detection. So an interceptor sees each call once, even if its frame is resent. Stubs and
objects without interceptors do not use this module.
"""

import contextlib
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, Protocol

import msgspec

from liferaft.rpc.context import deadline as ambient
from liferaft.rpc.runtime.bridge import Raised
from liferaft.rpc.runtime.streams import (
    DeferredStream,
    Follow,
    StartedStream,
    Tasks,
    not_repeatable,
    spawn,
    start_deferred,
)
from liferaft.rpc.schema.interface import Interface, MethodSignature


class Invocation(msgspec.Struct, frozen=True):
    """A call as interceptors see it.

    `arguments` has a value for each parameter in order; a stream is an async iterator on the
    client. `metadata` holds short strings, such as a trace id, that are sent with the call. `peer`
    is the address of the other end, as far as it is known. A call that `has_streams` cannot be
    repeated, because the items that were read are gone.
    """

    interface: str
    object: str
    method: str
    arguments: tuple[Any, ...]
    metadata: Mapping[str, str]
    peer: str
    is_idempotent: bool
    is_oneway: bool
    has_streams: bool = False

    def replace(
        self,
        *,
        arguments: tuple[Any, ...] | None = None,
        metadata: Mapping[str, str] | None = None,
    ) -> "Invocation":
        """Return a copy of the invocation with different arguments or metadata."""
        return msgspec.structs.replace(
            self,
            arguments=self.arguments if arguments is None else arguments,
            metadata=self.metadata if metadata is None else metadata,
        )


Proceed = Callable[[Invocation], Awaitable[Any]]
"""A function that runs the next interceptor, or the call itself, and returns the result. If the
result is a stream, the function returns None when the stream ends."""

Interceptor = Callable[[Invocation, Proceed], Awaitable[Any]]
"""A function that wraps each call. In a list of interceptors, the first is the outermost."""


def chained(interceptors: Sequence[Interceptor], innermost: Proceed) -> Proceed:
    """Return a function that passes a call through all interceptors, in list order."""
    proceed = innermost
    for interceptor in reversed(interceptors):
        proceed = _around(interceptor, proceed)

    async def outermost(invocation: Invocation) -> Any:
        try:
            return await proceed(invocation)
        except Raised as raised:
            raise raised.error from None

    return outermost


def _around(interceptor: Interceptor, inner: Proceed) -> Proceed:
    async def proceed(invocation: Invocation) -> Any:
        try:
            return await inner(invocation)
        except (SystemExit, KeyboardInterrupt) as error:
            # Wrap SystemExit and KeyboardInterrupt in an ordinary exception. The interceptor may
            # run `proceed` in a separate task (`asyncio.wait_for` does), where they would end the
            # event loop.
            raise Raised(error) from error

    return lambda invocation: interceptor(invocation, proceed)


class Connection(Protocol):
    """The interface through which a stub makes calls, to one server or to several.

    Parameters and exceptions are described at `liferaft.rpc.client.connection.ClientConnection`.
    """

    interface: Interface
    timeout: float | None

    @property
    def address_text(self) -> str:
        """The addresses, as a user writes them."""

    @property
    def is_closed(self) -> bool:
        """Whether `close` was called."""

    @property
    def is_in_use(self) -> bool:
        """Whether a call is running, or either end holds a reference to an object of its peer."""

    @property
    def takes_values(self) -> bool:
        """Whether arguments must be passed as values, because interceptors need to see them."""

    def open(self) -> None:
        """Begin to connect."""

    async def wait_bound(self) -> None:
        """Wait until calls can be sent."""

    async def call(
        self,
        method: MethodSignature,
        arguments: tuple[Any, ...] | msgspec.Raw,
        *,
        time_left: float | None = None,
        metadata: Mapping[str, str] | None = None,
    ) -> Any:
        """Return the result of a call."""

    async def call_streaming(
        self,
        method: MethodSignature,
        arguments: tuple[Any, ...],
        *,
        time_left: float | None = None,
        metadata: Mapping[str, str] | None = None,
    ) -> Any:
        """Return the result of a call whose arguments have streams."""

    def start_streaming(
        self,
        method: MethodSignature,
        arguments: tuple[Any, ...],
        *,
        time_left: float | None,
        metadata: Mapping[str, str] | None = None,
    ) -> StartedStream:
        """Begin a call whose result is a stream."""

    def notify(
        self,
        method: MethodSignature,
        arguments: tuple[Any, ...] | msgspec.Raw,
        *,
        metadata: Mapping[str, str] | None = None,
    ) -> None:
        """Send a one-way call."""

    def close(self) -> None:
        """End the connection."""

    async def aclose(self) -> None:
        """Close, and wait until the sockets are closed."""


class InterceptedConnection:
    """A connection whose calls go through interceptors first; see `Connection`."""

    def __init__(self, inner: Connection, interceptors: Sequence[Interceptor]) -> None:
        self.interface = inner.interface
        self.timeout = inner.timeout
        self._inner = inner
        self._interceptors = tuple(interceptors)
        self._tasks: Tasks = {}

    @property
    def address_text(self) -> str:
        """See `Connection`."""
        return self._inner.address_text

    @property
    def is_closed(self) -> bool:
        """See `Connection`."""
        return self._inner.is_closed

    @property
    def is_in_use(self) -> bool:
        """See `Connection`."""
        return bool(self._tasks) or self._inner.is_in_use

    @property
    def takes_values(self) -> bool:
        """See `Connection`."""
        return True

    def open(self) -> None:
        """See `Connection`."""
        self._inner.open()

    async def wait_bound(self) -> None:
        """See `Connection`."""
        await self._inner.wait_bound()

    async def call(
        self,
        method: MethodSignature,
        arguments: tuple[Any, ...] | msgspec.Raw,
        *,
        time_left: float | None = None,
        metadata: Mapping[str, str] | None = None,
    ) -> Any:
        """See `Connection`."""

        def send(invocation: Invocation) -> Awaitable[Any]:
            return self._inner.call(method, invocation.arguments, metadata=invocation.metadata)

        with _bounded(time_left, self.timeout):
            return await self._through(method, arguments, metadata, send)

    async def call_streaming(
        self,
        method: MethodSignature,
        arguments: tuple[Any, ...],
        *,
        time_left: float | None = None,
        metadata: Mapping[str, str] | None = None,
    ) -> Any:
        """See `Connection`."""
        is_begun = False

        def send(invocation: Invocation) -> Awaitable[Any]:
            nonlocal is_begun
            if is_begun:
                raise not_repeatable()
            is_begun = True
            return self._inner.call_streaming(
                method, invocation.arguments, time_left=time_left, metadata=invocation.metadata
            )

        return await self._through(method, arguments, metadata, send)

    def start_streaming(
        self,
        method: MethodSignature,
        arguments: tuple[Any, ...],
        *,
        time_left: float | None,
        metadata: Mapping[str, str] | None = None,
    ) -> DeferredStream:
        """See `Connection`. An interceptor's `proceed` returns only when the stream has ended."""

        def begin(follow: Follow) -> Awaitable[Any]:
            def send(invocation: Invocation) -> Awaitable[None]:
                return follow(
                    lambda: self._inner.start_streaming(
                        method,
                        invocation.arguments,
                        time_left=time_left,
                        metadata=invocation.metadata,
                    )
                )

            return self._through(method, arguments, metadata, send)

        return start_deferred(begin, tasks=self._tasks, is_closed=lambda: self.is_closed)

    def notify(
        self,
        method: MethodSignature,
        arguments: tuple[Any, ...] | msgspec.Raw,
        *,
        metadata: Mapping[str, str] | None = None,
    ) -> None:
        """See `Connection`. If an interceptor raises, the event loop logs the exception."""

        async def send(invocation: Invocation) -> None:
            self._inner.notify(method, invocation.arguments, metadata=invocation.metadata)

        spawn(lambda: self._through(method, arguments, metadata, send), self._tasks)

    def close(self) -> None:
        """See `Connection`."""
        for task in self._tasks:
            task.cancel()
        self._inner.close()

    async def aclose(self) -> None:
        """See `Connection`."""
        for task in self._tasks:
            task.cancel()
        await self._inner.aclose()

    def _through(
        self,
        method: MethodSignature,
        arguments: tuple[Any, ...] | msgspec.Raw,
        metadata: Mapping[str, str] | None,
        send: Proceed,
    ) -> Awaitable[Any]:
        assert isinstance(arguments, tuple), "`takes_values` is True"
        invocation = Invocation(
            self.interface.name,
            "",
            method.name,
            arguments,
            metadata or {},
            self.address_text,
            method.is_idempotent,
            method.is_oneway,
            method.has_streams,
        )
        return chained(self._interceptors, send)(invocation)


def _bounded(
    time_left: float | None, timeout: float | None
) -> contextlib.AbstractContextManager[None]:
    """Set a deadline for the interceptors and the call, so that retries cannot go on forever."""
    if time_left is None and ambient.time_left() is None:
        time_left = timeout
    return contextlib.nullcontext() if time_left is None else ambient.deadline(time_left)
