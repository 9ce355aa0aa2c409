"""Finds the new leader of a cluster while the current server is silent."""

import asyncio
from collections.abc import Callable
from typing import Any, Final

from liferaft.errors import AddressError, LiferaftError, ProtocolError
from liferaft.rpc.client.addresses import AddressBook
from liferaft.rpc.protocol.liveness import SILENCE_MIN
from liferaft.rpc.protocol.outgoing import OutgoingCalls
from liferaft.rpc.protocol.retransmission import POLL_RESEND, RESEND_FIRST
from liferaft.rpc.transport.address import Address, parse_address
from liferaft.rpc.transport.base import Network, Transport
from liferaft.rpc.wire import frames as wire
from liferaft.rpc.wire.codec import decode_frame, encode

PINGS: Final = 2
PING_WITHIN: Final = 0.1
"""Seconds to wait for the answer to each ping.

Other servers are asked only if all pings go unanswered. A server that is busy
with a call sends no reply, but it answers pings."""
INQUIRY_INTERVAL: Final = 0.7
"""The least number of seconds between the beginnings of two inquiries."""
NEXT_SERVER_AFTER: Final = 1.0
"""Seconds after which the next server is asked too, because the previous one may be silent."""
ANSWER_WITHIN: Final = 2.5
"""Seconds to wait for each server's answer.

It needs up to five round trips. During an election, a server delays it by up to a second.
"""


def is_silent(calls: OutgoingCalls[object], now: float) -> bool:
    """Return whether the client awaits a reply from a cluster node that has gone silent.

    The connection checks this on each of its timeouts, for example when a call must be resent.
    """
    if not calls.handshake.is_durable or not calls.status.phase.is_bound:
        return False
    if not calls.session.pending:
        return calls.is_waiting_unconfirmed and now >= calls.waiting.listed_at + SILENCE_MIN
    if now - calls.liveness.received_at < SILENCE_MIN:
        return False
    # A server is silent about a poll that waits. It owes an answer only to its repetition.
    pending = calls.session.pending.values()
    silent_for = POLL_RESEND + SILENCE_MIN
    if all(call.is_long_poll and now < call.begun_at + silent_for for call in pending):
        return False
    # If two servers in a row stop answering during one query, the query probably holds the GIL, and
    # would block a third one too. Waiting does not help with a command, which all nodes execute.
    return not any(call.has_left_silent for call in pending)


async def find_successor(
    network: Network, book: AddressBook, calls: OutgoingCalls[Any], send: Callable[[bytes], None]
) -> Address | None:
    """Return the address of the object's new server, None if the current one answers a ping."""
    liveness = calls.liveness
    silent_since = calls.liveness.received_at
    for _ in range(PINGS):
        # Often the same timeout has just sent a ping. A busy server would get two from each client.
        if asyncio.get_running_loop().time() >= liveness.pinged_at + PING_WITHIN:
            send(encode(calls.ping_frame()))
        await asyncio.sleep(max(PING_WITHIN, calls.round_trip.interval))
        if liveness.received_at != silent_since:
            return None
    unasked = book.others
    asking: list[asyncio.Task[Address | None]] = []
    try:
        while (unasked or asking) and liveness.received_at == silent_since:
            if unasked:
                asking.append(asyncio.create_task(find_server(network, unasked.pop(0), calls)))
            await asyncio.wait(asking, timeout=NEXT_SERVER_AFTER, return_when="FIRST_COMPLETED")
            for answered in [each for each in asking if each.done()]:
                asking.remove(answered)
                if (found := answered.result()) not in (None, book.current):
                    return found if liveness.received_at == silent_since else None
        return None
    finally:
        for each in asking:
            each.cancel()
        if asking:
            await asyncio.wait(asking)


async def find_server(
    network: Network, address: Address, calls: OutgoingCalls[Any]
) -> Address | None:
    """Ask the server at `address` where the object of `calls` is served; None if it does not know.

    A crashed machine does not close its connections, so a client cannot tell it from a slow server.
    If clients left every silent server, an overloaded server would lose all its clients at once. So
    a client leaves only if another server has the object, or redirects the client to a different
    server. Switching servers works only for replicated objects, whose sessions are valid on every
    node. This function never opens a session and sends no calls.
    """
    hello = calls.handshake.hello(calls.session.session_id)
    # Pretend to resume the session, so that the server does not open a new one.
    bind = calls.handshake.bind(is_resumed=True)
    try:
        async with asyncio.timeout(ANSWER_WITHIN):
            transport = await network.connect(address)
            try:
                return await _Probe(transport, address, hello, bind).answered()
            finally:
                transport.abort()
    except (LiferaftError, TimeoutError):
        return None  # the client then asks the next server


class _Probe:
    """Performs one handshake to find out which server has the object; implements `Receiver`."""

    def __init__(
        self, transport: Transport, address: Address, hello: wire.Hello, bind: wire.Bind
    ) -> None:
        self._transport = transport
        self._address = address
        self._bind = bind
        self._next: wire.Frame = hello
        self._answer: asyncio.Future[Address | None] = asyncio.get_running_loop().create_future()

    async def answered(self) -> Address | None:
        """Resend the handshake until it is answered, because frames may be lost."""
        self._transport.start(self)
        while not self._answer.done():
            self._transport.send(encode(self._next))
            await asyncio.wait([self._answer], timeout=RESEND_FIRST)
        return self._answer.result()

    def frames_received(self, frames: list[bytes]) -> None:
        """See `Receiver`."""
        try:
            for data in frames:
                self._take(decode_frame(data))
        except (ProtocolError, AddressError):
            self._finish(None)

    def _take(self, frame: wire.Frame) -> None:
        if isinstance(frame, wire.Welcome):
            self._next = self._bind
            self._transport.send(encode(self._bind))
        elif isinstance(frame, wire.Bound):
            self._finish(self._address)
        elif isinstance(frame, wire.Redirect) and frame.address is not None:
            self._finish(parse_address(frame.address))
        else:
            self._finish(None)

    def _finish(self, answer: Address | None) -> None:
        if not self._answer.done():
            self._answer.set_result(answer)

    def connection_closed(self, reason: LiferaftError | None) -> None:
        """See `Receiver`."""
        del reason
        self._finish(None)

    def bytes_received(self) -> None:
        """See `Receiver`. Nothing to do, as the answers are small."""

    def frame_is_slow(self) -> None:
        """See `Receiver`."""

    def sending_paused(self) -> None:
        """See `Receiver`. A probe sends too little data to need backpressure."""

    def sending_resumed(self) -> None:
        """See `Receiver`."""
