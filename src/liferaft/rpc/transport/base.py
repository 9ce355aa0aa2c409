"""The transport interface: `Network`, `Listener`, `Transport` and `Receiver`.

A `Transport` is one connection that carries frames in both directions. A frame has at least one
byte, which the transport does not interpret. A frame is sent as `bytes` or as
several buffers (`Gathered`), and arrives as `bytes`. A transport may lose, duplicate, delay or
reorder frames (`LeakySocket` does, TCP does not), but each frame that arrives is complete and
unchanged.

All methods and callbacks run on the thread of the event loop. The only clock is `loop.time()`, so
the simulator can replace it.
"""

from collections.abc import Callable
from typing import Protocol

from liferaft.errors import LiferaftError, Unreachable
from liferaft.rpc.transport.address import Address
from liferaft.rpc.transport.frames import Sendable
from liferaft.rpc.transport.tls import Certificate

FRAME_BYTES_MAX = 64 * 1024 * 1024
"""Default limit for one frame. The limit allows snapshot chunks and large results, but does not let
a peer make this process allocate gigabytes."""

FRAME_BYTES_CEILING = 2 * 1024**3
"""The highest limit that a server may set."""

SLOW_FRAME_INTERVAL = 0.25
"""Seconds between two calls of `Receiver.frame_is_slow`."""

HIGH_WATER_BYTES = 1024 * 1024
LOW_WATER_BYTES = 256 * 1024
"""`sending_paused` is called above the high-water mark of unsent bytes, `sending_resumed` below the
low-water mark."""


class NothingListens(Unreachable):
    """The machine has refused the connection. Unlike silence, that shows that no server runs."""


class Receiver(Protocol):
    """Callbacks of a connection.

    No callback runs before `Transport.start`, nor from inside a method of the transport.
    """

    def frames_received(self, frames: list[bytes]) -> None:
        """Handle the frames of one socket read in order of arrival; the list is never empty."""

    def bytes_received(self) -> None:
        """Handle the arrival of a part of a frame, which shows that the peer is alive."""

    def frame_is_slow(self) -> None:
        """Handle a frame that is still arriving; repeated every `SLOW_FRAME_INTERVAL` seconds.

        The peer's later frames wait behind it, so they are late but not lost.
        """

    def connection_closed(self, reason: LiferaftError | None) -> None:
        """Handle the end of the connection. This is the last callback; it is called exactly once.

        `reason` is None if this side called `close` or `abort`, `ConnectionLost` if the connection
        ended otherwise, and `ProtocolError` if the peer sent invalid data.
        """

    def sending_paused(self) -> None:
        """Stop sending: the unsent bytes exceed the high-water mark."""

    def sending_resumed(self) -> None:
        """Continue to send: the unsent bytes are below the low-water mark."""


class Transport(Protocol):
    """One connection that carries frames in both directions."""

    @property
    def certificate(self) -> Certificate | None:
        """The verified certificate of the other end, None if it has shown none."""

    @property
    def peer(self) -> str:
        """The address of the other end, for log lines and errors."""

    @property
    def is_closed(self) -> bool:
        """Whether this side closed the connection or the connection ended."""

    def start(self, receiver: Receiver) -> None:
        """Begin to deliver frames; called once. Frames that arrived earlier are delivered first."""

    def send(self, frame: Sendable, *, is_urgent: bool = False) -> None:
        """Send a frame; never blocks. Frames sent in one event loop iteration are batched.

        With `is_urgent`, the frame and all queued ones are written at once, as by `flush`.

        On a closed connection the frame is lost, as it could be in the network. A sender that needs
        to know whether the frame arrived must wait for a reply.
        """

    def limit_frames(self, bytes_max: int) -> None:
        """Accept received frames up to this size, instead of `FRAME_BYTES_MAX`.

        Sent frames may have the larger one of the two sizes.
        """

    def restrict(self, frame_bytes_max: int) -> None:
        """Spend little on the peer, because it has no access yet; `limit_frames` ends that.

        Received frames may have `frame_bytes_max` bytes. They are delivered a few at a time, so
        that the receiver can close the connection before the others cause any work.
        """

    def use_large_batches(self) -> None:
        """Prefer few large reads and writes, because the server handles the calls in batches."""

    def prefer(self) -> None:
        """Deliver received frames before those of the listener's other connections."""

    def flush(self) -> None:
        """Write the queued frames now, not at the end of this iteration of the event loop."""

    def close(self) -> None:
        """Close the connection after all sent frames have left. May be called again."""

    def abort(self) -> None:
        """Close the connection at once and drop unsent frames. May be called again."""

    async def wait_closed(self) -> None:
        """Wait until the socket is closed."""


class Listener(Protocol):
    """Accepts connections at an address."""

    @property
    def address(self) -> Address:
        """The bound address, with the port that the operating system chose."""

    async def close(self) -> None:
        """Stop accepting and free the address. Accepted connections stay open."""


class Network(Protocol):
    """Makes connections; implemented by `SystemNetwork`, `LeakyNetwork` and others."""

    async def connect(self, address: Address) -> Transport:
        """Connect to the listener at `address`.

        Raises `Unreachable` if no process listens there. There is no timeout except the operating
        system's: use `asyncio.timeout`.
        """

    async def listen(self, address: Address, accept: Callable[[Transport], None]) -> Listener:
        """Call `accept` on the event loop with each new connection, until the listener is closed.

        Raises `AddressError` with advice if the process cannot listen there.
        """
