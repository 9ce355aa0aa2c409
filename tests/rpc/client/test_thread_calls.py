"""A thread's call on a lent socket, whose other end is the test."""

import math
import socket
import time
from collections.abc import AsyncIterator
from unittest import mock

import msgspec
import pytest

from liferaft.rpc.client.thread_calls import DirectCalls, ThreadCall
from liferaft.rpc.runtime.connection import CallRequest
from liferaft.rpc.transport.loan import SocketLoan
from liferaft.rpc.wire.codec import encode
from liferaft.rpc.wire.frames import Reply
from tests.rpc.manual_client import VALUE, ManualClient
from tests.support.frames import encode_frame


class Lent:
    def __init__(self, here: socket.socket, there: socket.socket) -> None:
        self.there = there
        self.unsent: list[bytes | None] = []
        self.loan = SocketLoan(here.fileno(), self.unsent.append, -1)
        self.direct = DirectCalls(self.loan, ManualClient().protocol, time.monotonic)
        self.call = ThreadCall(CallRequest(VALUE, VALUE.arguments.encode(())))


@pytest.fixture
async def lent(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Lent]:
    monkeypatch.setattr("liferaft.rpc.transport.loan.IDLE_MAX", 1000.0)
    here, there = socket.socketpair()
    with here, there:
        made = Lent(here, there)
        yield made
        made.loan.end()


@pytest.mark.parametrize(("number", "is_taken"), [(1, True), (2, False)])
async def test_a_thread_takes_only_the_reply_to_its_call(
    lent: Lent, number: int, *, is_taken: bool
) -> None:
    lent.direct._open_until = math.inf
    lent.there.sendall(encode_frame(encode(Reply(number, msgspec.Raw(b"\x05"))), 100))

    assert is_taken == lent.direct.try_call(lent.call) == lent.call.done()
    assert is_taken == (lent.loan.peek() is None)


async def test_a_thread_sends_nothing_to_a_server_that_has_closed_the_socket(lent: Lent) -> None:
    lent.there.close()

    assert not lent.direct.try_call(lent.call)
    assert lent.call.sent_at is None


async def test_the_loop_learns_that_an_interrupted_thread_may_have_sent_half_a_frame(
    lent: Lent,
) -> None:
    with (
        mock.patch.object(socket.socket, "send", side_effect=KeyboardInterrupt),
        pytest.raises(KeyboardInterrupt),
    ):
        lent.direct.try_call(lent.call)
    lent.loan.end()

    assert [None] == lent.unsent
