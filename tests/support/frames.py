"""Frames as bytes, for tests that write to a socket or a splitter themselves."""

from liferaft.rpc.transport.frames import encode_header


def encode_frame(frame: bytes, frame_bytes_max: int) -> bytes:
    """Return the frame with its length prefix; raises like `check_frame`."""
    return encode_header(frame, frame_bytes_max) + frame
