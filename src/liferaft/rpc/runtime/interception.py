"""Interceptors: functions around calls, in the style of ASGI middleware.

An interceptor gets a call and a function that passes the call on, and returns the result. An
interceptor can log or change the call, return a result itself, raise, or repeat the call. On the
client, interceptors run before the call reaches the connection. On the server, they run after
duplicate detection. So an interceptor sees each call once, even if its frame is resent. Stubs and
objects without interceptors do not use this module.
"""

import contextlib
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any

import msgspec
from typing_extensions import override

from liferaft.rpc.context import deadline as ambient
from liferaft.rpc.runtime.bridge import Raised
from liferaft.rpc.runtime.connection import CallRequest, Connection
from liferaft.rpc.runtime.deferred_streams import (
    DeferredStream,
    Follow,
    Tasks,
    not_repeatable,
    spawn,
    start_deferred,
)
from liferaft.rpc.schema.interface import MethodSignature
from liferaft.system.interrupts import raise_if_interrupt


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


def invocation_of(
    interface: str,
    name: str,
    method: MethodSignature,
    arguments: tuple[Any, ...],
    metadata: Mapping[str, str] | None,
    peer: str,
) -> Invocation:
    """Return a call of the object `name` as interceptors see it."""
    kind = method.is_idempotent, method.is_oneway, method.has_streams
    return Invocation(interface, name, method.name, arguments, metadata or {}, peer, *kind)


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
            raise_if_interrupt(error)
            # Wrap SystemExit and KeyboardInterrupt in an ordinary exception. The interceptor may
            # run `proceed` in a separate task (`asyncio.wait_for` does), where they would end the
            # event loop.
            raise Raised(error) from error

    return lambda invocation: interceptor(invocation, proceed)


class InterceptedConnection(Connection):
    """A connection whose calls go through interceptors first."""

    takes_values = True

    def __init__(self, inner: Connection, interceptors: Sequence[Interceptor]) -> None:
        self.interface = inner.interface
        self.timeout = inner.timeout
        self.inner = inner
        self._interceptors = tuple(interceptors)
        self._tasks: Tasks = {}

    @property
    @override
    def address_text(self) -> str:
        return self.inner.address_text

    @property
    @override
    def is_closed(self) -> bool:
        return self.inner.is_closed

    @property
    @override
    def is_bound(self) -> bool:
        return self.inner.is_bound

    @property
    @override
    def has_reached_server(self) -> bool:
        return self.inner.has_reached_server

    @property
    @override
    def is_in_use(self) -> bool:
        return bool(self._tasks) or self.inner.is_in_use

    @override
    def open(self) -> None:
        self.inner.open()

    @override
    async def wait_bound(self) -> None:
        await self.inner.wait_bound()

    @override
    async def call(self, request: CallRequest) -> Any:
        has_streams = request.method.has_streams
        is_begun = False

        def send(changed: CallRequest) -> Awaitable[Any]:
            nonlocal is_begun
            if is_begun and has_streams:
                raise not_repeatable()
            is_begun = True
            return self.inner.call(changed)

        # One ambient deadline covers the interceptors and all attempts, so that retries must end.
        left, request.time_left = request.time_left, None
        if left is None and ambient.time_left() is None and not has_streams:
            left = self.timeout
        with contextlib.nullcontext() if left is None else ambient.deadline(left):
            return await self._through(request, send)

    @override
    def start_streaming(self, request: CallRequest) -> DeferredStream:
        """Begin the call. An interceptor's `proceed` returns only when the stream has ended."""

        def begin(follow: Follow) -> Awaitable[Any]:
            return self._through(
                request, lambda changed: follow(lambda: self.inner.start_streaming(changed))
            )

        return start_deferred(
            request.method.name, begin, tasks=self._tasks, is_closed=lambda: self.is_closed
        )

    @override
    def notify(self, request: CallRequest) -> None:
        """Send the call. If an interceptor raises, the event loop logs the exception."""

        async def send(changed: CallRequest) -> None:
            self.inner.notify(changed)

        spawn(lambda: self._through(request, send), self._tasks)

    @override
    def close(self) -> None:
        for task in self._tasks:
            task.cancel()
        self.inner.close()

    @override
    async def aclose(self) -> None:
        for task in self._tasks:
            task.cancel()
        await self.inner.aclose()

    def _through(
        self, request: CallRequest, send: Callable[[CallRequest], Awaitable[Any]]
    ) -> Awaitable[Any]:
        assert isinstance(request.arguments, tuple), "`takes_values` is True"
        invocation = invocation_of(
            self.interface.name,
            "",
            request.method,
            request.arguments,
            request.metadata,
            self.address_text,
        )

        def innermost(last: Invocation) -> Awaitable[Any]:
            return send(
                msgspec.structs.replace(request, arguments=last.arguments, metadata=last.metadata)
            )

        return chained(self._interceptors, innermost)(invocation)
