"""The format of a command in the log: a fixed header, then the bytes that the client sent.

    kind      1 byte    1 open a session, 2 call a method, 3 only advance log time,
                        4 change the active code, 5 name the replicas that have the right state
    session   16 bytes  the client session (zeros for kinds 3 to 5)
    wall_now  8 bytes   float64, the leader's wall clock in seconds since 1970
    reading   8 bytes   uint64, the leader's monotonic clock in microseconds, for log time
    seed      8 bytes   uint64, for the command's random numbers
    frame     the rest  kind 2: the client's `Call` frame, unchanged; kind 4, and kind 1 while no
                        code is active: a `cluster.upgrades.active_code.ActiveCode` in MessagePack;
                        kind 5: a `cluster.divergence.Verdict` in MessagePack

All numbers are big-endian. The frame is not decoded on its way from the client's socket to the
disk, the peers and the state machine.

The fields before the seed are the *prefix*. Calls of one session that the leader proposes together
have the same prefix, so each node processes it only once.
"""

import struct
from enum import IntEnum
from random import Random
from typing import Final

import msgspec

from liferaft.errors import InvariantViolated

_HEADER: Final = struct.Struct(">B16sdQQ")
HEADER_BYTES: Final = _HEADER.size
_PREFIX: Final = struct.Struct(">B16sdQ")
PREFIX_BYTES: Final = _PREFIX.size
SEED_BYTES: Final = HEADER_BYTES - PREFIX_BYTES
NO_SESSION: Final = bytes(16)


LARGE_COMMAND_BYTES: Final = 1024 * 1024
"""The node avoids copying commands of this size or larger on the event loop."""

COPIED_BYTES_MAX: Final = 2 * 1024
"""Below this size, copying a frame is faster than making a memory view of it."""


class CommandKind(IntEnum):
    """The kind of a command."""

    OPEN_SESSION = 1
    CALL = 2
    TIME = 3
    CODE = 4
    VERDICT = 5


class Command(msgspec.Struct, frozen=True, gc=False):
    """A command with its undecoded frame."""

    kind: int
    session: bytes
    wall_now: float
    reading: int
    seed: int
    frame: bytes | memoryview


def pack(
    kind: CommandKind,
    *,
    session: bytes,
    wall_now: float,
    reading: int,
    seed: int,
    frame: bytes = b"",
) -> bytes:
    """Return the command in the format of the log."""
    return _HEADER.pack(kind, session, wall_now, reading, seed) + frame


def pack_batch(
    kind: CommandKind,
    *,
    session: bytes,
    wall_now: float,
    reading: int,
    random: Random,
    frames: list[bytes],
) -> list[bytes]:
    """Return one command for each frame, all with the same prefix and with random seeds."""
    prefix, bits = _PREFIX.pack(kind, session, wall_now, reading), 8 * SEED_BYTES
    return [prefix + random.getrandbits(bits).to_bytes(SEED_BYTES) + frame for frame in frames]


def unpack(data: bytes) -> Command:
    """Return the command in an entry.

    Raises `InvariantViolated` if the entry contains no command. The checksums of the log were
    correct, so only a different version of liferaft can have written such an entry.
    """
    try:
        kind, session, wall_now, reading, seed = _HEADER.unpack_from(data)
    except struct.error:
        raise InvariantViolated(
            f"an entry of {len(data)} bytes is too short for a command"
        ) from None
    frame = data[HEADER_BYTES:] if len(data) < COPIED_BYTES_MAX else memoryview(data)[HEADER_BYTES:]
    return Command(kind, session, wall_now, reading, seed, frame)
