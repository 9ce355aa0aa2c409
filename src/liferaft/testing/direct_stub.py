"""A stub whose calls go to an object in this process, without a server.

Arguments and results are encoded as in a remote call, so the same values are refused, and the
caller gets copies. `liferaft.watch` and `liferaft.deadline` work as with a node.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, NoReturn, TypeAlias

import msgspec
from typing_extensions import override

from liferaft.errors import DeadlineExceeded, NotYet, StubClosed
from liferaft.rpc.context.deadline import time_left
from liferaft.rpc.context.reads import SEEN_KEY, WATCH_MARK, result_digest
from liferaft.rpc.runtime.bridge import LoopRunner
from liferaft.rpc.runtime.connection import CallRequest, Connection
from liferaft.rpc.runtime.stub import StubCore, new_stub
from liferaft.rpc.schema.interface import Interface, MethodSignature
from liferaft.rpc.wire.codec import encode

Execute: TypeAlias = Callable[[Callable[[], object], bool], Awaitable[Any]]
"""Calls a function until it does not raise `NotYet`. The flag says whether it is a query."""


def direct_stub(interface: type, target: object, execute: Execute) -> Any:
    """Return an async stub for `target`, which each event loop can use."""
    connection = _DirectConnection(Interface.of(interface), target, execute)
    return new_stub(_AnyLoop(connection, LoopRunner(asyncio.get_running_loop())), is_async=True)


class _AnyLoop(StubCore):
    @override
    def on_running_loop(self, method: MethodSignature) -> Connection:
        return self.connection


class _DirectConnection(Connection):
    address_text = "local_actors"
    is_closed = False
    is_in_use = False

    def __init__(self, interface: Interface, target: object, execute: Execute) -> None:
        self.interface = interface
        self._target = target
        self._execute = execute

    @override
    async def call(self, request: CallRequest) -> Any:
        method = request.method
        name = method.name.removesuffix(WATCH_MARK)
        assert isinstance(request.arguments, tuple), "only blocking stubs encode them"
        arguments = method.arguments.admit(method.arguments.encode(request.arguments))
        seen = (request.metadata or {}).get(SEEN_KEY)

        def run() -> object:
            if self.is_closed:
                raise StubClosed(f"{self.interface.name}.{name}: the stub is closed")
            result = method.parameters.prepare(getattr(self._target, name), arguments)()
            reply = msgspec.Raw(encode(method.result.pack(result)))
            if seen == result_digest(reply):
                raise NotYet
            return reply

        try:
            async with asyncio.timeout(request.time_left or time_left()) as limit:
                reply = await self._execute(run, method.is_query)
        except TimeoutError:
            if not limit.expired():
                raise  # `NotGranted` is a `TimeoutError` too.
            raise DeadlineExceeded(f"{self.interface.name}.{name} had no result in time") from None
        if request.on_reply is not None:
            request.on_reply(reply)
        return method.result.decode(reply)

    @override
    def start_streaming(self, request: CallRequest) -> NoReturn:
        raise AssertionError("a replicated object has no streams")

    @override
    def notify(self, request: CallRequest) -> NoReturn:
        raise AssertionError("a recipe has no one-way methods")

    @override
    def close(self) -> None:
        self.is_closed = True
