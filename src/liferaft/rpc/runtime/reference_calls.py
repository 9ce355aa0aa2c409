"""Calls to objects that the other end has passed by reference, and the release of references."""

import asyncio
from collections.abc import Callable, Sequence
from typing import Any

from typing_extensions import override

from liferaft.errors import InvalidArgument, NoSuchObject, Refused, StubClosed
from liferaft.rpc.protocol.outgoing import OutgoingCalls
from liferaft.rpc.protocol.session import PendingCall
from liferaft.rpc.runtime.bridge import LoopRunner
from liferaft.rpc.runtime.connection import CallRequest, Connection
from liferaft.rpc.runtime.deferred_streams import StartedStream
from liferaft.rpc.runtime.interception import InterceptedConnection, Interceptor
from liferaft.rpc.runtime.references import RELEASE, RELEASE_OBJECT, ReferenceTable
from liferaft.rpc.runtime.stub import StubCore, new_stub
from liferaft.rpc.schema.interface import Interface
from liferaft.rpc.wire import frames as wire
from liferaft.rpc.wire.codec import error_by_name, mark_as_call_error


class ConnectionReferences:
    """The references of one connection, created when the first reference is passed.

    `ReferenceTable` counts references but knows nothing about calls. This class uses the outcome of
    each call to find references that were never delivered. It also tells the other end which
    references this end has released. Calls to referenced objects go through the `interceptors`.
    `start` sends a request over `connection` without a deadline, and returns its future.
    """

    def __init__(
        self,
        connection: Connection,
        calls: OutgoingCalls[Any],
        loop: asyncio.AbstractEventLoop,
        *,
        start: Callable[[CallRequest], asyncio.Future[Any]],
        interceptors: Sequence[Interceptor],
        first_number: int,
    ) -> None:
        self.table = ReferenceTable(
            make_stub=self._make_stub,
            on_release=self._release_soon,
            first_number=first_number,
            is_server=calls.calls_back,
        )
        self.connection = connection
        self.calls = calls
        self._runner = LoopRunner(loop)
        self._start = start
        self._interceptors = interceptors
        self._is_release_due = False

    def settle(self, call: PendingCall[Any], outcome: object) -> None:
        """Release the references in the arguments of a call if they were never delivered."""
        if isinstance(outcome, wire.Failure):
            is_lost = outcome.kind == "liferaft" and isinstance(
                error_by_name(outcome.type_name, ""), Refused | InvalidArgument
            )
        else:
            is_lost = not isinstance(outcome, wire.Reply) and not call.sent_count
        if is_lost:
            self.table.take_back(call.exported or [])

    def _make_stub(self, number: int, interface: Interface, is_async: bool | None) -> Any:
        reference: Connection = ReferenceConnection(self, number, interface)
        if self._interceptors:
            reference = InterceptedConnection(reference, self._interceptors)
        return new_stub(StubCore(reference, self._runner), is_async=is_async)

    def _release_soon(self) -> None:
        """Report released references at the end of this loop iteration; called from any thread."""
        if not self._is_release_due and not self._runner.loop.is_closed():
            self._is_release_due = True
            self._runner.loop.call_soon_threadsafe(self._release)

    def _release(self) -> None:
        dropped = [] if self.connection.is_closed else self.table.take_released()
        if not dropped:
            self._is_release_due = False
            return
        name = f"{self.calls.handshake.object_name}{RELEASE_OBJECT}"
        # Only one release call runs at a time. References that are released meanwhile are reported
        # in the next call.
        released = self._start(CallRequest(RELEASE, (dropped,), object_name=name))
        released.add_done_callback(lambda _: self._release())


class ReferenceConnection(Connection):
    """Calls an object that the other end passed by reference, over the same connection.

    Calls raise `NoSuchObject` if the reference is no longer valid. `close` releases the reference.
    """

    def __init__(self, references: ConnectionReferences, number: int, interface: Interface) -> None:
        self.interface = interface
        self.timeout = references.connection.timeout
        self._references = references
        self._inner = references.connection
        self._number = number
        self._name = f"{references.calls.handshake.object_name}#{number}"
        self._epoch = references.calls.epoch
        self._is_released = False

    @property
    @override
    def address_text(self) -> str:
        return f"{self._name} of {self._inner.interface.name}"

    @property
    @override
    def is_closed(self) -> bool:
        return self._is_released or self._inner.is_closed

    @property
    @override
    def is_in_use(self) -> bool:
        return self._inner.is_in_use

    @override
    async def call(self, request: CallRequest) -> Any:
        return await self._inner.call(self._addressed(request))

    @override
    def start_streaming(self, request: CallRequest) -> StartedStream:
        return self._inner.start_streaming(self._addressed(request))

    @override
    def notify(self, request: CallRequest) -> None:
        self._inner.notify(self._addressed(request))

    @override
    def close(self) -> None:
        if not self._is_released:
            self._is_released = True
            if self._epoch == self._references.calls.epoch:
                self._references.table.release_number(self._number)

    def _addressed(self, request: CallRequest) -> CallRequest:
        where = f"{self.interface.name}.{request.method.name}"
        if self._is_released:
            raise StubClosed(f"{where}: the reference was closed; nothing was executed")
        if self._epoch != self._references.calls.epoch:
            text = f"{where}: the peer that the reference came from has forgotten it"
            raise mark_as_call_error(NoSuchObject(text))
        request.object_name = self._name
        return request
