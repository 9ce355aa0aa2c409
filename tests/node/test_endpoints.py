"""/livez, /readyz and /metrics with slow clients, a blocked loop, and wrong addresses."""

import socket
import threading
import time
from collections.abc import AsyncIterator
from contextlib import ExitStack

import httpx
import pytest

from liferaft.cluster.status.recorder import Recorder
from liferaft.errors import AddressError
from liferaft.node import endpoints as endpoints_module
from liferaft.node.endpoints import CONNECTIONS_MAX, Endpoints
from tests.cli.harness import DEADLINE
from tests.cli.provisioned import get


@pytest.fixture
def recorder() -> Recorder:
    recorder = Recorder()
    recorder.ticked_at = time.monotonic() + 3600  # The speed of the machine must not matter.
    return recorder


@pytest.fixture
async def address(recorder: Recorder, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[str]:
    monkeypatch.setattr(endpoints_module, "open_files_max", lambda: 256)
    monkeypatch.setattr(endpoints_module, "SOCKET_TIMEOUT", 3600)
    monkeypatch.setattr(endpoints_module, "POLL_INTERVAL", 0.01)
    endpoints = Endpoints("127.0.0.1:0", recorder)
    yield f"127.0.0.1:{endpoints.server_address[1]}"
    await endpoints.stop()


# These tests block the event loop while they wait for a response.


async def test_a_starting_node_is_live_for_any_host_but_not_ready(address: str) -> None:
    foreign = httpx.get(f"http://{address}/livez?x", headers={"Host": "a.b"}, trust_env=False)  # noqa: ASYNC210

    assert 200 == foreign.status_code
    assert [503, 503, 404] == [get(address, each)[0] for each in ("/readyz", "/metrics", "/")]


async def test_a_node_whose_loop_is_blocked_is_not_live(address: str, recorder: Recorder) -> None:
    recorder.ticked_at = time.monotonic() - 60
    status, text = get(address, "/livez")

    assert (503, True) == (status, "blocked for 6" in text)


@pytest.mark.slow
async def test_clients_that_send_nothing_do_not_block_a_probe(address: str) -> None:
    target = ("127.0.0.1", int(address.partition(":")[2]))
    with ExitStack() as stack:
        first, *_ = [
            stack.enter_context(socket.create_connection(target, DEADLINE))
            for _ in range(CONNECTIONS_MAX + 5)
        ]

        assert 200 == get(address, "/livez")[0]
        assert is_closed(first)


async def test_an_address_that_cannot_be_used_is_refused(address: str, recorder: Recorder) -> None:
    for wrong in (address, "unix:/tmp/x", "7500"):
        with pytest.raises(AddressError):
            Endpoints(wrong, recorder)


def connect(address: str, sent: bytes = b"") -> socket.socket:
    connection = socket.create_connection(("127.0.0.1", int(address.partition(":")[2])), DEADLINE)
    connection.sendall(sent)
    return connection


def is_closed(connection: socket.socket) -> bool:
    """Wait for the end of a connection, and return False if a response comes instead."""
    try:
        return connection.recv(1) == b""
    except ConnectionError:
        return True


async def test_an_unfinished_request_takes_no_thread(address: str) -> None:
    before = threading.active_count()
    with ExitStack() as stack:
        for _ in range(10):
            stack.enter_context(connect(address, b"GET /livez HTTP/1.1\r\n"))
        get(address, "/livez")

        assert threading.active_count() <= before + 1


async def test_a_request_may_arrive_in_pieces(address: str) -> None:
    with connect(address, b"GET /livez HTTP/1.1\r\n\r") as connection:
        get(address, "/livez")  # The server has then read the first piece.
        connection.sendall(b"\n")

        assert connection.recv(100).startswith(b"HTTP/1.0 200")


async def test_the_headers_are_not_parsed(address: str) -> None:
    """The standard library raises `TypeError` for this one, and takes seconds for others."""
    header = b"Content-Type: multipart/x; boundary*=a; boundary*0=b"
    with connect(address, b"GET /livez HTTP/1.1\r\n" + header + b"\r\n\r\n") as connection:
        assert connection.recv(100).startswith(b"HTTP/1.0 200")


async def test_large_headers_are_not_read(address: str) -> None:
    header = b"Cookie: " + b"a" * endpoints_module.REQUEST_BYTES_MAX
    with connect(address, b"GET /livez HTTP/1.1\r\n" + header + b"\r\n\r\n") as connection:
        assert is_closed(connection)


@pytest.mark.parametrize(("limit", "value"), [("SOCKET_TIMEOUT", 0), ("PIECES_MAX", 1)])
async def test_a_request_that_trickles_is_ended(
    address: str, monkeypatch: pytest.MonkeyPatch, limit: str, value: int
) -> None:
    monkeypatch.setattr(endpoints_module, limit, value)
    with connect(address, b"GET /livez HTTP/1.1\r\n") as connection:
        assert is_closed(connection)


async def test_no_connection_is_accepted_while_too_many_responses_wait(
    address: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    begun, may_answer = threading.Semaphore(0), threading.Event()

    def respond(*_: object) -> tuple[int, bytes]:
        begun.release()
        may_answer.wait(DEADLINE)
        return 200, b""

    monkeypatch.setattr(Endpoints, "respond", respond)
    monkeypatch.setattr(endpoints_module, "CONNECTIONS_MAX", 1)
    with ExitStack() as stack:
        stack.callback(may_answer.set)
        markers = [stack.enter_context(connect(address)) for _ in range(4)]
        for _ in range(2):
            stack.enter_context(connect(address, b"GET /metrics HTTP/1.0\r\n\r\n"))
            assert begun.acquire(timeout=DEADLINE)
        stack.enter_context(connect(address, b"GET /metrics HTTP/1.0\r\n\r\n"))
        for marker in markers:  # Each takes one round of the server.
            marker.shutdown(socket.SHUT_WR)
            assert is_closed(marker)

        assert not begun.acquire(blocking=False)
