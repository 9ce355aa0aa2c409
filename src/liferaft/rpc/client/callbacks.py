"""Serves the server's calls to objects that this client passed by reference.

The calls arrive over the client's own connection. The server makes them with
`liferaft.rpc.protocol.object_dispatcher.CallbackConnection`.
"""

import asyncio
import functools
from collections.abc import Callable, Sequence
from typing import Final

import msgspec

from liferaft.errors import ProtocolError, Refused
from liferaft.rpc.protocol.dispatch import EVERYTHING
from liferaft.rpc.protocol.incoming import Refusals
from liferaft.rpc.protocol.interception import Interceptor
from liferaft.rpc.protocol.object_dispatcher import CALLBACK_SESSION, ObjectDispatcher
from liferaft.rpc.protocol.references import RELEASES, ReferenceTable
from liferaft.rpc.wire import frames as wire
from liferaft.rpc.wire.buffers import CallFrame
from liferaft.rpc.wire.codec import encode, encode_failure

THREADS: Final = 8
"""Maximum number of blocking callbacks that run at a time."""
TIME_LEFT_MAX: Final = 1e7
"""Seconds; limits the value from the server, so that no timer overflows."""


class CallbackServer:
    """Serves the server's calls to objects of this client; lives on the connection's loop.

    The calls arrive over the client's own connection and go through the `interceptors`. `answer`
    sends the replies.
    """

    def __init__(
        self,
        table: ReferenceTable,
        *,
        answer: Callable[[CallFrame], None],
        interceptors: Sequence[Interceptor] = (),
    ) -> None:
        self._interceptors = interceptors
        self._table = table
        self._answer = answer
        self._loop = asyncio.get_running_loop()
        self._dispatcher = self._new_dispatcher()
        self._refusals = Refusals(self._loop.time)
        self._endings: set[asyncio.Task[None]] = set()

    def _new_dispatcher(self) -> ObjectDispatcher:
        dispatcher = ObjectDispatcher(
            _NoObject(),
            RELEASES,
            threads=THREADS,
            interceptors=self._interceptors,
            is_called_back=True,
        )
        dispatcher.open_session(CALLBACK_SESSION)
        dispatcher.references.adopt(CALLBACK_SESSION, self._table)
        return dispatcher

    def take(self, frame: wire.Frame, data: bytes) -> None:
        """Process a frame of the server for an object of this client."""
        if isinstance(frame, wire.Call):
            refusal = self._refusals.answer_to(frame.number, data)
            if refusal is not None:
                self._answer(refusal)
                return
            left = frame.time_left
            if left is not None and not left >= 0:
                raise ProtocolError(f"a call with {left} s left")
            until = None if left is None else self._loop.time() + min(left, TIME_LEFT_MAX)
            send = functools.partial(self._send, self._dispatcher)
            self._dispatcher.dispatch(_CallbackRequest(frame, data, until, send, self._refusals))
        elif isinstance(frame, wire.Cancel):
            self._dispatcher.cancel(CALLBACK_SESSION, frame.number)
        elif isinstance(frame, wire.Notify):
            self._dispatcher.notify(frame, _TheHost())
        elif isinstance(frame, wire.Chunk | wire.Credit):
            ours = msgspec.structs.replace(frame, number=-frame.number)
            self._dispatcher.stream(CALLBACK_SESSION, ours)

    def reset(self) -> None:
        """Cancel the running calls without a reply, and forget the numbers of all calls."""
        earlier, self._dispatcher = self._dispatcher, self._new_dispatcher()
        self._refusals = Refusals(self._loop.time)
        ending = self._loop.create_task(earlier.stop())
        self._endings.add(ending)
        ending.add_done_callback(self._endings.discard)

    async def stop(self) -> None:
        """Cancel the running calls."""
        await self._dispatcher.stop()
        if self._endings:
            await asyncio.wait(self._endings)

    def _send(self, dispatcher: ObjectDispatcher, frame: CallFrame) -> None:
        if dispatcher is self._dispatcher:
            self._answer(frame)


class _TheHost:
    """The server as a client of this end; see `liferaft.rpc.protocol.dispatch.Sender`."""

    session: bytes | None = CALLBACK_SESSION
    peer = "the server"
    roles = EVERYTHING


class _NoObject:
    """The connection itself has no object to call, only referenced ones."""

    async def release(self, dropped: list[tuple[int, int]]) -> None:
        raise AssertionError(f"release of {dropped} is the table's, not an object's")


class _CallbackRequest:
    """One call by the server; see `liferaft.rpc.protocol.dispatch.Request`."""

    def __init__(
        self,
        call: wire.Call,
        frame: bytes,
        deadline: float | None,
        send: Callable[[CallFrame], None],
        refusals: Refusals,
    ) -> None:
        self.session = CALLBACK_SESSION
        self.peer = "the server"
        self.roles = EVERYTHING
        self.is_beyond_limit = False
        self.call = call
        self.frame = frame
        self.deadline = deadline
        self._send = send
        self._refusals = refusals

    def answer(self, frame: CallFrame) -> None:
        self._send(frame)

    def refuse(self, error: Refused) -> None:
        failure = encode_failure(self.call.number, error)
        self._refusals.remember(self.call.number, self.frame, failure)
        self._send(failure)

    def redirect(self, address: str | None) -> None:
        raise AssertionError(f"a callback is never sent elsewhere, such as {address}")

    def push(self, frame: bytes) -> None:
        self._send(frame)

    def working(self) -> None:
        self._send(encode(wire.Working(self.call.number)))
