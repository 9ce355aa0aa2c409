"""`LineSocket` without TLS; `test_tls_stream` has the rest."""

import gc
import socket
from collections.abc import Iterator
from contextlib import closing

import pytest

from liferaft.rpc.transport.frames import FrameSplitter
from liferaft.rpc.transport.line_socket import LineSocket
from liferaft.rpc.wire.buffers import encode_reply
from liferaft.rpc.wire.codec import encode
from liferaft.rpc.wire.frames import Reply

Pair = tuple[LineSocket, socket.socket]
LARGE = bytes(range(256)) * 8000


@pytest.fixture
def pair() -> Iterator[Pair]:
    here, there = socket.socketpair()
    there.settimeout(30)
    with here:
        line = LineSocket(here.fileno(), None, 100)
    with there, closing(line):
        yield line, there


def test_frames_arrive_when_they_are_complete(pair: Pair) -> None:
    line, there = pair
    assert not line.wait(0)
    assert [] == line.receive()
    there.sendall(b"\0\0\0\1a\0\0\0\2b")
    assert [b"a"] == line.receive()
    assert line.is_inside_frame
    there.sendall(b"c")

    assert [b"bc"] == line.receive()
    assert not line.is_inside_frame


@pytest.mark.parametrize("end", ["too large", "peer", "shut down", "closed"])
def test_a_line_that_has_ended_receives_none(pair: Pair, end: str) -> None:
    line, there = pair
    ends = {"peer": there.close, "shut down": line.shut_down, "closed": line.close}
    ends.get(end, lambda: there.sendall(b"\0\0\0\x65"))()

    assert line.receive() is None


def test_a_full_read_says_that_there_may_be_more(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    line, there = pair
    monkeypatch.setattr("liferaft.rpc.transport.line_socket.READ_BYTES", 5)
    there.sendall(b"\0\0\0\2ab")

    assert ([], True) == (line.receive(), line.has_more)
    assert ([b"ab"], False) == (line.receive(), line.has_more)


@pytest.mark.parametrize("has_buffers", [False, True])
def test_a_large_frame_leaves_in_parts_without_blocking(pair: Pair, has_buffers: bool) -> None:
    line, there = pair
    whole = encode(Reply(1, LARGE))
    assert not line.send(encode_reply(1, LARGE) if has_buffers else whole)
    assert not line.flush(0)
    assert 0 < line.unsent_bytes < len(whole)
    splitter = FrameSplitter(len(whole))
    while not (frames := splitter.feed(there.recv(2**20))):
        line.send_rest()

    assert [whole] == frames
    assert 0 == line.unsent_bytes


def test_a_frame_to_a_closed_peer_is_lost_without_an_error(pair: Pair) -> None:
    line, there = pair
    there.close()

    assert line.send(LARGE)
    assert line.receive() is None


def test_a_forgotten_line_closes_its_socket() -> None:
    here, there = socket.socketpair()
    with here:
        LineSocket(here.fileno(), None, 100)
    gc.collect()

    with there:
        assert b"" == there.recv(1, socket.MSG_DONTWAIT)
