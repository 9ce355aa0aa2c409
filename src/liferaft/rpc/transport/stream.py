"""`StreamTransport`: one connected socket, TCP or Unix, as a `Transport`.

The class is the `asyncio.Protocol` of the socket, or of its `TlsStream`. Besides framing, it
batches writes and limits what the peer can consume.

Writes are batched to save system calls while keeping latency low. The frames that are sent in one
iteration of the event loop are written together at its end, in groups of `FRAMES_PER_WRITE_MAX`, so
that the peer can start on the first group early. Large frames are written separately, because
joining would copy them. The first frame after a socket read is written at once if exactly one frame
was sent between the last two reads. That pattern means that the client waits for each reply, so no
further frames are expected.

Limits for the peer:

- Until `start` is called, the socket is read only once. A peer that sends more must wait when the
  kernel's buffers are full.
- A frame that has begun must arrive at `KEPT_BYTES_PER_SECOND` or faster; otherwise the connection
  is closed.
- If many frames arrive at once, most of them wait for `fairness.FairScheduler`, and the socket is
  not read until they have been delivered.
- A server stops reading from a client that does not read its replies. If the client reads more
  slowly than that rate, the connection is closed. A client keeps reading even if its own write
  buffer is full, because the connection would deadlock if both ends stopped reading.
- All connections of one listener share a memory limit for incomplete frames (`fairness.Budget`),
  and one for unsent replies (`unsent`). Those without access (`restrict`) share a smaller limit for
  incomplete frames, so that they cannot displace the others.
- After `close`, a peer that reads nothing cannot keep the socket open.

`connection_closed` is called once, as the last callback, and never from inside a method of the
connection.
"""

import asyncio
import contextlib
import os
from collections.abc import Callable
from typing import cast

from liferaft.errors import ConnectionLost, LiferaftError, ProtocolError
from liferaft.rpc.transport.accept_loop import AcceptLoop
from liferaft.rpc.transport.address import Address
from liferaft.rpc.transport.base import (
    FRAME_BYTES_MAX,
    HIGH_WATER_BYTES,
    LOW_WATER_BYTES,
    SLOW_FRAME_INTERVAL,
    Receiver,
    Transport,
)
from liferaft.rpc.transport.descriptors import close_on_fork
from liferaft.rpc.transport.fairness import (
    FRAMES_OF_ALL_MAX,
    FRAMES_PER_ROUND_MAX,
    Budget,
    FairScheduler,
)
from liferaft.rpc.transport.frames import FrameSplitter, Sendable, check_frame, pack_header
from liferaft.rpc.transport.line_socket import LineSocket
from liferaft.rpc.transport.tls import Certificate, certificate_of
from liferaft.rpc.transport.tls_session import RECORD_BYTES_MAX
from liferaft.rpc.transport.tls_stream import Handshakes, TlsStream
from liferaft.rpc.transport.unsent import UnsentBudget

FRAME_TIMEOUT = 10.0
"""Seconds by which a frame may fall behind `KEPT_BYTES_PER_SECOND`. The same timeout applies to a
peer that has stopped reading."""

KEPT_BYTES_PER_SECOND = 1024
"""The lowest transfer rate at which a connection stays open."""

UNSEEN_BYTES_MAX = 256 * 1024
"""Bytes that a client may have to read before the server's socket accepts more data. The kernels of
both machines free their buffers in large steps."""

SLOW_FRAME_AFTER = 0.05
"""Seconds after which an incomplete frame is reported as slow. The report must reach the sender
before that repeats a chunk of a stream."""

UNCOUNTED_BYTES_MAX = 16 * 1024
"""Bytes that each connection may hold without being counted in a budget."""

LARGE_FRAMES_MAX = 4
"""The memory budget that a listener's connections share, per direction, in frames of maximum size.
With a budget of one frame, two concurrent transfers of 40 MB caused disconnects."""

SPARE_BYTES = 1024 * 1024
"""Bytes that are added to each memory budget, beyond the space for `LARGE_FRAMES_MAX` frames."""

RESTRICTED_BYTES_MAX = 16 * 1024 * 1024
"""The memory budget for the incomplete frames of a listener's connections without access."""

RESTRICTED_PIECE_BYTES = 4 * 1024
"""A connection without access delivers its data in pieces of this size. Splitting a whole socket
read of tiny frames would take about 10 ms."""

ACCEPTED_HIGH_WATER_BYTES = 128 * 1024
ACCEPTED_LOW_WATER_BYTES = 32 * 1024
"""A server stops reading from a client when its unsent replies exceed the high-water mark, and
resumes below the low-water mark. These marks are lower than a client's, because one megabyte would
hold the replies to 70,000 small calls."""

FRAMES_PER_WRITE_MAX = 8
"""Maximum number of frames in one socket write.

Small batches let client and server work in parallel. With 64 concurrent calls, this limit raised
the throughput from 88,000 to 136,000 calls/s. With 16 concurrent calls, it doubled the throughput.
"""

LARGE_BATCH_FRAMES = 32
"""Maximum number of frames in one socket write on a connection to a replicated object. The limit is
higher than `FRAMES_PER_WRITE_MAX`, because each batch of commands costs a round trip to the
followers and a disk sync on each node."""

JOINED_BYTES_MAX = 64 * 1024
"""Frames above this size get their own write, because copying them into a batch costs more than an
additional system call."""


class StreamShares:
    """The scheduler and the memory budgets that the connections of one listener share."""

    def __init__(self) -> None:
        self.scheduler = FairScheduler()
        bytes_max = LARGE_FRAMES_MAX * FRAME_BYTES_MAX + SPARE_BYTES
        # If incomplete frames exceed the budget, close the connection of the slowest sender first,
        # so that faster senders can complete their frames.
        self.receiving = _receiving_budget(bytes_max)
        self.restricted = _receiving_budget(RESTRICTED_BYTES_MAX)
        self.sending = UnsentBudget(bytes_max)

    def allow(self, frame_bytes_max: int) -> None:
        """Make the budgets fit another size of frames."""
        size_bytes = LARGE_FRAMES_MAX * max(frame_bytes_max, FRAME_BYTES_MAX) + SPARE_BYTES
        self.receiving.bytes_max = size_bytes
        self.sending.bytes_max = size_bytes


def _receiving_budget(bytes_max: int) -> Budget["StreamTransport"]:
    return Budget(
        bytes_max,
        measure=lambda transport: transport.incomplete_bytes,
        priority=lambda transport: transport.receiving_rate,
    )


class StreamTransport(asyncio.Protocol):
    """One connected socket that carries frames; a `Transport`. Made by `tcp` and `unix`.

    `describe` returns the name of the other end when the socket is connected. On the listening
    side, `accept` is called with this transport once it is connected, and `shares` holds the
    listener's scheduler and memory budgets.
    """

    def __init__(
        self,
        *,
        frame_timeout: float,
        describe: Callable[[asyncio.Transport], str],
        accept: Callable[[Transport], None] | None = None,
        shares: StreamShares | None = None,
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._frame_bytes_max = FRAME_BYTES_MAX
        self._frame_timeout = frame_timeout
        self._describe = describe
        self._accept = accept
        self._shares = shares or StreamShares()
        self.budget = self._shares.sending
        self._splitter = FrameSplitter(FRAME_BYTES_MAX)
        self._stream: asyncio.Transport
        self._socket_closed: Callable[[], None] | None = None
        self.peer = ""
        """The address of the other end, for log lines and errors."""
        self.certificate: Certificate | None = None
        """The verified certificate of the other end, None if it has shown none."""
        self._receiver: Receiver | None = None
        self._is_started = False
        self._is_restricted = False
        self._read_count = 0
        # Data that was read before `start`.
        self._early: list[bytes] = []
        # Becomes True on `close`, on `abort`, on invalid data, or when the connection ends.
        self._is_closed = False
        # Why the connection ended; None if this side closed it.
        self._reason: LiferaftError | None = None
        self._lost = asyncio.Event()
        self._is_sending_paused = False
        # Complete frames that wait for the scheduler, in reverse order.
        self._backlog: list[bytes] = []
        self._is_backlog_long = False
        self._written_bytes = 0
        # Headers and frames that were not written yet. A flush is scheduled if there are any.
        self._outgoing: list[bytes | memoryview] = []
        self._buffers_max = 2 * FRAMES_PER_WRITE_MAX
        # The number of frames sent since the last socket read.
        self._sent_count = 0
        # Whether exactly one frame was sent between the last two socket reads.
        self._is_alternating = False
        self._frame_since: float | None = None
        self._frame_timer: asyncio.TimerHandle | None = None
        self._sending_timer: asyncio.TimerHandle | None = None

    @property
    def is_closed(self) -> bool:
        """Whether this side closed the connection or the connection ended."""
        return self._is_closed

    @property
    def incomplete_bytes(self) -> int:
        """Received bytes of the incomplete frame."""
        return 0 if self._is_closed else self._splitter.held_bytes

    @property
    def receiving_rate(self) -> float:
        """Bytes per second at which the incomplete frame arrives."""
        since = self._frame_since
        passed = 0.0 if since is None else self._loop.time() - since
        # Assume that at least 0.1 s have passed. Otherwise a frame that has just begun would have
        # an infinite rate.
        return self._splitter.held_bytes / max(passed, 0.1)

    @property
    def unsent_bytes(self) -> int:
        """Bytes that wait in the write buffer because the peer has not accepted them yet."""
        return 0 if self._lost.is_set() else self._stream.get_write_buffer_size()

    def end_over_budget(self) -> None:
        """Close the connection to free its memory; see `fairness.Holder`."""
        self._fail("closed to free memory, because all connections together exceeded their limit")

    def start(self, receiver: Receiver) -> None:
        """Begin to read and deliver in the next iteration of the event loop; called once."""
        assert not self._is_started, "a connection is started once"
        self._is_started = True
        self._loop.call_soon(self._begin, receiver)

    def send(self, frame: Sendable, *, is_urgent: bool = False) -> None:
        """Send a frame together with the other frames of this iteration, or at once if urgent.

        On a closed connection the frame is lost. Raises `InvalidArgument` if the frame is empty or
        too large. The bytes are not copied and must not change.
        """
        # `frames.encode_header` is inlined here to save a function call per frame.
        length = len(frame)
        if not 0 < length <= self._frame_bytes_max:
            check_frame(frame, self._frame_bytes_max)
        if self._is_closed:
            return
        header = pack_header(length)
        self._sent_count += 1
        outgoing = self._outgoing
        if isinstance(frame, bytes):
            if not outgoing:
                is_awaited = is_urgent or (self._is_alternating and self._sent_count == 1)
                if is_awaited and length <= JOINED_BYTES_MAX:
                    self._write_one(header + frame)
                    return
                self._loop.call_soon(self.flush)
            outgoing.append(header)
            outgoing.append(frame)
        else:
            if not outgoing:
                self._loop.call_soon(self.flush)
            outgoing += (header, *frame.buffers)
        # A large frame gets its own write anyway, and the budget must see it before the next query.
        if is_urgent or length > JOINED_BYTES_MAX or len(outgoing) >= self._buffers_max:
            self.flush()

    def replace_receiver(self, receiver: Receiver) -> None:
        """Deliver all further events of a connection that has begun to another receiver."""
        self._receiver = receiver

    def detach(self, frame_bytes_max: int) -> LineSocket | None:
        """Give an idle connection to a thread, and end this transport; None if that fails."""
        self.flush()
        if self._is_closed or self.unsent_bytes or self._backlog or self._splitter.is_inside_frame:
            return None
        tls = self._stream.session if isinstance(self._stream, TlsStream) else None
        try:
            line = LineSocket(self._stream.get_extra_info("socket").fileno(), tls, frame_bytes_max)
        except OSError:
            return None  # The process has no free descriptor.
        self.abort()
        return line

    def limit_frames(self, bytes_max: int) -> None:
        """See `Transport`."""
        self._frame_bytes_max = max(bytes_max, FRAME_BYTES_MAX)
        self._splitter.frame_bytes_max = bytes_max
        self._shares.allow(bytes_max)
        self._shares.restricted.forget(self)
        self._is_restricted = False

    def restrict(self, frame_bytes_max: int) -> None:
        """See `Transport`."""
        self._splitter.frame_bytes_max = frame_bytes_max
        self._is_restricted = True

    def use_large_batches(self) -> None:
        """See `Transport`."""
        self._buffers_max = 2 * LARGE_BATCH_FRAMES

    def prefer(self) -> None:
        """See `Transport`."""
        if not self._lost.is_set():
            self._shares.scheduler.preferred.add(self)

    def flush(self) -> None:
        """Write all frames that `send` has queued to the socket."""
        waiting = self._outgoing
        if waiting:
            self._outgoing = []
            if sum(map(len, waiting)) <= JOINED_BYTES_MAX:
                self._write_one(b"".join(waiting))
            else:
                self._write_large(waiting)

    def close(self) -> None:
        """Close the connection after all sent frames have left.

        If the peer accepts no data for `frame_timeout` seconds, the unsent frames are dropped.
        """
        if self._is_closed:
            return
        self._is_closed = True
        self.flush()
        self._stream.close()
        if self._stream.get_write_buffer_size():
            self._watch_sending()

    def abort(self) -> None:
        """Close the connection at once and drop unsent frames."""
        self._is_closed = True
        self._outgoing.clear()
        # asyncio's transport raises if it is aborted after it has closed by itself.
        if not self._lost.is_set():
            self._stream.abort()

    async def wait_closed(self) -> None:
        """Wait until the socket is closed."""
        await self._lost.wait()

    # Callbacks of the asyncio transport.

    def connection_made(self, stream: asyncio.BaseTransport) -> None:
        """Store the transport, and pass an accepted connection to the listener."""
        # uvloop's transports have the methods of asyncio.Transport, but do not derive from it.
        self._stream = cast("asyncio.Transport", stream)
        if (socket := stream.get_extra_info("socket")) is not None:
            self._socket_closed = close_on_fork(socket.fileno())
        is_accepted = self._accept is not None
        self._stream.set_write_buffer_limits(
            high=ACCEPTED_HIGH_WATER_BYTES if is_accepted else HIGH_WATER_BYTES,
            low=ACCEPTED_LOW_WATER_BYTES if is_accepted else LOW_WATER_BYTES,
        )
        self.peer = self._describe(self._stream)
        self.certificate = certificate_of(stream)
        if self._accept is not None:
            self._accept(self)

    def data_received(self, data: bytes) -> None:
        """Deliver the frames that are now complete; before `start`, store the data."""
        if self._receiver is None:
            # Pause here, not in `connection_made`: uvloop starts reading after that callback even
            # if the callback paused reading.
            self._stream.pause_reading()
            self._early.append(data)
            return
        if self._is_restricted and len(data) > RESTRICTED_PIECE_BYTES:
            self._receive_in_pieces(data)
            return
        self._read_count += 1
        self._is_alternating = self._sent_count == 1
        self._sent_count = 0
        try:
            frames = self._splitter.feed(data)
        except ProtocolError as error:
            self._fail(str(error))
            return
        held_bytes = self._splitter.held_bytes
        # Empty data stands for a part of a TLS record.
        if data and not held_bytes:
            self._frame_since = None
        else:
            if frames or self._frame_since is None:
                self._watch_frame()
            if held_bytes > UNCOUNTED_BYTES_MAX:
                shares = self._shares
                budget = shares.restricted if self._is_restricted else shares.receiving
                budget.note(self)
        if not frames:
            self._receiver.bytes_received()
            return
        if self._is_restricted:
            self._receiver.frames_received(frames)  # Frames in the backlog take memory.
        elif self._backlog or not self._shares.scheduler.is_served_at_once(len(frames), self):
            self._add_to_backlog(frames)
        else:
            self._receiver.frames_received(frames)

    def eof_received(self) -> None:
        """Close the connection, because the protocol does not use half-closed connections."""
        self._end(self._loss_reason(None))
        self._stream.abort()

    def pause_writing(self) -> None:
        """Handle unsent bytes above the high-water mark."""
        self._is_sending_paused = True
        if self._accept is not None:
            self._pause_reading()
        self._watch_sending()
        if self._receiver is not None and not self._is_closed:
            self._receiver.sending_paused()

    def resume_writing(self) -> None:
        """Handle unsent bytes below the low-water mark."""
        self._is_sending_paused = False
        if self._sending_timer is not None and not self._is_closed:
            self._sending_timer.cancel()
        self._resume_reading()
        if self._receiver is not None and not self._is_closed:
            self._receiver.sending_resumed()

    def connection_lost(self, exc: Exception | None) -> None:
        """Release everything and report the end of the connection."""
        if self._socket_closed is not None:
            self._socket_closed()
        self._stop_timers()
        self._outgoing.clear()
        is_closed_here = self._is_closed and self._reason is None
        self._end(self._loss_reason(exc))
        # Free the memory now: other objects may keep a reference to this connection.
        self._splitter.drop()
        self._lost.set()
        shares = self._shares
        shares.scheduler.forget(self)
        shares.scheduler.preferred.discard(self)
        shares.receiving.forget(self)
        shares.restricted.forget(self)
        shares.sending.forget(self)
        if is_closed_here:
            self._backlog.clear()
        if self._receiver is not None:
            self._report_end(self._receiver)

    # Internals.

    def _begin(self, receiver: Receiver) -> None:
        self._receiver = receiver
        try:
            self._deliver_early(receiver)
        finally:
            if self._lost.is_set():
                self._report_end(receiver)
            else:
                self._resume_reading()

    def _report_end(self, receiver: Receiver) -> None:
        """Deliver the frames that are still in the backlog, and report the end."""
        backlog = self._backlog[::-1]
        self._backlog = []
        try:
            if backlog:
                receiver.frames_received(backlog)
        finally:
            self._receiver = None  # It refers to this transport, which would be a cycle.
            receiver.connection_closed(self._reason)

    def _deliver_early(self, receiver: Receiver) -> None:
        """Pass the data and any `sending_paused` event from before `start` to the receiver."""
        early, self._early = self._early, []
        if self._is_closed and self._reason is None:
            return
        if self._is_sending_paused:
            receiver.sending_paused()
        for data in early:
            self.data_received(data)

    def _receive_in_pieces(self, data: bytes) -> None:
        """Deliver until the receiver closes the connection. After access, deliver the rest."""
        start = 0
        while start < len(data) and not self._is_closed:
            stop = start + RESTRICTED_PIECE_BYTES if self._is_restricted else len(data)
            self.data_received(data[start:stop])
            start = stop

    def _add_to_backlog(self, frames: list[bytes]) -> None:
        """Queue the frames after those that already wait for the scheduler."""
        self._backlog = frames[::-1] + self._backlog
        has_large_batches = self._buffers_max == 2 * LARGE_BATCH_FRAMES
        if has_large_batches and len(self._backlog) <= FRAMES_OF_ALL_MAX:
            self._shares.scheduler.wait(self, batch=len(self._backlog))
            return
        self._shares.scheduler.wait(self)
        if len(self._backlog) > FRAMES_PER_ROUND_MAX:
            self._is_backlog_long = True
            self._pause_reading()

    def deliver_next(self, count: int) -> bool:
        """Deliver up to `count` frames to the receiver; return whether more are waiting.

        `fairness.FairScheduler` calls this at most once per round.
        """
        if self._is_closed or self._receiver is None:
            # If the peer closed the connection, `_report_end` delivers the remaining frames.
            return False
        backlog = self._backlog
        frames = backlog[: -count - 1 : -1]
        del backlog[-count:]
        if not backlog and self._is_backlog_long:
            self._is_backlog_long = False
            self._resume_reading()
        self._receiver.frames_received(frames)
        return bool(self._backlog)

    def _pause_reading(self) -> None:
        if not self._stream.is_closing():
            self._stream.pause_reading()

    def _resume_reading(self) -> None:
        """Read from the socket again, unless too many received frames or unsent replies wait."""
        if self._receiver is not None and not self._is_held() and not self._stream.is_closing():
            self._stream.resume_reading()

    def _is_held(self) -> bool:
        return self._is_backlog_long or (self._is_sending_paused and self._accept is not None)

    def _write_large(self, waiting: list[bytes | memoryview]) -> None:
        small: list[bytes | memoryview] = []
        for piece in waiting:
            if len(piece) <= JOINED_BYTES_MAX:
                small.append(piece)
            else:
                if small:
                    self._write_one(b"".join(small))
                self._write_one(piece)
                small.clear()
        if small:
            self._write_one(b"".join(small))

    def _write_one(self, data: bytes | memoryview) -> None:
        stream = self._stream
        if stream.is_closing():
            return
        self._written_bytes += len(data)
        stream.write(data)
        is_accepted = self._accept is not None
        if is_accepted and stream.get_write_buffer_size() > UNCOUNTED_BYTES_MAX:
            self._shares.sending.note(self)

    def _fail(self, what: str) -> None:
        """Close the connection because of the peer's behaviour."""
        self._end(ProtocolError(f"{self.peer}: {what}"))
        self.abort()

    def _end(self, reason: LiferaftError) -> None:
        """Record the reason why the connection has ended, unless there is one already."""
        if not self._is_closed:
            self._is_closed = True
            self._reason = reason

    def _loss_reason(self, error: Exception | None) -> ConnectionLost:
        if error is not None:
            loss = ConnectionLost(f"the connection to {self.peer} broke: {error}")
            # The frames of a failed write refer to its data, and to this transport.
            loss.__cause__ = error.with_traceback(None)
            return loss
        within = " in the middle of a frame" if self._splitter.is_inside_frame else ""
        return ConnectionLost(f"{self.peer} closed the connection{within}")

    def _stop_timers(self) -> None:
        for timer in (self._frame_timer, self._sending_timer):
            if timer is not None:
                timer.cancel()

    def _watch_frame(self) -> None:
        """Record when the incomplete frame began. One timer serves all frames of the connection."""
        self._frame_since = now = self._loop.time()
        if self._frame_timer is None and not self._is_closed:
            self._check_frame_in(SLOW_FRAME_AFTER, read_at=now)

    def _check_frame_in(self, seconds: float, *, read_at: float) -> None:
        self._frame_timer = self._loop.call_later(
            seconds, self._check_frame, self._frame_since, self._read_count, read_at
        )

    def _check_frame(
        self, since_before: float | None, read_count_before: int, read_at: float
    ) -> None:
        """Close the connection if the incomplete frame is too slow, or tell the receiver of it."""
        self._frame_timer = None
        if self._frame_since is None or self._is_closed:
            return
        now = self._loop.time()
        if self._is_held():
            self._frame_since = now  # The delay is not the peer's.
        if self._read_count != read_count_before:
            read_at = now
        # TLS delivers nothing of a record before all of it has arrived.
        unseen_bytes = RECORD_BYTES_MAX if isinstance(self._stream, TlsStream) else 0
        moved_bytes = self._splitter.held_bytes + unseen_bytes
        if now - self._frame_since >= self._frame_timeout + moved_bytes / KEPT_BYTES_PER_SECOND:
            self._fail(f"a frame arrived at less than {KEPT_BYTES_PER_SECOND} bytes per second")
        elif self._frame_since != since_before:
            self._check_frame_in(SLOW_FRAME_AFTER, read_at=read_at)
        else:
            self._check_frame_in(SLOW_FRAME_INTERVAL, read_at=read_at)
            # A sender whose bytes no longer arrive must notice that, and connect again.
            if now - read_at < self._frame_timeout and self._receiver is not None:
                self._receiver.frame_is_slow()

    def _progress(self) -> tuple[int, int]:
        """Return how many bytes have left this process, and how often it has received some."""
        return self._written_bytes - self._stream.get_write_buffer_size(), self._read_count

    def _watch_sending(self) -> None:
        """Close the connection if the peer neither accepts nor sends data for too long."""
        seconds = self._frame_timeout
        if self._accept is not None and not self._is_closed:
            # A server reads nothing meanwhile, so it does not hear from a slow client.
            seconds += UNSEEN_BYTES_MAX / KEPT_BYTES_PER_SECOND
        if self._sending_timer is not None:
            self._sending_timer.cancel()
        self._sending_timer = self._loop.call_later(
            seconds, self._check_sending, self._progress(), seconds
        )

    def _check_sending(self, before: tuple[int, int], seconds: float) -> None:
        taken_bytes, read_count = self._progress()
        taken_bytes_before, read_count_before = before
        if taken_bytes > taken_bytes_before or read_count > read_count_before:
            self._watch_sending()
        else:
            self._fail(f"the peer accepted no data for {seconds:.1f} s")


_listening: dict[Address, int] = {}
"""The address of each open listener, and the id of its process: a forked child has no listener."""


def advice_for_used(address: Address) -> str:
    """Return the message for an address at which a server listens already."""
    other = "port" if address.kind == "tcp" else "path"
    if _listening.get(address) == os.getpid():
        return (
            f"{address} is in use by an earlier server of this process: call its stop(), or choose"
            f" another {other}"
        )
    return f"{address} is in use by another process: stop it or choose another {other}"


class StreamListener:
    """A `Listener` on the sockets of asyncio servers."""

    def __init__(
        self,
        servers: list[asyncio.Server | AcceptLoop],
        address: Address,
        handshakes: Handshakes | None = None,
    ) -> None:
        self.address = address
        self._handshakes = handshakes
        self._servers = servers
        self._sockets_closed = [
            close_on_fork(each.fileno()) for server in servers for each in server.sockets
        ]
        _listening[address] = os.getpid()

    async def close(self) -> None:
        """Stop accepting and free the address. Connections that `accept` has got stay open."""
        _listening.pop(self.address, None)
        for server in self._servers:
            await stop_accepting(server)
        for closed in self._sockets_closed:
            closed()
        if self._handshakes is not None:
            await self._handshakes.close()


async def stop_accepting(server: asyncio.Server | AcceptLoop) -> None:
    """Close the listening sockets. Accepted connections stay open.

    asyncio creates the transport of an accepted connection in a task. If the server is closed
    before this task runs, the task fails and leaves the connection open, so the client waits until
    the garbage collector closes the socket (Python issue 109564, fixed in late 3.13 versions).
    """
    loop = asyncio.get_running_loop()
    with contextlib.suppress(NotImplementedError):  # Windows: this event loop has no readers
        for listening in server.sockets:
            loop.remove_reader(listening.fileno())
    await asyncio.sleep(0)  # let the tasks of accepted connections start
    server.close()
    # Do not use Server.wait_closed: since Python 3.12 it also waits for accepted connections.
    # uvloop closes the sockets in the next iteration of its loop.
    await asyncio.sleep(0)
