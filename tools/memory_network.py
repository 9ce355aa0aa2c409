"""Connections inside one process, for tests and for clusters on one event loop.

Addresses are names: `memory:name`. Frames that are sent in one iteration of the event loop arrive
together in a later one, like the data of one socket read. There is no clock and no randomness: the
same calls give the same deliveries in the same order.

- A connection calls its receiver only from the event loop, never from inside a method of either
  end.
- As on a socket, the sender limits the buffered bytes by reacting to `sending_paused`.
"""

import asyncio
import itertools
from collections.abc import Callable

from liferaft.errors import AddressError, ConnectionLost, LiferaftError
from liferaft.rpc.transport.address import Address
from liferaft.rpc.transport.base import (
    FRAME_BYTES_MAX,
    HIGH_WATER_BYTES,
    NothingListens,
    Receiver,
    Transport,
)
from liferaft.rpc.transport.frames import Sendable, check_frame, joined
from liferaft.rpc.transport.tls import Certificate


class MemoryNetwork:
    """A `Network` inside one process. Two networks do not share their names."""

    def __init__(self) -> None:
        self._listeners: dict[str, MemoryListener] = {}

    async def connect(self, address: Address) -> Transport:
        """Connect to the listener; raises `Unreachable` if no process listens there."""
        _check_kind(address)
        listener = self._listeners.get(address.host)
        if listener is None:
            raise NothingListens(f"cannot connect to {address}: no listener has this name")
        there, back = _Pipe(), _Pipe()
        accepted = MemoryTransport(listener.next_peer(), there, back)
        asyncio.get_running_loop().call_soon(listener.offer, accepted)
        return MemoryTransport(str(address), back, there)

    async def listen(
        self, address: Address, accept: Callable[[Transport], None]
    ) -> "MemoryListener":
        """Call `accept` with each new connection; raises `AddressError` if the name is in use."""
        _check_kind(address)
        if address.host in self._listeners:
            raise AddressError(f"{address} is in use in this process: choose another name")
        listener = MemoryListener(address, accept, self._forget)
        self._listeners[address.host] = listener
        return listener

    def _forget(self, address: Address) -> None:
        del self._listeners[address.host]


class MemoryListener:
    """A `Listener` for one name."""

    def __init__(
        self,
        address: Address,
        accept: Callable[[Transport], None],
        forget: Callable[[Address], None],
    ) -> None:
        self._address = address
        self._accept = accept
        self._forget = forget
        self._numbers = itertools.count(1)
        self._is_closed = False

    @property
    def address(self) -> Address:
        """The address on which connections are accepted."""
        return self._address

    def next_peer(self) -> str:
        """Return a name for the other end of the next connection."""
        return f"{self._address}#{next(self._numbers)}"

    def offer(self, transport: Transport) -> None:
        """Accept the connection, or abort it if the listener was closed in the meantime."""
        if self._is_closed:
            transport.abort()
        else:
            self._accept(transport)

    async def close(self) -> None:
        """Stop accepting and free the name. Accepted connections stay open."""
        if not self._is_closed:
            self._is_closed = True
            self._forget(self._address)


class MemoryTransport:
    """One end of a connection inside the process. `MemoryNetwork` makes both ends together."""

    def __init__(self, peer: str, incoming: "_Pipe", outgoing: "_Pipe") -> None:
        self._loop = asyncio.get_running_loop()
        self._peer = peer
        self._frame_bytes_max = FRAME_BYTES_MAX
        self._incoming = incoming
        self._outgoing = outgoing
        self._receiver: Receiver | None = None
        self._is_started = False
        self._is_closed = False
        self._is_pause_reported = False
        self._reason: LiferaftError | None = None
        self._ended = asyncio.Event()
        incoming.on_frames = self._deliver
        incoming.on_end = self._peer_ended
        outgoing.on_pressure = self._report_pressure

    @property
    def certificate(self) -> Certificate | None:
        """The verified certificate of the other end, None if it has shown none."""
        return None

    @property
    def peer(self) -> str:
        """The address of the other end, for log lines and errors."""
        return self._peer

    @property
    def is_closed(self) -> bool:
        """Whether this side closed the connection or the connection ended."""
        return self._is_closed

    def start(self, receiver: Receiver) -> None:
        """Begin to deliver in the next iteration of the event loop; called once."""
        assert not self._is_started, "a connection is started once"
        self._is_started = True
        self._loop.call_soon(self._begin, receiver)

    def send(self, frame: Sendable, *, is_urgent: bool = False) -> None:
        """Send a frame; on a closed connection it is lost.

        Raises `InvalidArgument` if the frame is empty or too large.
        """
        del is_urgent  # No frame is queued here.
        check_frame(frame, self._frame_bytes_max)
        if not self._is_closed:
            self._outgoing.put(joined(frame))

    def limit_frames(self, bytes_max: int) -> None:
        """See `Transport`. Received frames are in memory already, so they need no check."""
        self._frame_bytes_max = max(bytes_max, FRAME_BYTES_MAX)

    def restrict(self, frame_bytes_max: int) -> None:
        """Do nothing, because the frames are in memory already."""

    def use_large_batches(self) -> None:
        """Do nothing, because `send` does not gather frames."""

    def prefer(self) -> None:
        """Do nothing, because received frames never wait for a scheduler."""

    def flush(self) -> None:
        """Do nothing, because `send` does not gather frames."""

    def close(self) -> None:
        """Close the connection; frames that were sent before still arrive."""
        if not self._is_closed:
            self._outgoing.end()
            self._end(None)

    def abort(self) -> None:
        """Close the connection at once; frames that were not delivered are lost."""
        self._outgoing.take()
        self.close()

    async def wait_closed(self) -> None:
        """Wait until the connection has ended."""
        await self._ended.wait()

    def _begin(self, receiver: Receiver) -> None:
        self._receiver = receiver
        if self._ended.is_set():
            receiver.connection_closed(self._reason)
            return
        # Schedule each step separately, so that an exception in one step does not skip the others.
        self._loop.call_soon(self._report_pressure)
        self._loop.call_soon(self._deliver)
        if self._incoming.is_ended:
            self._loop.call_soon(self._peer_ended)

    def _deliver(self) -> None:
        """Deliver the frames that arrived since the last call."""
        if self._receiver is None or self._is_closed:
            return
        frames = self._incoming.take()
        if frames:
            self._receiver.frames_received(frames)

    def _report_pressure(self) -> None:
        """Call `sending_paused` or `sending_resumed` if the state has changed."""
        is_full = self._outgoing.is_full
        if self._receiver is None or self._is_closed or is_full == self._is_pause_reported:
            return
        self._is_pause_reported = is_full
        if is_full:
            self._receiver.sending_paused()
        else:
            self._receiver.sending_resumed()

    def _peer_ended(self) -> None:
        # Do not report the peer's close before `start`. A real socket also notices a close only
        # when it is read.
        if self._receiver is not None and not self._is_closed:
            self._end(ConnectionLost(f"{self._peer} closed the connection"))

    def _end(self, reason: LiferaftError | None) -> None:
        self._is_closed = True
        self._reason = reason
        self._incoming.take()
        self._loop.call_soon(self._report_end)

    def _report_end(self) -> None:
        self._ended.set()
        if self._receiver is not None:
            self._receiver.connection_closed(self._reason)


class _Pipe:
    """One direction of a connection: the frames that were sent and not yet delivered.

    All callbacks run on the event loop: `on_frames` and `on_end` at the receiving end, and
    `on_pressure` at the sending end when `is_full` may have changed.
    """

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._frames: list[bytes] = []
        self._size_bytes = 0
        self.is_full = False
        self.is_ended = False
        self.on_frames: Callable[[], None]
        self.on_end: Callable[[], None]
        self.on_pressure: Callable[[], None]

    def put(self, frame: bytes) -> None:
        """Add a frame; called by the sending end."""
        if not self._frames:
            self._loop.call_soon(self.on_frames)
        self._frames.append(frame)
        self._size_bytes += len(frame)
        if self._size_bytes > HIGH_WATER_BYTES and not self.is_full:
            self.is_full = True
            self._loop.call_soon(self.on_pressure)

    def take(self) -> list[bytes]:
        """Remove and return all frames; called by the receiving end."""
        frames, self._frames, self._size_bytes = self._frames, [], 0
        if self.is_full:
            self.is_full = False
            self._loop.call_soon(self.on_pressure)
        return frames

    def end(self) -> None:
        """Tell the receiving end that no more frames follow."""
        self.is_ended = True
        self._loop.call_soon(self.on_end)


def _check_kind(address: Address) -> None:
    if address.kind != "memory":
        raise AddressError(f"{address} is not an address inside this process: use memory:name")
