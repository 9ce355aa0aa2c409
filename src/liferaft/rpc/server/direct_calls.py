"""Lets a worker thread serve a client that makes one blocking call after another.

The event loop starts a call as usual, and lends the socket to its worker (`transport.loan`). The
worker writes the reply, and reads the next call. If that call is as simple as the first, the worker
reuses the running job for it. So the loop can take the socket back at any time: it finds one
ordinary running call, and the worker reports the end of that call to the loop.

The worker touches the state of the server only while it holds the lock of the loan, and the loop
ends the loan before it touches that state itself (`Server.end_loan`). User code runs without the
lock.
"""

import asyncio
import contextlib
import contextvars
from typing import Any

from liferaft.errors import ProtocolError
from liferaft.rpc.protocol.core import RpcProtocol
from liferaft.rpc.runtime.object_dispatcher import ObjectDispatcher
from liferaft.rpc.transport.loan import SocketLoan
from liferaft.rpc.wire import frames as wire
from liferaft.rpc.wire.codec import decode_frame


def call_in(frame: bytes | None) -> wire.Call | None:
    """Return the call in a frame; None for anything else, which only the event loop can handle."""
    if not frame:
        return None
    try:
        call = decode_frame(frame)
    except ProtocolError:
        return None
    return call if type(call) is wire.Call else None


class DirectServing:
    """One loan of a socket to a worker of `dispatcher`."""

    def __init__(
        self, socket: SocketLoan, protocol: RpcProtocol, dispatcher: ObjectDispatcher
    ) -> None:
        self._socket = socket
        self._protocol = protocol
        self._dispatcher = dispatcher
        self._loop = asyncio.get_running_loop()

    def exchange(self, job: Any, reply: bytes) -> contextvars.Context | None:
        """Send a reply, and wait briefly for the next call; implements `workers.Exchange`."""
        socket = self._socket
        protocol = self._protocol
        with socket.lock:
            if not socket.is_usable:
                return None
            send, protocol.send = protocol.send, socket.write
            self._dispatcher.answer_early(job, reply)
            protocol.send = send
            context = self._dispatcher.workers.renew(job)  # now, while the client is busy
        if socket.wait() and self._take_next(job):
            return context
        with contextlib.suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(socket.end)
        return None

    def _take_next(self, job: Any) -> bool:
        socket = self._socket
        dispatcher = self._dispatcher
        with socket.lock:
            frame = socket.peek()
        call = call_in(frame)
        if frame is None or call is None:
            return False
        function = dispatcher.bind_arguments(call)
        if function is None:
            return False
        with socket.lock:
            # The loop may have taken the socket back while the lock was free.
            if not socket.is_usable:
                return False
            request = self._protocol.request_of(call, frame, self._loop.time())
            if request is None or not dispatcher.reuse(job, request, function):
                return False
            self._protocol.in_flight[call.number] = None
            socket.consume(frame)
        return True
