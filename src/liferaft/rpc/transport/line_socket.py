"""`LineSocket`: a connection that has left its event loop for good, so that a thread can use it.

The loop connects and runs the TLS handshake as usual, and then gives the socket away
(`StreamTransport.detach`). Only `wait` and `flush` block. One thread at a time may use the socket,
except that any thread may call `shut_down`.
"""

import contextlib
import os
import select
import socket
from collections import deque
from typing import Final

from liferaft.errors import ProtocolError
from liferaft.rpc.transport.descriptors import close_on_fork
from liferaft.rpc.transport.frames import FrameSplitter, Sendable, pack_header
from liferaft.rpc.transport.tls_session import TlsSession
from liferaft.system.arrivals import HAS_ARRIVALS

READ_BYTES: Final = 64 * 1024
"""The size of a read. Each read allocates this much, and the C library is slow above 128 KiB."""

PIECE_BYTES: Final = 256 * 1024
"""A large frame is encrypted and written in pieces of this size."""


def can_detach_sockets() -> bool:
    """Return whether a socket can pass from the event loop to a thread.

    On Windows, the loop keeps a read pending on each socket. gevent's sockets belong to one thread.
    """
    return HAS_ARRIVALS and socket.socket.__module__ == "socket"


class LineSocket:
    """A second descriptor of a connected socket, with its encryption. Raises `OSError`."""

    def __init__(self, descriptor: int, tls: TlsSession | None, frame_bytes_max: int) -> None:
        self._socket = socket.socket(fileno=os.dup(descriptor))
        self.descriptor: Final = self._socket.fileno()
        self._socket_closed = close_on_fork(self.descriptor)
        self._socket.setblocking(False)
        self._tls = tls
        self._splitter = FrameSplitter(frame_bytes_max)
        self.has_more = False
        """Whether the last `receive` may have left data in the socket."""
        self.unsent_bytes = 0
        """The rest of the frame that has left only in part, or 0."""
        # The bytes that the socket has not taken, and the pieces that are not encrypted yet.
        self._unsent: bytes | memoryview = b""
        self._pieces: deque[memoryview] = deque()
        readable = select.poll()
        readable.register(self.descriptor, select.POLLIN)
        self.wait: Final = readable.poll
        """Waits for input, at most for the given milliseconds. The result is true if there is."""

    def __del__(self) -> None:
        # The event loop may have ended before the last thread has left the socket.
        if hasattr(self, "_socket"):
            self.close()

    @property
    def is_inside_frame(self) -> bool:
        """Whether a frame has arrived only in part."""
        return self._splitter.is_inside_frame

    def send(self, frame: Sendable) -> bool:
        """Begin to send a frame, and return whether all of it has left; see `send_rest`."""
        header = pack_header(len(frame))
        if type(frame) is bytes and len(frame) <= PIECE_BYTES:
            data = header + frame
            if self._write(data if self._tls is None else self._tls.encrypt(data)):
                return True
            self.unsent_bytes = len(self._unsent)
            return False
        for buffer in (header, frame) if isinstance(frame, bytes) else (header, *frame.buffers):
            view = memoryview(buffer)
            self._pieces += (view[at : at + PIECE_BYTES] for at in range(0, len(view), PIECE_BYTES))
        return self.send_rest()

    def send_rest(self) -> bool:
        """Write as much as the socket takes, and return whether nothing is left."""
        is_done = not self._unsent or self._write(self._unsent)
        while is_done and self._pieces:
            piece = self._pieces.popleft()
            is_done = self._write(piece if self._tls is None else self._tls.encrypt(piece))
        self.unsent_bytes = len(self._unsent) + sum(map(len, self._pieces))
        return is_done

    def flush(self, seconds: float) -> bool:
        """Send the rest of a frame. Return False if the socket takes nothing for this long."""
        writable = select.poll()
        writable.register(self.descriptor, select.POLLOUT)
        while not self.send_rest():
            if not writable.poll(1000 * seconds):
                return False
        return True

    def receive(self) -> list[bytes] | None:
        """Read once. Return the complete frames, or None if the line has ended or is invalid."""
        try:
            data = self._socket.recv(READ_BYTES)
            self.has_more = len(data) == READ_BYTES
            if not data:
                return None
            if (tls := self._tls) is not None:
                tls.decrypt(data)
                if tls.has_ended:
                    return None
                data, tls.received = tls.received, b""
            return self._splitter.feed(data)
        except BlockingIOError:
            self.has_more = False
            return []
        except (OSError, ProtocolError):
            return None

    def shut_down(self) -> None:
        """End the connection, and wake the thread that waits at it."""
        with contextlib.suppress(OSError):  # It has ended already.
            self._socket.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        """Free the descriptor, which no thread may use any more. May be called again."""
        self._socket_closed()
        self._socket.close()
        self.unsent_bytes = 0
        self._unsent = b""
        self._pieces.clear()

    def _write(self, data: bytes | memoryview) -> bool:
        try:
            sent_bytes = self._socket.send(data)
        except BlockingIOError:
            sent_bytes = 0
        except OSError:
            # The frame is lost, and the reader of the socket finds that it has ended.
            sent_bytes = len(data)
            self._pieces.clear()
            self.shut_down()
        is_done = sent_bytes == len(data)
        self._unsent = b"" if is_done else memoryview(data)[sent_bytes:]
        return is_done
