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

    `run` accepts arbitrary bytes and may raise the `declared` errors. Any other exception,
    including `Broken`, is a bug. `examples` are valid inputs that seed the corpus. Inputs longer
    than `input_bytes_max` are not tried.
    """

    name: str
    run: Callable[[bytes], None]
    declared: tuple[type[Exception], ...]
    examples: Callable[[], Iterable[bytes]]
    input_bytes_max: int = 4096

    def try_on(self, data: bytes) -> None:
        """Run a target on one input; suppress declared errors, and raise all others."""
        try:
            self.run(data)
        except self.declared:
            return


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
