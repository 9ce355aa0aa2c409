"""The header of a command and the client's frame are read from the log as they were written."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from liferaft.errors import InvariantViolated
from liferaft.replicated.command import CommandKind, Envelope, pack, unpack
from tests.replicated.commands import ALICE, BOB, Log, encode_call


@pytest.mark.slow
@given(
    session=st.binary(min_size=16, max_size=16),
    wall_now=st.floats(allow_nan=False),
    reading=st.integers(0, 2**64 - 1),
    seed=st.integers(0, 2**64 - 1),
    body=st.binary(),
)
def test_a_packed_command_can_be_unpacked(
    session: bytes, wall_now: float, reading: int, seed: int, body: bytes
) -> None:
    data = pack(
        CommandKind.CODE,
        session=session,
        wall_now=wall_now,
        reading=reading,
        seed=seed,
        body=body,
    )

    assert Envelope(CommandKind.CODE, session, wall_now, reading, seed, body, []) == unpack(data)


def test_an_entry_has_the_sessions_and_the_unchanged_frames() -> None:
    first, second = encode_call(4, "write", "x"), encode_call(9, "erase")
    data = Log().calls((ALICE, first), (BOB, second)).data

    assert b"\xdc\0\2\x92\xc4\x10" + ALICE + first + b"\x92\xc4\x10" + BOB + second == data[41:]
    found = [(session, call.number) for session, call in unpack(data).calls]
    assert [(ALICE, 4), (BOB, 9)] == found


def test_an_entry_that_is_too_short_stops_the_node() -> None:
    with pytest.raises(InvariantViolated, match="3 bytes"):
        unpack(b"abc")
