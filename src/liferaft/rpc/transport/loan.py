"""`SocketLoan`: the event loop lends an idle socket to a thread.

Passing a call to the event loop and its reply back costs more than the rest of a small call. So a
thread that makes or serves one call after another uses the socket itself. The loop does not read
from the socket meanwhile, and takes it back whenever it needs it.

The thread holds `lock` only for system calls that do not block, and waits without it. It consumes
only a complete frame that it can handle. Everything else stays in the socket for the loop.

With TLS, the loan includes the `TlsSession`, which the lock protects too. A record can be decrypted
only once, so the data that the thread does not consume stays in the session instead of the socket.
"""

import asyncio
import os
import select
import socket
import threading
from collections.abc import Callable
from typing import Final

from liferaft.rpc.transport.descriptors import close_on_fork
from liferaft.rpc.transport.frames import HEADER_BYTES, Sendable, joined, pack_header
from liferaft.rpc.transport.tls_session import TlsSession

WAIT: Final = 0.002
"""Seconds that a thread waits for a frame. For slower calls, changing threads matters little."""

IDLE_MAX: Final = 0.01
"""The loop ends a loan that has received no frame during one interval of this many seconds. So the
frames that no thread waits for, such as a cancellation, are read after at most two intervals."""

STREAK: Final = 3
"""A socket is lent after this many quick calls in a row. A loan costs about as much as one call."""

LENT_BYTES_MAX: Final = 16 * 1024
"""Larger frames go through the event loop."""


class SocketLoan:
    """A second descriptor of a connected socket. The loop's thread creates the loan and ends it.

    `on_end` is called with the bytes that the thread could not write; with `tls` they are already
    encrypted. It is called with None if an interrupted thread may have written a part of a frame,
    or lost a TLS record. If the thread holds the lock for more than `lock_timeout` seconds (-1
    means no limit), the loan ends with None too. After None, the loop must not use `tls`.
    """

    def __init__(
        self,
        descriptor: int,
        on_end: Callable[[bytes | None], None],
        lock_timeout: float,
        tls: TlsSession | None = None,
    ) -> None:
        self.lock: Final = threading.Lock()
        self.has_left_input = False
        """Whether data, or the end of the connection, was still unread when the loan ended."""
        self._socket = socket.socket(fileno=os.dup(descriptor))
        self._socket.setblocking(False)
        self._socket_closed = close_on_fork(self._socket.fileno())
        self._poll = select.poll()
        self._poll.register(self._socket, select.POLLIN)
        self._on_end = on_end
        self._lock_timeout = lock_timeout
        self._tls = tls
        self._unsent = b""
        # True during steps that must not be separated. A `KeyboardInterrupt` leaves it set.
        self._is_inconsistent = False
        self._has_ended = False
        self._was_used = True
        self._loop = asyncio.get_running_loop()
        self._timer = self._loop.call_later(IDLE_MAX, self._check_idle)

    # Methods for the thread. All but `wait` need the lock, and `wait` must not block with it.

    @property
    def is_usable(self) -> bool:
        """Whether the thread may still use the socket."""
        if self._has_ended or self._is_inconsistent or self._unsent:
            return False
        # The end of TLS may have been read with the last frame, and `wait` does not show it then.
        return self._tls is None or not self._tls.has_ended

    def wait(self, seconds: float = WAIT) -> bool:
        """Wait until something has arrived, or the peer has closed the socket."""
        return bool(self._poll.poll(1000 * seconds))

    def write(self, frame: Sendable) -> None:
        """Send a frame. The loop sends what the socket does not take now."""
        assert self._unsent == b"", "one frame is written after each check of `is_usable`"
        data = pack_header(len(frame)) + joined(frame)
        # An interrupt may lose a record, or hide how much `send` has written.
        self._is_inconsistent = True
        if self._tls is not None:
            data = self._tls.encrypt(data)
        try:
            self._unsent = data[self._socket.send(data) :]
        except OSError:
            self._unsent = data  # The loop gets the error, too.
        self._is_inconsistent = False

    def peek(self) -> bytes | None:
        """Return the received frame if there is exactly one, without consuming it."""
        if not self.is_usable:
            return None
        if self._tls is None:
            data = self._receive(socket.MSG_PEEK)
        else:
            self._is_inconsistent = True  # An interrupt may lose a record.
            self._tls.decrypt(self._receive())
            self._is_inconsistent = False
            data = self._tls.received
        frame = data[HEADER_BYTES:]
        return frame if frame and data[:HEADER_BYTES] == pack_header(len(frame)) else None

    def consume(self, frame: bytes) -> None:
        """Remove the frame that `peek` has returned."""
        self._was_used = True
        if self._tls is None:
            self._socket.recv(HEADER_BYTES + len(frame))
        else:
            self._tls.received = b""

    def _receive(self, flags: int = 0) -> bytes:
        try:
            return self._socket.recv(LENT_BYTES_MAX, flags)
        except OSError:
            return b""  # Nothing has arrived, or the loop will find that the connection has ended.

    # Methods for the event loop.

    def end(self) -> None:
        """Take the socket back. May be called again."""
        if self._has_ended:
            return
        is_locked = self.lock.acquire(timeout=self._lock_timeout)
        self._has_ended = True
        self.has_left_input = self._has_input()
        self._socket_closed()
        self._socket.close()
        if is_locked:
            self.lock.release()
        self._timer.cancel()
        is_intact = is_locked and not self._is_inconsistent
        self._on_end(self._unsent if is_intact else None)

    def _has_input(self) -> bool:
        poll = select.poll()  # The thread may be in `wait`, and two threads cannot share a poll.
        poll.register(self._socket, select.POLLIN)
        return bool(poll.poll(0)) or (self._tls is not None and not self._tls.is_idle)

    def _check_idle(self) -> None:
        if self._was_used:
            self._was_used = False
            self._timer = self._loop.call_later(IDLE_MAX, self._check_idle)
        else:
            self.end()
