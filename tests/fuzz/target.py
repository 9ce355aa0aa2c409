"""Fuzz targets, and the division of one input into several pieces."""

import struct
from collections.abc import Callable, Iterable

import msgspec

_LENGTH = struct.Struct(">H")

PIECES_MAX = 64
"""More pieces would slow down an input without reaching new code."""


class Broken(Exception):
    """A target found that a parser violates one of its invariants."""


class Target(msgspec.Struct, frozen=True):
    """One parser of untrusted bytes.

    `run` accepts arbitrary bytes, and any exception that it raises is a bug. It catches the errors
    with which the parser refuses an input, but only around the step that may raise them. A later
    check often fails with the same class of error, and that failure must not look like a refusal.

    `examples` seed the corpus. Inputs longer than `input_bytes_max` are not tried.
    """

    name: str
    run: Callable[[bytes], None]
    examples: Callable[[], Iterable[bytes]]
    input_bytes_max: int = 4096


def pieces(data: bytes) -> list[bytes]:
    """Reverse `join`; split any other bytes into arbitrary non-empty pieces."""
    found: list[bytes] = []
    position = 0
    while position + _LENGTH.size <= len(data) and len(found) < PIECES_MAX:
        (length,) = _LENGTH.unpack_from(data, position)
        position += _LENGTH.size
        piece = data[position : position + length]
        if piece:
            found.append(piece)
        position += length
    return found


def join(parts: Iterable[bytes]) -> bytes:
    """Return the parts as one input; each is shorter than 64 KiB."""
    return b"".join(_LENGTH.pack(len(part)) + part for part in parts)
