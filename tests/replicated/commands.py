"""Commands in the format of the log, for tests of the state machine."""

from typing import Any

import msgspec

from liferaft.raft.types import Entry, EntryKind
from liferaft.replicated.command import NO_SESSION, CommandKind, pack, pieces_of_calls
from liferaft.replicated.log_time import MICROSECONDS
from liferaft.rpc.wire.codec import decode_frame, encode
from liferaft.rpc.wire.frames import Call, Failure, Frame, Reply

ALICE = b"a" * 16
BOB = b"b" * 16


class Log:
    """Makes the entries of a log, one after the other.

    `clock` is the leader's monotonic clock in seconds. `term` is the term of the following entries.
    """

    def __init__(self) -> None:
        self.last_index = 0
        self.term = 1

    def opening(self, session: bytes, *, clock: float = 100.0) -> Entry:
        return self._entry(CommandKind.OPEN_SESSION, session=session, clock=clock)

    def time(self, *, clock: float) -> Entry:
        return self._entry(CommandKind.TIME, clock=clock)

    def call(
        self,
        session: bytes,
        number: int,
        method: str,
        *arguments: Any,
        acked_below: int = 1,
        object_name: str = "Book",
        clock: float = 100.0,
        wall_now: float = 100.0,
        seed: int = 7,
    ) -> Entry:
        frame = encode_call(number, method, *arguments, acked_below=acked_below, name=object_name)
        return self.calls((session, frame), clock=clock, wall_now=wall_now, seed=seed)

    def calls(
        self,
        *calls: tuple[bytes, bytes],
        clock: float = 100.0,
        wall_now: float = 100.0,
        seed: int = 7,
    ) -> Entry:
        """Return one entry for several pairs of a session and a result of `encode_call`."""
        body = b"".join(pieces_of_calls(calls))
        return self._entry(CommandKind.CALL, clock=clock, wall_now=wall_now, seed=seed, body=body)

    def _entry(
        self,
        kind: CommandKind,
        *,
        clock: float,
        session: bytes = NO_SESSION,
        wall_now: float = 100.0,
        seed: int = 0,
        body: bytes = b"",
    ) -> Entry:
        data = pack(
            kind,
            session=session,
            wall_now=wall_now,
            reading=round(clock * MICROSECONDS),
            seed=seed,
            body=body,
        )
        self.last_index += 1
        return Entry(term=self.term, index=self.last_index, kind=EntryKind.COMMAND, data=data)


def encode_call(
    number: int, method: str, *arguments: Any, acked_below: int = 1, name: str = "Book"
) -> bytes:
    """Return the frame of a client's call."""
    raw = msgspec.Raw(encode(arguments))
    return encode(Call(number, acked_below, name, method, None, raw))


def _frame_in(answer: bytes | list[bytes]) -> Frame:
    """Decode a reply, or the only reply of an entry."""
    (reply,) = answer if isinstance(answer, list) else [answer]
    return decode_frame(reply)


def result_of(answer: bytes | list[bytes]) -> Any:
    """Return the result in a `Reply`."""
    frame = _frame_in(answer)
    assert isinstance(frame, Reply), frame
    return msgspec.msgpack.decode(frame.result)


def failure_of(answer: bytes | list[bytes]) -> Failure:
    """Return the `Failure` in a reply."""
    frame = _frame_in(answer)
    assert isinstance(frame, Failure), frame
    return frame
