"""`TlsStream`: TLS between a plain socket of the event loop and a `StreamTransport`.

The event loop could run TLS itself, but it could not pass that state to a thread (`line_socket`).

After the handshake, the stream behaves like a plain socket. It has no write buffer of its own, so
the socket's limits apply. After `abort` it no longer uses the session, so a thread can take it.
"""

import asyncio
from collections.abc import Callable
from typing import Any, Final, cast

from liferaft.rpc.transport import descriptors
from liferaft.rpc.transport.tls_session import TlsSession

HANDSHAKE_TIMEOUT: Final = 10.0
"""Time limit of the TLS handshake, in seconds.

A handshake takes seconds if round trips take 300 ms and packets are lost, or if hundreds of clients
return at once after a failover. A client whose handshake is abandoned begins another one, which
adds to the load. So the limit only frees the sockets of peers that have stopped.
"""

HANDSHAKE_BYTES_MAX: Final = 32 * 1024
"""Bytes that a client may send during the handshake. A certificate takes about 1 KiB."""

HANDSHAKES_MAX: Final = 1024
"""Maximum number of unfinished handshakes of one listener. A process finishes a few hundred in a
second, so honest clients stay below it even if each needs a round trip of that length."""

HANDSHAKES_MIN: Final = 8
"""Unfinished handshakes that a listener allows even if connections use all their descriptors."""

STEPS_AT_ONCE_MAX: Final = 8
"""Messages of handshakes that a listener processes in one iteration of the event loop. A thousand
at once would block a node for four seconds, which is enough for an election."""


class TlsStream(asyncio.Protocol, asyncio.Transport):
    """The protocol of a socket, and the transport of `inner`.

    `inner` gets no callback unless the handshake succeeds. A listener passes its `handshakes`.
    """

    def __init__(
        self, inner: asyncio.Protocol, session: TlsSession, handshakes: "Handshakes | None" = None
    ) -> None:
        super().__init__()
        self.session = session
        """Exists until the socket is closed."""
        self._inner = inner
        self._handshakes = handshakes
        self._loop = asyncio.get_running_loop()
        self._created_at = self._loop.time()
        self._socket: asyncio.Transport
        self._socket_closed: Callable[[], None] | None = None
        self._handshake_timer: asyncio.TimerHandle | None = None
        self._handshake_ended = asyncio.Event()
        self._handshake_error: Exception | None = None
        self.handshake_bytes = 0
        """The bytes that have arrived during the handshake."""
        self._is_established = False
        self._is_reading_paused = False
        self._is_lost = False

    async def wait_handshake(self) -> Exception | None:
        """Return None when the handshake has succeeded, or its error when the socket is closed.

        The error is an `ssl.SSLError`, a `TimeoutError`, or the error of the socket.
        """
        await self._handshake_ended.wait()
        return self._handshake_error

    def _write_records(self, records: bytes) -> None:
        """Send bytes that the session has already encrypted."""
        if records and not self._socket.is_closing():
            self._socket.write(records)

    # The transport of `inner`.

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Encrypt and send."""
        # Write all records at once. A write may call `pause_writing`, in which `inner` may write.
        self._write_records(self.session.encrypt(data))
        if self.session.error is not None:
            self.abort()

    def close(self) -> None:
        """Announce the end of TLS, and close the socket after all records have left.

        This does not wait for the peer's answer, because a frozen peer never answers.
        """
        if not self._socket.is_closing():
            self._write_records(self.session.close())
            self._socket.close()

    def abort(self) -> None:
        """Close the socket at once. Does not use the session, which a thread may still hold."""
        # asyncio's transport raises if it is aborted after it has closed by itself.
        if not self._is_lost:
            self._socket.abort()

    def pause_reading(self) -> None:
        """Deliver nothing until `resume_reading`."""
        self._is_reading_paused = True
        self._socket.pause_reading()

    def resume_reading(self) -> None:
        """Deliver again, beginning with the data that was decrypted but not delivered."""
        self._is_reading_paused = False
        self._socket.resume_reading()
        if not self.session.is_idle:
            # Deliver later: the caller may be inside `send`, and does not expect a callback.
            self._loop.call_soon(self._deliver)

    def is_closing(self) -> bool:
        """Return whether the socket is closing or closed."""
        return self._socket.is_closing()

    def get_write_buffer_size(self) -> int:
        """Return the number of encrypted bytes that wait for the socket."""
        return self._socket.get_write_buffer_size()

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Set the socket's marks for `pause_writing` and `resume_writing`."""
        self._socket.set_write_buffer_limits(high=high, low=low)

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Return "peercert", or information about the socket."""
        if name == "peercert":
            return self.session.peer_certificate
        return self._socket.get_extra_info(name, default)

    # Callbacks of the socket.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Begin the handshake."""
        # uvloop's transports have the methods of asyncio.Transport, but do not derive from it.
        self._socket = cast("asyncio.Transport", transport)
        if (socket := transport.get_extra_info("socket")) is not None:
            # `inner` registers the socket too, but only after the handshake.
            self._socket_closed = descriptors.close_on_fork(socket.fileno())
        self._handshake_timer = self._loop.call_later(HANDSHAKE_TIMEOUT, self._time_out)
        if self._handshakes is None:
            self._continue_handshake(b"")  # The client sends the first message.
        else:
            self._handshakes.add(self)

    def data_received(self, data: bytes) -> None:
        """Continue the handshake, or decrypt and deliver."""
        if self._is_established:
            self.session.decrypt(data)
            if data and self.session.is_idle and self._may_deliver():
                # On a slow connection a record takes seconds, and the peer must not seem dead.
                self._inner.data_received(b"")
            else:
                self._deliver()
        elif self._handshakes is None or self._handshakes.admit(self):
            self._continue_handshake(data)
        elif self.handshake_bytes + len(data) > HANDSHAKE_BYTES_MAX:
            self.abort()
        else:
            self._socket.pause_reading()
            self._handshakes.wait(self, data)

    def resume_handshake(self, data: bytes) -> None:
        """Process the bytes that have waited since an earlier iteration of the event loop."""
        if not self._socket.is_closing():
            self._socket.resume_reading()
            self._continue_handshake(data)

    def eof_received(self) -> None:
        """Treat the end of the socket as the end of TLS, because a killed peer announces none.

        An attacker can forge this end, but cannot shorten a frame with it: frames have a length.
        """
        if self._is_established:
            self.session.has_ended = True
            self._deliver()
        self.abort()

    def pause_writing(self) -> None:
        """Pass the event to `inner`."""
        if self._is_established:
            self._inner.pause_writing()

    def resume_writing(self) -> None:
        """Pass the event to `inner`."""
        if self._is_established:
            self._inner.resume_writing()

    def connection_lost(self, exc: Exception | None) -> None:
        """Report the end to `inner`, or as the error of the handshake."""
        self._is_lost = True
        if self._socket_closed is not None:
            self._socket_closed()
        inner = self._inner
        self._inner = asyncio.Protocol()  # `inner` refers to this stream, which would be a cycle.
        tls_error = self.session.error
        # Free OpenSSL's memory now: an error or a running call may still refer to this stream.
        del self.session
        if self._is_established:
            inner.connection_lost(tls_error or exc)
            return
        if self._loop.time() - self._created_at >= HANDSHAKE_TIMEOUT:
            self._time_out()  # The peer has the same limit, and its timer was first.
        error = tls_error or self._handshake_error or exc
        self._handshake_error = error or ConnectionResetError()
        self._end_handshake()

    # Internals.

    def _continue_handshake(self, records: bytes) -> None:
        self.handshake_bytes += len(records)
        has_succeeded = self.session.continue_handshake(records)
        self._write_records(self.session.take_records())
        if self.session.error is not None:
            # `abort` could drop the alert that tells the peer the reason. The timer still runs.
            self._socket.close()
        elif has_succeeded and not self._socket.is_closing():
            self._is_established = True
            self._end_handshake()
            self._inner.connection_made(self)
            if not self._socket.is_closing():
                self.data_received(b"")  # Data may have arrived with the end of the handshake.
        elif self.session.is_server and self.handshake_bytes > HANDSHAKE_BYTES_MAX:
            self.abort()

    def _time_out(self) -> None:
        message = f"the TLS handshake did not finish within {HANDSHAKE_TIMEOUT:g} s"
        self._handshake_error = TimeoutError(message)
        self.abort()

    def _end_handshake(self) -> None:
        if self._handshake_timer is not None:
            self._handshake_timer.cancel()
        if self._handshakes is not None:
            self._handshakes.discard(self)
        self._handshake_ended.set()

    def _may_deliver(self) -> bool:
        return not self._is_reading_paused and not self._socket.is_closing()

    def _deliver(self) -> None:
        """Pass the decrypted data to `inner`, and then the end if there is one."""
        if self._is_lost:
            return  # asyncio can report the end before a call that `resume_reading` has scheduled.
        session = self.session
        if self._may_deliver() and session.received:
            data = session.received
            session.received = b""
            self._inner.data_received(data)
        # Ask again: `inner` may have closed the stream, or passed the session to a thread.
        if session.has_ended and self._may_deliver():
            self._write_records(session.close())
            if session.error is None:
                self._inner.eof_received()
            self.abort()


class Handshakes:
    """The unfinished handshakes of one listener.

    The server does not know these connections yet, so the listener must limit and close them. It
    drops the oldest first: a real client finishes in one round trip, and connects again if it is
    dropped. While most connections are silent, only these are dropped, so that they cannot displace
    a distant client.
    """

    def __init__(self) -> None:
        # Both have the oldest first. The second has those on which nothing has arrived.
        self._running: dict[TlsStream, None] = {}
        self._silent: dict[TlsStream, None] = {}
        # Received bytes that wait to be processed. While there are any, `_steps` is above zero.
        self._waiting: dict[TlsStream, bytes] = {}
        self._steps = 0
        # These stay here until their sockets are closed.
        self._dropped: set[TlsStream] = set()
        self._is_closed = False

    def add(self, stream: TlsStream) -> None:
        """Register an accepted connection, or abort it if the listener has just closed."""
        self._running[stream] = None
        self._silent[stream] = None
        count = len(self._running)
        if self._is_closed:
            self._drop(stream)
        elif count > HANDSHAKES_MAX or (count > HANDSHAKES_MIN and descriptors.are_used_up()):
            is_mostly_silent = 2 * len(self._silent) > count
            self._drop(next(iter(self._silent if is_mostly_silent else self._running)))

    def admit(self, stream: TlsStream) -> bool:
        """Record that a client has sent something, and return whether to process it now."""
        self._silent.pop(stream, None)
        return not self._waiting and self._take_step()

    def wait(self, stream: TlsStream, data: bytes) -> None:
        """Pass the bytes to `resume_handshake` in a later iteration, in order of arrival."""
        self._waiting[stream] = self._waiting.get(stream, b"") + data

    def _take_step(self) -> bool:
        if not self._steps:
            asyncio.get_running_loop().call_soon(self._begin_iteration)
        self._steps += 1
        return self._steps <= STEPS_AT_ONCE_MAX

    def _begin_iteration(self) -> None:
        self._steps = 0
        while self._waiting and self._take_step():
            stream = next(iter(self._waiting))
            stream.resume_handshake(self._waiting.pop(stream))

    def discard(self, stream: TlsStream) -> None:
        """Forget a connection whose handshake has ended."""
        self._running.pop(stream, None)
        self._silent.pop(stream, None)
        self._waiting.pop(stream, None)
        self._dropped.discard(stream)

    async def close(self) -> None:
        """Abort all unfinished handshakes, and wait until their sockets are closed."""
        self._is_closed = True
        for stream in list(self._running):
            self._drop(stream)
        while self._dropped:
            await next(iter(self._dropped)).wait_handshake()

    def _drop(self, stream: TlsStream) -> None:
        self.discard(stream)
        self._dropped.add(stream)
        stream.abort()
