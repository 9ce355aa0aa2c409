"""`LeakySocket` and `LeakyNetwork`: transports that drop, delay, duplicate and reorder frames.

Both classes wrap another transport and implement its interface, so the higher layers run on them
unchanged. `Leak` holds the settings of one direction. The settings may change at any time.

Faults apply to whole frames; the underlying byte stream stays reliable. The faults are
reproducible: each direction has its own random generator, so the fault of the hundredth frame
depends only on the seed, the settings and the number of frames before it.

    LeakyNetwork     wraps a Network; each of its connections becomes a LeakySocket
    LeakySocket      wraps a Transport; one LeakyDirection for sent and one for received frames
    LeakyDirection   applies a Leak to frames and holds those that are delayed
"""

import asyncio
import heapq
import itertools
import math
from collections.abc import Callable
from random import Random

import msgspec

from liferaft.errors import ConfigurationError, ConnectionLost, LiferaftError
from liferaft.rpc.transport.address import Address
from liferaft.rpc.transport.base import (
    HIGH_WATER_BYTES,
    LOW_WATER_BYTES,
    SLOW_FRAME_INTERVAL,
    Listener,
    Network,
    Receiver,
    Transport,
)
from liferaft.rpc.transport.frames import Sendable, joined
from liferaft.rpc.transport.tls import Certificate
from liferaft.system.durations import Duration, seconds_of

REORDER_SECONDS_MIN = 0.02
"""A reordered frame is delayed by up to this time, or by up to `delay_max` if that is longer."""

HELD_BYTES_MAX = 64 * 1024 * 1024
"""Maximum total size of the delayed frames of one direction. Further frames are dropped, as by a
router whose queue is full."""


class Leak(msgspec.Struct, frozen=True, kw_only=True):
    """Faults for the frames of one direction. The defaults change nothing.

    Raises `ConfigurationError` if a value is out of range.
    """

    loss: float = 0.0
    """Probability that a frame is dropped, from 0 to 1."""
    duplicate: float = 0.0
    """Probability that a frame arrives twice, from 0 to 1. Each copy has its own delay."""
    delay_min: Duration = 0.0
    delay_max: Duration = 0.0
    """Each frame is delayed by a uniformly random time from `delay_min` to `delay_max` seconds. If
    the two values differ, frames may be reordered."""
    reorder: float = 0.0
    """Probability that a frame gets an additional delay, so that later ones overtake it."""
    bytes_per_second: float = 0.0
    """Bandwidth limit; 0 means none."""
    is_cut: bool = False
    """Whether all frames are dropped. Both ends still see an open connection."""

    def __post_init__(self) -> None:
        for name in ("loss", "duplicate", "reorder"):
            value = getattr(self, name)
            if not 0 <= value <= 1:
                raise ConfigurationError(f"{name} is {value}: it must be a probability from 0 to 1")
        for name in ("delay_min", "delay_max", "bytes_per_second"):
            value = seconds_of(getattr(self, name))
            if not (isinstance(value, int | float) and 0 <= value < math.inf):
                raise ConfigurationError(f"{name} is {value}: it must be a number of at least 0")
        if seconds_of(self.delay_min) > seconds_of(self.delay_max):
            raise ConfigurationError(
                f"delay_min ({self.delay_min}) is greater than delay_max ({self.delay_max})"
            )


_HARMLESS = Leak()


class LeakCounts(msgspec.Struct, frozen=True, kw_only=True):
    """Counters of the frames of one direction since its start."""

    sent: int = 0
    """Frames that entered this direction."""
    delivered: int = 0
    """Frames that this direction passed on, including duplicates."""
    lost: int = 0
    """Frames dropped at random."""
    cut: int = 0
    """Frames dropped because the direction was cut."""
    overflowed: int = 0
    """Frames dropped because too many bytes were delayed already."""
    duplicated: int = 0
    """Frames that were duplicated."""
    delayed: int = 0
    """Frames and copies that were delayed, for any reason."""
    reordered: int = 0
    """Frames and copies that were delayed so that later ones overtake them."""

    def plus(self, other: "LeakCounts") -> "LeakCounts":
        """Return the sum of these counters and those of `other`."""
        mine = msgspec.structs.astuple(self)
        others = msgspec.structs.astuple(other)
        names = self.__struct_fields__
        return LeakCounts(**{name: a + b for name, a, b in zip(names, mine, others, strict=True)})


class LeakyDirection:
    """Applies a `Leak` to the frames of one direction.

    `forward` is called with the frames that pass; the list is never empty. `changed` is called on
    the event loop when the last delayed frame has left, or when `is_full` has changed.
    """

    def __init__(
        self,
        random: Random,
        leak: Leak,
        *,
        forward: Callable[[list[bytes]], None],
        changed: Callable[[], None],
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._random = random
        self._leak = leak
        self._is_harmless = leak == _HARMLESS
        self._forward = forward
        self._changed = changed
        # A heap of the delayed frames: (delivery time, sequence number, frame). The sequence number
        # keeps frames with equal times in order.
        self._held: list[tuple[float, int, bytes]] = []
        self._held_bytes = 0
        self._numbers = itertools.count()
        self._timer: asyncio.TimerHandle | None = None
        self._timer_due = math.inf
        # The time at which all earlier frames will have been transmitted at `bytes_per_second`.
        self._bandwidth_free_at = 0.0
        self._is_full = False
        self._sent = 0
        self._delivered = 0
        self._lost = 0
        self._cut = 0
        self._overflowed = 0
        self._duplicated = 0
        self._delayed = 0
        self._reordered = 0

    @property
    def leak(self) -> Leak:
        """The current faults. A change applies to later frames; a cut also drops delayed ones."""
        return self._leak

    @leak.setter
    def leak(self, leak: Leak) -> None:
        self._leak = leak
        self._is_harmless = leak == _HARMLESS
        if leak.is_cut:
            self._cut += self.drop()

    @property
    def is_holding(self) -> bool:
        """Whether delayed frames are waiting."""
        return bool(self._held)

    @property
    def is_full(self) -> bool:
        """Whether delayed bytes exceeded the high-water mark and are not yet below the low one."""
        return self._is_full

    def is_transmitting(self, now: float) -> bool:
        """Whether the bandwidth limit still delays a frame."""
        return self._bandwidth_free_at > now

    def counts(self) -> LeakCounts:
        """Return the counters."""
        return LeakCounts(
            sent=self._sent,
            delivered=self._delivered,
            lost=self._lost,
            cut=self._cut,
            overflowed=self._overflowed,
            duplicated=self._duplicated,
            delayed=self._delayed,
            reordered=self._reordered,
        )

    def take(self, frames: list[bytes]) -> None:
        """Drop, delay or forward the frames."""
        leak = self._leak
        self._sent += len(frames)
        if leak.is_cut:
            self._cut += len(frames)
            return
        if self._is_harmless:
            self._delivered += len(frames)
            self._forward(frames)
            return
        now = self._loop.time()
        passing: list[bytes] = []
        for frame in frames:
            for due in self.draw_arrivals(now, len(frame)):
                if due <= now:
                    passing.append(frame)
                else:
                    self._hold(due, frame)
        self._arm_timer()
        if passing:
            self._delivered += len(passing)
            self._forward(passing)

    def draw_arrivals(self, now: float, size_bytes: int) -> list[float]:
        """Return when each copy of a frame passes: no time if it is lost, two if duplicated."""
        return [self._draw_due(now, size_bytes) for _ in range(self._draw_copies(self._leak))]

    def drop(self) -> int:
        """Drop the delayed frames and return their number."""
        dropped = len(self._held)
        self._held.clear()
        self._arm_timer()
        self._release_bytes(self._held_bytes)
        if dropped:
            self._loop.call_soon(self._changed)
        return dropped

    def _draw_copies(self, leak: Leak) -> int:
        """Return how many copies of a frame pass: 0, 1 or 2."""
        if leak.loss and self._random.random() < leak.loss:
            self._lost += 1
            return 0
        if leak.duplicate and self._random.random() < leak.duplicate:
            self._duplicated += 1
            return 2
        return 1

    def _draw_due(self, now: float, size_bytes: int) -> float:
        """Return the time at which to forward a frame that arrives at `now`."""
        leak = self._leak
        due = now
        if leak.bytes_per_second:
            due = max(now, self._bandwidth_free_at) + size_bytes / leak.bytes_per_second
            self._bandwidth_free_at = due
        if delay_max := seconds_of(leak.delay_max):
            due += self._random.uniform(seconds_of(leak.delay_min), delay_max)
        if leak.reorder and self._random.random() < leak.reorder:
            self._reordered += 1
            due += self._random.uniform(0, max(delay_max, REORDER_SECONDS_MIN))
        return due

    def _hold(self, due: float, frame: bytes) -> None:
        # Always accept a frame if none is held. Otherwise a frame larger than `HELD_BYTES_MAX`
        # could never be delivered.
        if self._held and self._held_bytes + len(frame) > HELD_BYTES_MAX:
            self._overflowed += 1
            return
        self._delayed += 1
        heapq.heappush(self._held, (due, next(self._numbers), frame))
        self._held_bytes += len(frame)
        if self._held_bytes > HIGH_WATER_BYTES and not self._is_full:
            self._is_full = True
            self._loop.call_soon(self._changed)

    def _release_bytes(self, size_bytes: int) -> None:
        self._held_bytes -= size_bytes
        if self._is_full and self._held_bytes < LOW_WATER_BYTES:
            self._is_full = False
            self._loop.call_soon(self._changed)

    def _arm_timer(self) -> None:
        """Set the timer to the time of the first delayed frame."""
        due = self._held[0][0] if self._held else math.inf
        if due == self._timer_due:
            return
        if self._timer is not None:
            self._timer.cancel()
        self._timer_due = due
        self._timer = self._loop.call_at(due, self._release_due) if self._held else None

    def _release_due(self) -> None:
        """Forward all frames whose time has come, in one list."""
        # The event loop may run a timer early by up to its clock's resolution.
        now = max(self._loop.time(), self._timer_due)
        frames: list[bytes] = []
        while self._held and self._held[0][0] <= now:
            frames.append(heapq.heappop(self._held)[2])
        self._timer_due = math.inf
        self._timer = None
        self._arm_timer()
        self._release_bytes(sum(map(len, frames)))
        self._delivered += len(frames)
        if not self._held:
            self._loop.call_soon(self._changed)
        self._forward(frames)


class LeakyStatistics(msgspec.Struct, frozen=True):
    """Counters of both directions of a connection, or of all connections of a network."""

    outgoing: LeakCounts = LeakCounts()
    incoming: LeakCounts = LeakCounts()

    def plus(self, other: "LeakyStatistics") -> "LeakyStatistics":
        """Return the sum of these counters and those of `other`."""
        return LeakyStatistics(
            self.outgoing.plus(other.outgoing), self.incoming.plus(other.incoming)
        )


class LeakySocket:
    """A `Transport` that wraps another connection and applies faults to its frames.

    It behaves like a real connection on a bad network:

    - `close` waits until delayed frames have left; `abort` drops them.
    - The end of the connection is reported only after all delayed incoming frames have been
      delivered. While the incoming direction is cut, the end is not reported, so the connection
      seems open until `heal`.

    Make and use it on the event loop of its connection. To put faults under remote calls, pass a
    `LeakyNetwork` as `network=` to `liferaft.serve` or `liferaft.connect`: it wraps each connection
    in a `LeakySocket`. See docs/guides/testing/network-faults-in-tests.md.

    Args:
        transport: an open connection that is not started yet, such as one from
            `SystemNetwork.connect`. From now on, only this socket may use it.
        random: chooses the frames that are dropped, delayed, duplicated or reordered. The same seed
            gives the same faults for the same sequence of frames.
        outgoing: the faults of the frames that this side sends; by default none. `Leak(loss=0.2,
            delay_max=0.05)` drops a fifth of them, and delays the others by up to 50 ms.
        incoming: the faults of the frames that this side receives; by default none.
        ended: called once with this socket, when it can neither carry frames nor call its receiver
            any longer.

    Raises:
        RuntimeError: if no event loop is running.

    Examples:
        >>> import asyncio, random
        >>> from liferaft import Leak, LeakySocket, SystemNetwork
        >>> from liferaft.types import Address
        >>> async def main():
        ...     network = SystemNetwork()
        ...     accepted = asyncio.Queue()
        ...     address = Address("tcp", "127.0.0.1", 0)
        ...     listener = await network.listen(address, accepted.put_nowait)
        ...     inner = await network.connect(listener.address)
        ...     leaky = LeakySocket(inner, random.Random(7), outgoing=Leak(loss=0.2))
        ...     for _ in range(100):
        ...         leaky.send(b"ping")
        ...     print(leaky.statistics().outgoing.lost, "of 100 frames dropped")
        ...     for end in (await accepted.get(), leaky):
        ...         end.abort()
        ...         await end.wait_closed()
        ...     await listener.close()
        >>> asyncio.run(main())
        25 of 100 frames dropped
    """

    def __init__(
        self,
        transport: Transport,
        random: Random,
        *,
        outgoing: Leak | None = None,
        incoming: Leak | None = None,
        ended: Callable[["LeakySocket"], None] | None = None,
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._transport = transport
        self._on_ended = ended
        self._outgoing = LeakyDirection(
            Random(random.getrandbits(64)),
            outgoing or Leak(),
            forward=self._send_inner,
            changed=self._settle,
        )
        self._incoming = LeakyDirection(
            Random(random.getrandbits(64)),
            incoming or Leak(),
            forward=self._deliver,
            changed=self._settle,
        )
        self._receiver: Receiver | None = None
        # Whether this side has called `close` or `abort`.
        self._is_closed_here = False
        # Whether the wrapped connection has ended.
        self._is_connection_ended = False
        # Whether the receiver's `connection_closed` has been called.
        self._is_ended = False
        self._progress_timer: asyncio.TimerHandle | None = None
        self._reason: LiferaftError | None = None
        self._is_connection_paused = False
        self._is_pause_reported = False

    @property
    def certificate(self) -> Certificate | None:
        """The verified certificate of the other end, None if it has shown none."""
        return self._transport.certificate

    @property
    def peer(self) -> str:
        """The address of the other end, for log lines and errors."""
        return self._transport.peer

    @property
    def is_closed(self) -> bool:
        """Whether this side closed the connection or its end was reported."""
        return self._is_closed_here or self._is_ended

    @property
    def outgoing(self) -> Leak:
        """Faults of sent frames; may be changed at any time."""
        return self._outgoing.leak

    @outgoing.setter
    def outgoing(self, leak: Leak) -> None:
        self._outgoing.leak = leak

    @property
    def incoming(self) -> Leak:
        """Faults of received frames; may be changed at any time."""
        return self._incoming.leak

    @incoming.setter
    def incoming(self, leak: Leak) -> None:
        self._incoming.leak = leak
        # If the peer closed the connection while incoming frames were cut, the receiver has not
        # been told. `_settle` tells it once the cut has ended.
        self._loop.call_soon(self._settle)

    def cut(self, *, outgoing: bool = True, incoming: bool = True) -> None:
        """Drop all frames in the given directions, while the connection seems open.

        Args:
            outgoing: whether to drop the frames that this side sends.
            incoming: whether to drop the frames that it receives.
        """
        self._set_cut(True, outgoing=outgoing, incoming=incoming)

    def heal(self, *, outgoing: bool = True, incoming: bool = True) -> None:
        """End a cut in the given directions. Frames that were sent during the cut are lost.

        Args:
            outgoing: whether to end the cut of sent frames.
            incoming: whether to end the cut of received frames.
        """
        self._set_cut(False, outgoing=outgoing, incoming=incoming)

    def reset(self) -> None:
        """Break the connection, like a router that restarts; the same as `abort`."""
        self.abort()

    def statistics(self) -> LeakyStatistics:
        """Count the frames and their faults since the socket was made.

        Returns:
            The counters of both directions.
        """
        return LeakyStatistics(self._outgoing.counts(), self._incoming.counts())

    # The methods of Transport.

    def start(self, receiver: Receiver) -> None:
        """Begin to deliver frames; called once.

        Args:
            receiver: gets the frames that pass the incoming faults, and the end of the connection.
        """
        self._receiver = receiver
        self._transport.start(self)

    def send(self, frame: Sendable, *, is_urgent: bool = False) -> None:
        """Send a frame through the faults of the outgoing direction.

        This never blocks. On a closed connection the frame is lost.

        Args:
            frame: the bytes of one message. They arrive whole or not at all.
            is_urgent: whether to `flush` afterwards.
        """
        if not self.is_closed:
            # Copy the frame, because the sender may reuse its buffers while the frame is delayed.
            self._outgoing.take([joined(frame)])
            self._schedule_progress()
        if is_urgent:
            self.flush()

    def limit_frames(self, bytes_max: int) -> None:
        """Set the size limit of the wrapped connection.

        Args:
            bytes_max: the size of the largest frame that it accepts.
        """
        self._transport.limit_frames(bytes_max)

    def restrict(self, frame_bytes_max: int) -> None:
        """Let the wrapped connection spend little on its peer, until `limit_frames`.

        Args:
            frame_bytes_max: the size of the largest frame that it accepts meanwhile.
        """
        self._transport.restrict(frame_bytes_max)

    def use_large_batches(self) -> None:
        """Let the wrapped connection prefer few large reads and writes."""
        self._transport.use_large_batches()

    def prefer(self) -> None:
        """Deliver received frames before those of the listener's other connections."""
        self._transport.prefer()

    def flush(self) -> None:
        """Write the queued frames now, except those that a fault delays."""
        self._transport.flush()

    def close(self) -> None:
        """Close the connection after delayed frames have left."""
        if not self.is_closed:
            self._is_closed_here = True
            self._incoming.drop()
            self._close_when_drained()
            self._loop.call_soon(self._settle)

    def abort(self) -> None:
        """Close the connection at once and drop delayed frames."""
        self._is_closed_here = True
        self._incoming.drop()
        self._outgoing.drop()
        self._transport.abort()
        self._loop.call_soon(self._settle)

    async def wait_closed(self) -> None:
        """Wait until the inner connection is closed."""
        await self._transport.wait_closed()

    # The methods of Receiver: callbacks of the inner connection.

    def frames_received(self, frames: list[bytes]) -> None:
        """Pass arrived frames through the faults of the incoming direction.

        Args:
            frames: the frames that the wrapped connection has received.
        """
        if not self.is_closed:
            self._incoming.take(frames)
            self._schedule_progress()

    def connection_closed(self, reason: LiferaftError | None) -> None:
        """Record the end of the wrapped connection. The receiver may be notified later.

        Args:
            reason: the error that has ended it, or None if this side has closed it.
        """
        self._is_connection_ended = True
        self._reason = reason
        self._outgoing.drop()
        self._settle()

    def bytes_received(self) -> None:
        """Forward the callback, unless the incoming direction is cut."""
        if self._receiver is not None and not self.is_closed and not self.incoming.is_cut:
            self._receiver.bytes_received()

    def frame_is_slow(self) -> None:
        """Forward the callback, unless the incoming direction is cut."""
        if self._receiver is not None and not self.is_closed and not self.incoming.is_cut:
            self._receiver.frame_is_slow()

    def sending_paused(self) -> None:
        """Record that the inner connection has too many unsent bytes."""
        self._is_connection_paused = True
        self._settle()

    def sending_resumed(self) -> None:
        """Record that the inner connection can send again."""
        self._is_connection_paused = False
        self._settle()

    # Internals.

    def _send_inner(self, frames: list[bytes]) -> None:
        for frame in frames:
            self._transport.send(frame)

    def _deliver(self, frames: list[bytes]) -> None:
        assert self._receiver is not None, "the inner connection was started with the receiver"
        self._receiver.frames_received(frames)

    def _set_cut(self, is_cut: bool, *, outgoing: bool, incoming: bool) -> None:
        if outgoing:
            self.outgoing = msgspec.structs.replace(self.outgoing, is_cut=is_cut)
        if incoming:
            self.incoming = msgspec.structs.replace(self.incoming, is_cut=is_cut)

    def _schedule_progress(self) -> None:
        """Report progress regularly while the bandwidth limit delays a frame.

        A real connection delivers such a frame in parts, and its receiver tells the sender so.
        Neither end must seem dead meanwhile.
        """
        if self._progress_timer is None and self._is_transmitting():
            self._progress_timer = self._loop.call_later(SLOW_FRAME_INTERVAL, self._report_progress)

    def _is_transmitting(self) -> bool:
        now = self._loop.time()
        is_sending = self._outgoing.is_holding and self._outgoing.is_transmitting(now)
        return is_sending or self._incoming.is_transmitting(now)

    def _report_progress(self) -> None:
        self._progress_timer = None
        if not self._is_ended and self._is_transmitting():
            self.bytes_received()
            self.frame_is_slow()
            self._schedule_progress()

    def _settle(self) -> None:
        """Finish a pending close, and report an end or a change of backpressure to the receiver."""
        self._close_when_drained()
        if self._is_ended or self._receiver is None:
            return
        if self._is_connection_ended and self._is_end_visible():
            self._is_ended = True
            self._notify_owner()
            self._receiver.connection_closed(None if self._is_closed_here else self._reason)
        elif not self.is_closed:
            self._report_pressure(self._receiver)

    def _close_when_drained(self) -> None:
        if not self._is_closed_here or self._outgoing.is_holding:
            return
        self._transport.close()
        if self._receiver is None:
            # The inner connection was never started, so it will not call `connection_closed`.
            self._notify_owner()

    def _is_end_visible(self) -> bool:
        """Whether the receiver may learn now that the inner connection has ended."""
        if self._is_closed_here or not isinstance(self._reason, ConnectionLost):
            return True
        return not self._incoming.leak.is_cut and not self._incoming.is_holding

    def _notify_owner(self) -> None:
        on_ended, self._on_ended = self._on_ended, None
        if on_ended is not None:
            on_ended(self)

    def _report_pressure(self, receiver: Receiver) -> None:
        is_paused = self._is_connection_paused or self._outgoing.is_full
        if is_paused == self._is_pause_reported:
            return
        self._is_pause_reported = is_paused
        if is_paused:
            receiver.sending_paused()
        else:
            receiver.sending_resumed()


class Leaks(msgspec.Struct, frozen=True):
    """The faults of both directions of a connection, as seen from this side."""

    outgoing: Leak
    incoming: Leak

    @property
    def is_cut(self) -> bool:
        """Whether a direction is cut. No new connection can be made then."""
        return self.outgoing.is_cut or self.incoming.is_cut


class LeakyNetwork:
    """A `Network` that wraps another one and applies faults to all of its connections.

    Settings for a peer apply to the outgoing connections to that peer's address. Accepted
    connections are not matched to a peer address, so only the settings for all connections apply to
    them.

    The random generator of each connection depends on `seed` and the number of the connection: the
    same connections, made in the same order, have the same faults again.
    """

    def __init__(
        self,
        inner: Network,
        *,
        seed: int,
        outgoing: Leak | None = None,
        incoming: Leak | None = None,
    ) -> None:
        self._inner = inner
        self._seed = seed
        self._numbers = itertools.count(1)
        self._leaks = Leaks(outgoing or Leak(), incoming or Leak())
        self._leaks_by_peer: dict[Address, Leaks] = {}
        # The open connections in order of creation, with the address they were connected to.
        self._transports: dict[LeakySocket, Address | None] = {}
        self._statistics_of_ended = LeakyStatistics()
        self._changed = asyncio.Event()

    @property
    def transports(self) -> tuple[LeakySocket, ...]:
        """The open connections in order of creation."""
        return tuple(self._transports)

    def set(
        self,
        *,
        outgoing: Leak | None = None,
        incoming: Leak | None = None,
        peer: Address | None = None,
    ) -> None:
        """Change the faults of all connections, or of those to `peer`, including later ones.

        A direction that is not given stays unchanged.
        """

        def change(leaks: Leaks) -> Leaks:
            return Leaks(outgoing or leaks.outgoing, incoming or leaks.incoming)

        self._change(change, peer)

    def cut(self, peer: Address, *, outgoing: bool = True, incoming: bool = True) -> None:
        """Drop all frames on connections to `peer`, and let no new connection to it succeed."""
        self._change(_cutter(True, outgoing=outgoing, incoming=incoming), peer)

    def heal(self, peer: Address, *, outgoing: bool = True, incoming: bool = True) -> None:
        """End a cut of `peer` in the given directions."""
        self._change(_cutter(False, outgoing=outgoing, incoming=incoming), peer)

    def cut_all(self, *, outgoing: bool = True, incoming: bool = True) -> None:
        """Drop all frames on all connections."""
        self._change(_cutter(True, outgoing=outgoing, incoming=incoming), None)

    def heal_all(self, *, outgoing: bool = True, incoming: bool = True) -> None:
        """End all cuts in the given directions."""
        self._change(_cutter(False, outgoing=outgoing, incoming=incoming), None)

    def reset_all(self) -> None:
        """Break all open connections. New ones can be made at once."""
        for transport in self.transports:
            transport.reset()

    def statistics(self) -> LeakyStatistics:
        """Return the counters of all connections, including closed ones."""
        total = self._statistics_of_ended
        for transport in self._transports:
            total = total.plus(transport.statistics())
        return total

    # The methods of Network.

    async def connect(self, address: Address) -> Transport:
        """Connect to the listener at `address`.

        While the peer is cut, this waits for `heal`, because a real connection attempt would get no
        answer either. Use `asyncio.timeout`.
        """
        while self._leaks_of(address).is_cut:
            await self._changed.wait()
        return self._wrap(await self._inner.connect(address), address)

    async def listen(self, address: Address, accept: Callable[[Transport], None]) -> Listener:
        """Call `accept` with each new connection, until the listener is closed."""
        return await self._inner.listen(
            address, lambda transport: accept(self._wrap(transport, None))
        )

    def _leaks_of(self, peer: Address | None) -> Leaks:
        if peer is None:
            return self._leaks
        return self._leaks_by_peer.get(peer, self._leaks)

    def _wrap(self, transport: Transport, peer: Address | None) -> LeakySocket:
        leaks = self._leaks_of(peer)
        leaky = LeakySocket(
            transport,
            Random(f"{self._seed} {next(self._numbers)}"),
            outgoing=leaks.outgoing,
            incoming=leaks.incoming,
            ended=self._forget,
        )
        self._transports[leaky] = peer
        return leaky

    def _forget(self, transport: LeakySocket) -> None:
        del self._transports[transport]
        self._statistics_of_ended = self._statistics_of_ended.plus(transport.statistics())

    def _change(self, change: Callable[[Leaks], Leaks], peer: Address | None) -> None:
        if peer is None:
            self._leaks = change(self._leaks)
            self._leaks_by_peer = {p: change(leaks) for p, leaks in self._leaks_by_peer.items()}
        else:
            self._leaks_by_peer[peer] = change(self._leaks_of(peer))
        for transport, connected_to in self._transports.items():
            if peer is None or peer == connected_to:
                leaks = self._leaks_of(connected_to)
                transport.outgoing = leaks.outgoing
                transport.incoming = leaks.incoming
        # Wake the waiting `connect` calls; later ones wait for the next change.
        self._changed.set()
        self._changed = asyncio.Event()


def _cutter(is_cut: bool, *, outgoing: bool, incoming: bool) -> Callable[[Leaks], Leaks]:
    def change(leaks: Leaks) -> Leaks:
        return Leaks(
            msgspec.structs.replace(leaks.outgoing, is_cut=is_cut) if outgoing else leaks.outgoing,
            msgspec.structs.replace(leaks.incoming, is_cut=is_cut) if incoming else leaks.incoming,
        )

    return change
