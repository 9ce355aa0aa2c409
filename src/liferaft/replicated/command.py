"""The format of commands in the log: a fixed header, then a body.

    kind      1 byte    1 open a session, 2 call methods, 3 only advance log time,
                        4 change the active code, 5 name the replicas that have the right state
    session   16 bytes  kind 1: the client session. Kind 2 has its sessions in the body, and here
                        the headroom of the volumes (`cluster.space`): the byte 1, a uint64 and
                        zeros. Only zeros if the headroom is ample, and in the other kinds
    wall_now  8 bytes   float64, the leader's wall clock in seconds since 1970
    reading   8 bytes   uint64, the leader's monotonic clock in microseconds, for log time
    seed      8 bytes   uint64, for random numbers
    body      the rest  in MessagePack. Kind 2: an array of one or more pairs, each with a client
                        session and that client's `Call` frame; kind 4, and kind 1 while no code is
                        active: a `cluster.upgrades.active_code.ActiveCode`; kind 5: a
                        `cluster.divergence.Verdict`

All numbers are big-endian. A frame is copied into the entry as the client sent it.

An entry of kind 2 has the small commands that all connections have sent between two cycles of the
driver. They share the header, and the work of Raft and of the log. So an index alone does not
identify a command: see `command_name`.
"""

import struct
from collections.abc import Sequence
from enum import IntEnum
from typing import Final

import msgspec

from liferaft.errors import InvariantViolated
from liferaft.rpc.wire.frames import Call

_HEADER: Final = struct.Struct(">B16sdQQ")
HEADER_BYTES: Final = _HEADER.size
NO_SESSION: Final = bytes(16)
_HEADROOM: Final = struct.Struct(">?q7x")

SessionCall = tuple[bytes, Call]
"""A client session, and a command of that client."""

_decode_calls: Final = msgspec.msgpack.Decoder(list[SessionCall]).decode
_ARRAY_16: Final = b"\xdc"
_PAIR: Final = b"\x92"

LARGE_COMMAND_BYTES: Final = 1024 * 1024
"""The node avoids copying commands of this size or larger on the event loop."""

COPIED_BYTES_MAX: Final = 2 * 1024
"""Below this size, copying a body is faster than making a memory view of it."""


class CommandKind(IntEnum):
    """The kind of an entry for the state machine."""

    OPEN_SESSION = 1
    CALL = 2
    TIME = 3
    CODE = 4
    VERDICT = 5


_CALL: Final = int(CommandKind.CALL)  # Looking up a member of an enum is slow in Python 3.11.


class Envelope(msgspec.Struct, frozen=True, gc=False):
    """The header of an entry and its body. `calls` is empty unless the kind is `CALL`."""

    kind: int
    session: bytes
    wall_now: float
    reading: int
    seed: int
    body: bytes | memoryview
    calls: list[SessionCall]
    headroom_bytes: int | None = None


def pack(
    kind: CommandKind,
    *,
    session: bytes = NO_SESSION,
    wall_now: float,
    reading: int,
    seed: int,
    body: bytes = b"",
    headroom_bytes: int | None = None,
) -> bytes:
    """Return the data of an entry. Only the kind `CALL` stores `headroom_bytes`."""
    if headroom_bytes is not None and kind == _CALL:
        session = _HEADROOM.pack(True, headroom_bytes)
    return _HEADER.pack(kind, session, wall_now, reading, seed) + body


def pieces_of_calls(calls: Sequence[tuple[bytes, bytes]]) -> list[bytes]:
    """Return the body for pairs of a session and a `Call` frame, in pieces that must be joined.

    The caller joins them with the header, so that each frame is copied only once.
    """
    pieces = [_ARRAY_16, len(calls).to_bytes(2)]
    for session, frame in calls:
        pieces += _PAIR, msgspec.msgpack.encode(session), frame
    return pieces


def unpack(data: bytes) -> Envelope:
    """Return the header and the body of an entry.

    Raises `InvariantViolated` if the entry cannot be decoded. The checksums of the log were
    correct, and leaders accept only calls that can be decoded. So only a different version of
    liferaft can have written such an entry.
    """
    try:
        kind, session, wall_now, reading, seed = _HEADER.unpack_from(data)
    except struct.error:
        raise InvariantViolated(
            f"an entry of {len(data)} bytes is too short for a command"
        ) from None
    body = data[HEADER_BYTES:] if len(data) < COPIED_BYTES_MAX else memoryview(data)[HEADER_BYTES:]
    try:
        calls = _decode_calls(body) if kind == _CALL else []
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise InvariantViolated(f"an entry contains no valid call: {error}") from error
    if kind == _CALL and session != NO_SESSION:
        _, headroom_bytes = _HEADROOM.unpack(session)
        return Envelope(kind, NO_SESSION, wall_now, reading, seed, body, calls, headroom_bytes)
    return Envelope(kind, session, wall_now, reading, seed, body, calls)


def command_name(index: int, position: int, count: int) -> str:
    """Return the name of a command for log lines and for `--skip-entry`.

    The only command of entry 7 is "7". If the entry has several commands, they are "7.1", "7.2" and
    so on. `position` begins at 0, and `count` is the number of commands in the entry.
    """
    return f"{index}.{position + 1}" if count > 1 else str(index)
