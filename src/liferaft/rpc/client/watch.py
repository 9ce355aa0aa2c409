"""`watch`: iterates over the results of a query of a replicated object.

Each step of the iteration is one call, which carries the digest of the previous result. The node
answers as soon as the result has a different digest (`replicated.serving`). So nodes store nothing
about a watch between its steps, and the watch can continue on any node. No result is older than the
previous one, because each call is a linearizable read that starts after the previous call has
ended.
"""

import asyncio
import copy
import logging
from collections.abc import Awaitable, Callable
from typing import Any, Final, Generic, ParamSpec, Self, TypeVar, overload

import msgspec

from liferaft.errors import (
    DeadlineExceeded,
    NoSuchObject,
    OutcomeUnknown,
    Refused,
    Unreachable,
    UsageError,
)
from liferaft.rpc.client.retry_policy import RetryPolicy
from liferaft.rpc.context import deadline as ambient
from liferaft.rpc.context.reads import SEEN_KEY, WATCH_MARK, result_digest
from liferaft.rpc.runtime.bridge import Bridge
from liferaft.rpc.runtime.connection import CallRequest
from liferaft.rpc.runtime.stub import LazyStubCore, StubCore, core_of, is_stub
from liferaft.rpc.schema.interface import MethodSignature

ResultT = TypeVar("ResultT")
Params = ParamSpec("Params")

RENEW_INTERVAL: Final = 30.0
"""Seconds after which a watch repeats its query. If a command forgets to call `liferaft.changed`,
the watch still sees the new result within this time."""

PAUSE: Final = 0.5
"""Seconds after which a watch asks again if its connection cannot send calls."""

_RETRIES: Final = RetryPolicy(backoff=0.0)
"""After a refusal, a watch asks again only if the server says when, and exactly then."""

logger = logging.getLogger("liferaft.rpc")


class Watch(Generic[ResultT]):
    """An iterator and async iterator over the results of a query; see `watch`.

    Only one thread or task may use a watch at a time. A watch holds resources only while it waits
    for a result, so it need not be closed. After an exception you can keep iterating: the watch
    yields the next result that differs from the last one it yielded.
    """

    def __init__(self, core: StubCore, method: MethodSignature, arguments: tuple[Any, ...]) -> None:
        self._core = core
        self._method = method
        self._arguments = arguments
        # Append `WATCH_MARK` to the method name, so that a server that cannot watch the method
        # refuses the call. A mark in the metadata could be ignored, and a watched command would
        # then be executed repeatedly.
        self._watched = copy.copy(method)
        self._watched.name += WATCH_MARK
        self._watched.is_idempotent = True
        # `_received` is the last result from the server, and `_returned` is the last result given
        # to the application. Both are stored in encoded form.
        self._received = b""
        self._returned = b""

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> ResultT:
        result = self._core.runner_for(self._method).run(self._next(ambient.time_left()))
        self._returned = self._received
        return result

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> ResultT:
        core = self._core
        if isinstance(core, LazyStubCore):
            core.renew()  # Before its first call, it has no runner.
        if isinstance(core.runner, Bridge):
            result = await core.runner_for(self._method).arun(self._next(ambient.time_left()))
        else:
            core.on_running_loop(self._method)
            result = await self._next(ambient.time_left())
        self._returned = self._received
        return result

    async def _next(self, time_left: float | None) -> ResultT:
        """Return the next result. Runs on the event loop of the connection."""
        clock = asyncio.get_running_loop().time
        deadline = float("inf") if time_left is None else clock() + time_left
        seen = self._returned
        has_warned = False
        while True:
            asked_at = clock()
            try:
                result = await self._ask(seen, min(deadline - asked_at, RENEW_INTERVAL))
            except (DeadlineExceeded, OutcomeUnknown, Refused, Unreachable) as error:
                pause = _RETRIES.pause(error)
                if pause and clock() + pause < deadline:
                    # Pause and retry if the server is overloaded. One command can wake so many
                    # watches that their next calls exceed the server's limit on calls in flight.
                    await asyncio.sleep(pause)
                    continue
                # Ask again only if the call timed out after `RENEW_INTERVAL`. Such a timeout can
                # raise any of the errors caught here, so recognize it by the elapsed time. An error
                # that arrives much earlier is a real failure of the node or the query.
                is_early = clock() - asked_at < RENEW_INTERVAL / 2
                if is_early and isinstance(error, Unreachable) and clock() + PAUSE < deadline:
                    # Calls fail at once while the node speaks another version of the protocol.
                    if not has_warned:
                        has_warned = True
                        name = self._core.connection.interface.name
                        logger.warning("a watch of %s reaches no node: %s", name, error)
                    await asyncio.sleep(PAUSE)
                elif is_early or deadline - asked_at <= RENEW_INTERVAL:
                    raise
            else:
                if not self._is_repeated():
                    return result
                seen = self._received

    async def _ask(self, seen: bytes, time_left: float) -> ResultT:
        connection = self._core.connection
        metadata = {SEEN_KEY: result_digest(seen)} if seen else None
        self._received = b""  # An interceptor may return a result without making the call.
        try:
            result: ResultT = await connection.call(
                CallRequest(
                    self._watched,
                    self._arguments,
                    time_left,
                    metadata=metadata,
                    on_reply=self._note_reply,
                )
            )
        except NoSuchObject as error:
            # If the server has lost the whole object, this raises the failure of the connection.
            await connection.wait_bound()
            raise UsageError(
                f"cannot watch {connection.interface.name}.{self._method.name}; nothing was"
                " executed. liferaft.watch needs a @liferaft.query method of a replicated object."
                f" The server answered: {error}"
            ) from None
        return result

    def _note_reply(self, data: msgspec.Raw) -> None:
        self._received = bytes(data)

    def _is_repeated(self) -> bool:
        """Return whether the last result equals the previous one, although its encoding may differ.

        Two nodes can encode the same set in different orders.
        """
        if not self._returned or len(self._returned) != len(self._received):
            return False
        # Decode both results again, because the application may have changed its copy.
        decode = self._method.result.decode
        try:
            return (decode(self._returned) == decode(self._received)) is True
        except ValueError:
            # The results contain numpy arrays, whose comparison has no truth value, or they have
            # the form of another version of the interface.
            return False


@overload
def watch(
    method: Callable[Params, Awaitable[ResultT]], /, *args: Params.args, **kwargs: Params.kwargs
) -> Watch[ResultT]: ...
@overload
def watch(
    method: Callable[Params, ResultT], /, *args: Params.args, **kwargs: Params.kwargs
) -> Watch[ResultT]: ...
def watch(method: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Watch[Any]:
    """Iterate over the results of a query, with `for` or `async for`.

    `watch(stub.get, "key")` yields the present result, and then each result that differs from the
    previous one. The watch never goes back to an older result, but it may skip intermediate
    results. The watch yields nothing while the query raises `NotYet`. Any other exception of the
    query is raised by the iteration.

    The watch keeps running through elections, outages and each failure of its connection. The
    stub's `timeout` does not limit the wait for the next result, but an enclosing
    `liferaft.deadline` does. If the stub is closed during the wait, the iteration raises
    `StubClosed`.

    Raises `UsageError` if `method` is not a method of a stub. Requesting the first result raises
    `UsageError` if the method is a command, the object is not replicated, or the stub reads stale
    data.
    """
    stub = getattr(method, "__self__", None)
    core = core_of(stub) if is_stub(stub) else None
    signature = None if core is None else core.connection.interface.methods.get(method.__name__)
    if core is None or signature is None or signature.has_streams:
        raise UsageError(
            f"cannot watch {method!r}: pass a query of a stub and then its args, as in"
            " liferaft.watch(store.get, key)"
        )
    return Watch(core, signature, signature.parameters.flatten(args, kwargs))
