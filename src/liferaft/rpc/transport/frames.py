"""Framing: each frame in the byte stream has a 4-byte big-endian length before it.

This module does no I/O: `FrameSplitter` takes chunks of any size and returns complete frames.

- The length is checked as soon as it is complete, before memory is allocated for the frame.
- An incomplete frame takes at most one eighth more memory than its received bytes.
- The work is linear in the received bytes, however they are divided into chunks.
- Each chunk is copied once, when it arrives. Joining the chunks of a 60 MB frame at the end would
  block the event loop for longer than a heartbeat interval.
"""

from collections.abc import Sequence
from io import BytesIO
from struct import Struct

from liferaft.errors import InvalidArgument, ProtocolError

HEADER_BYTES = 4

_HEADER = Struct(">I")
_unpack_header = _HEADER.unpack_from
pack_header = _HEADER.pack


class Gathered:
    """A frame that consists of several `buffers`, which are sent without joining them.

    The buffers must not change until the connection has sent them.
    """

    __slots__ = ("_length", "buffers")

    def __init__(self, buffers: Sequence[bytes | memoryview]) -> None:
        self.buffers = tuple(buffers)
        self._length = sum(map(len, self.buffers))

    def __len__(self) -> int:
        """Return the number of bytes."""
        return self._length


Sendable = bytes | Gathered
"""A frame as `Transport.send` takes it. It arrives as `bytes`."""


def joined(frame: Sendable) -> bytes:
    """Return the frame as one `bytes` object."""
    return frame if isinstance(frame, bytes) else b"".join(frame.buffers)


def check_frame(frame: Sendable, frame_bytes_max: int) -> None:
    """Raise `InvalidArgument` if the frame is empty or larger than `frame_bytes_max`.

    The receiver would close the connection because of such a frame, and all other calls on it would
    fail.
    """
    if not 0 < len(frame) <= frame_bytes_max:
        raise InvalidArgument(
            f"a frame must have 1 to {frame_bytes_max} bytes, this one has {len(frame)}"
        )


def encode_header(frame: Sendable, frame_bytes_max: int) -> bytes:
    """Return the length prefix of `frame`; raises like `check_frame`."""
    length = len(frame)
    if not 0 < length <= frame_bytes_max:
        check_frame(frame, frame_bytes_max)
    return pack_header(length)


class FrameSplitter:
    """Splits the byte stream of one direction of a connection into frames.

    `held_bytes` is the number of received bytes of the incomplete frame, including its header.
    """

    __slots__ = ("_frame", "_length", "_partial_header", "frame_bytes_max", "held_bytes")

    def __init__(self, frame_bytes_max: int) -> None:
        self.held_bytes = 0
        self.frame_bytes_max = frame_bytes_max
        # The received bytes of an incomplete header.
        self._partial_header = b""
        # The length of the incomplete frame; 0 until its header is complete.
        self._length = 0
        # The bytes of the incomplete frame that have arrived so far.
        self._frame = BytesIO()

    @property
    def is_inside_frame(self) -> bool:
        """Whether a frame is incomplete."""
        return self.held_bytes > 0

    def feed(self, chunk: bytes) -> list[bytes]:
        """Take the next bytes of the stream and return the frames that are now complete.

        Raises `ProtocolError` if a length is 0 or too large. The position of the next frame is then
        unknown, so the connection must be closed. Complete frames of the same chunk are lost.
        """
        frames: list[bytes] = []
        offset = 0
        if self._length:
            offset = self._complete(chunk, frames)
        elif self._partial_header:
            chunk = self._partial_header + chunk
            self._partial_header = b""
            self.held_bytes = 0
        stop = len(chunk)
        length_max = self.frame_bytes_max
        while stop - offset >= HEADER_BYTES:
            length: int = _unpack_header(chunk, offset)[0]
            if not 0 < length <= length_max:
                raise self._refusal(length)
            frame_start = offset + HEADER_BYTES
            frame_stop = frame_start + length
            if frame_stop > stop:
                self._length = length
                self.held_bytes = HEADER_BYTES + stop - frame_start
                self._frame.write(chunk[frame_start:])
                return frames
            frames.append(chunk[frame_start:frame_stop])
            offset = frame_stop
        if offset < stop:
            self._partial_header = chunk[offset:]
            self.held_bytes = stop - offset
        return frames

    def drop(self) -> None:
        """Drop the incomplete frame, because the stream has ended."""
        self._partial_header = b""
        self._length = 0
        self.held_bytes = 0
        self._frame = BytesIO()

    def _complete(self, chunk: bytes, frames: list[bytes]) -> int:
        """Add bytes of the chunk to the incomplete frame; return how many bytes were used."""
        missing = HEADER_BYTES + self._length - self.held_bytes
        if len(chunk) < missing:
            self._frame.write(chunk)
            self.held_bytes += len(chunk)
            return len(chunk)
        self._frame.write(chunk[:missing])
        frames.append(self._frame.getvalue())  # CPython hands over the buffer without a copy
        self.drop()
        return missing

    def _refusal(self, length: int) -> ProtocolError:
        # A TLS handshake begins with the bytes 0x16 0x03 (RFC 8446, section 5.1).
        hint = ". The other end uses TLS: enable it on both ends" if length >> 16 == 0x1603 else ""
        if length.to_bytes(4, "big") == b"HTTP":
            hint = ". The other end is an HTTP server: use the address of a liferaft server or node"
        return ProtocolError(
            f"received a frame length of {length} bytes; 1 to {self.frame_bytes_max} are allowed"
            f"{hint}"
        )
