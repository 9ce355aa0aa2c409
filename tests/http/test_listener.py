"""Unfinished requests end and give way to other clients; honest slow ones do not."""

import asyncio
import contextlib
import errno
import socket
import ssl
import struct
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
import uvicorn
from starlette.types import Receive, Scope, Send

from liferaft.http import listener
from liferaft.http.listener import GRACE, PROGRESS_BYTES, REQUEST_TIMEOUT, Listener
from liferaft.node.certificates import issue_certificate, make_authority
from liferaft.rpc.transport.tls import Credentials, Tls
from tests.cli.harness import DEADLINE

GET = b"GET / HTTP/1.1\r\nHost: a\r\n\r\n"
LONG_CALL = GET.replace(b"/", b"/wait", 1)
PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
SETTINGS = b"\0\0\6\4\0\0\0\0\0" + bytes(6)


def post(size_bytes: int, path: bytes = b"/") -> bytes:
    return b"POST %b HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n" % (path, size_bytes)


class Peer:
    """A client's socket."""

    def __init__(self, address: Any) -> None:
        self.socket = socket.create_connection(address, DEADLINE)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket.setblocking(False)

    async def send(self, data: bytes) -> None:
        with suppress(ConnectionError):
            self.socket.sendall(data)
        await settle()

    def state(self) -> str:
        """Return "closed", or else "answered" or "open", depending on what has arrived."""
        state = "open"
        try:
            while self.socket.recv(1 << 20):
                state = "answered"
        except BlockingIOError:
            return state
        except ConnectionError:
            pass
        return "closed"


async def settle() -> None:
    """Let the server handle what has arrived. Loopback delivers before `send` returns."""
    for _ in range(30):
        await asyncio.sleep(0)


class Site:
    """A listener and its clients, on a loop whose clock moves only in `advance`."""

    def __init__(self) -> None:
        self.now = 0.0
        self.may_answer = asyncio.Event()
        self.peers: list[Peer] = []
        self.listener: Listener
        self.address: Any

    def listen(self, **options: Any) -> None:
        config = uvicorn.Config(
            self.app, interface="asgi3", ws="none", log_config=None, timeout_keep_alive=3600
        )
        config.load()
        listening = socket.create_server(("127.0.0.1", 0))
        self.address = listening.getsockname()
        self.listener = Listener(uvicorn.Server(config), listening, **options)

    async def app(self, scope: Scope, receive: Receive, send: Send) -> None:
        while scope["path"] != "/refuse" and (await receive()).get("more_body"):
            continue
        if scope["path"] == "/wait":
            await self.may_answer.wait()
        await send({"type": "http.response.start", "status": 200})
        if scope["path"] == "/large":
            await send({"type": "http.response.body", "body": bytes(1 << 24), "more_body": True})
        last = bytes(1 << 24) if scope["path"] == "/whole" else b""
        await send({"type": "http.response.body", "body": last})

    async def connect(self, sent: bytes = b"") -> Peer:
        self.peers.append(peer := Peer(self.address))
        await peer.send(sent)
        return peer

    async def advance(self, seconds: float) -> None:
        self.now += seconds
        await settle()


pytestmark = pytest.mark.linux("only there does loopback deliver before `send` returns")


@pytest.fixture
async def site(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Site]:
    site = Site()
    monkeypatch.setattr(asyncio.get_running_loop(), "time", lambda: site.now)
    yield site
    site.may_answer.set()
    for peer in site.peers:
        peer.socket.close()
    site.listener.close()
    await settle()


@pytest.fixture
def limit_files(monkeypatch: pytest.MonkeyPatch) -> Callable[[int], None]:
    return lambda count: monkeypatch.setattr(listener, "connections_max", lambda: count)


@pytest.fixture
def tls(tmp_path: Path) -> Callable[[], ssl.SSLContext]:
    make_authority(tmp_path, name="test")
    issue_certificate(tmp_path, "server", hosts=("127.0.0.1",), days=30)
    files = Tls(f"{tmp_path}/server.crt", f"{tmp_path}/server.key")
    return lambda: Credentials(files, is_server=True).context


async def test_a_kill_would_reset_an_unfinished_response_of_http_1_0(site: Site) -> None:
    site.listen()
    await site.connect(LONG_CALL.replace(b"1.1", b"1.0"))

    (connection,) = site.listener._connections.open

    linger = connection._accepted.getsockopt(socket.SOL_SOCKET, socket.SO_LINGER, 8)
    assert (1, 0) == struct.unpack("ii", linger)


async def test_a_large_response_of_http_1_0_ends_without_a_reset(site: Site) -> None:
    site.listen()
    peer = await site.connect(b"GET /large HTTP/1.0\r\n\r\n")

    size_bytes = 0
    while piece := await asyncio.get_running_loop().sock_recv(peer.socket, 1 << 20):
        size_bytes += len(piece)

    assert size_bytes > 1 << 24


# Time limits.


@pytest.mark.parametrize("opening", [b"", GET[:-2] + b"A: ", post(100), PREFACE])
async def test_a_request_that_trickles_is_ended(site: Site, opening: bytes) -> None:
    site.listen(accept_http2=Mock())
    peer = await site.connect(opening)
    await site.advance(REQUEST_TIMEOUT - 1)
    await peer.send(b"a" if opening else b"")
    assert "open" == peer.state()

    await site.advance(1)
    assert "closed" == peer.state()


@pytest.mark.parametrize("opening", [GET[:-2], post(100)])
async def test_a_connection_may_be_idle_but_its_second_request_may_not_trickle(
    site: Site, opening: bytes
) -> None:
    site.listen()
    peer = await site.connect(GET)
    await site.advance(10 * REQUEST_TIMEOUT)
    assert "answered" == peer.state()

    await peer.send(opening)
    await site.advance(REQUEST_TIMEOUT)
    assert "closed" == peer.state()


@pytest.mark.parametrize(("path", "state"), [(b"/", "answered"), (b"/refuse", "closed")])
async def test_a_slow_upload_continues_unless_it_was_refused(
    site: Site, path: bytes, state: str
) -> None:
    site.listen()
    peer = await site.connect(post(3 * PROGRESS_BYTES, path))
    await peer.send(b"")
    for _ in range(3):
        await site.advance(REQUEST_TIMEOUT - 1)
        await peer.send(bytes(PROGRESS_BYTES))

    assert state == peer.state()


async def test_a_handshake_that_stalls_is_ended(
    site: Site, tls: Callable[[], ssl.SSLContext]
) -> None:
    site.listen(tls=tls)
    peer = await site.connect(b"\x16\3\1")
    await site.advance(REQUEST_TIMEOUT)

    assert "closed" == peer.state()


async def test_a_slow_reader_gets_the_whole_last_response_of_a_connection(site):
    site.listen()
    peer = await site.connect(b"GET /whole HTTP/1.0\r\n\r\n")
    await site.advance(2 * REQUEST_TIMEOUT)

    size_bytes = 0
    while data := await asyncio.get_running_loop().sock_recv(peer.socket, 1 << 20):
        size_bytes += len(data)

    assert size_bytes > 1 << 24


async def test_a_long_call_has_no_time_limit(site: Site) -> None:
    site.listen()
    peer = await site.connect(LONG_CALL)
    await site.advance(10 * REQUEST_TIMEOUT)
    site.may_answer.set()
    await settle()

    assert "answered" == peer.state()


@pytest.mark.parametrize(("ahead_bytes", "state"), [(100, "open"), (300_000, "closed")])
async def test_a_long_call_is_closed_only_if_its_client_sends_far_ahead(
    site: Site, ahead_bytes: int, state: str
) -> None:
    site.listen()
    peer = await site.connect(LONG_CALL)
    await peer.send(post(ahead_bytes))
    with contextlib.suppress(ConnectionError):
        for _ in range(ahead_bytes // 100):
            peer.socket.sendall(bytes(100))
            await asyncio.sleep(0)
    await settle()
    await site.advance(REQUEST_TIMEOUT)

    assert state == peer.state()


async def test_http2_begins_after_its_whole_preface_and_then_has_its_own_limits(site: Site) -> None:
    accept = Mock()
    site.listen(accept_http2=accept)
    peer = await site.connect(PREFACE + SETTINGS[:-1])
    assert not accept.called

    await peer.send(SETTINGS[-1:])
    await site.advance(10 * REQUEST_TIMEOUT)
    accept.return_value.data_received.assert_called_once_with(PREFACE + SETTINGS)
    assert "open" == peer.state()


# Room for further clients.


async def test_the_oldest_unfinished_handshake_gives_way_after_its_grace(
    site: Site, monkeypatch: pytest.MonkeyPatch, tls: Callable[[], ssl.SSLContext]
) -> None:
    monkeypatch.setattr(listener, "NEW_MAX", 2)
    site.listen(tls=tls)
    peers = [await site.connect(b"\x16\3\1") for _ in range(3)]
    await site.advance(GRACE / 2)
    assert ["open", "open", "open"] == [each.state() for each in peers]

    await site.advance(GRACE / 2)
    assert ["closed", "open", "open"] == [each.state() for each in peers]


async def test_a_silent_connection_has_a_shorter_grace(
    site: Site, monkeypatch: pytest.MonkeyPatch, tls: Callable[[], ssl.SSLContext]
) -> None:
    monkeypatch.setattr(listener, "NEW_MAX", 2)
    site.listen(tls=tls)
    peers = [await site.connect() for _ in range(3)]
    await site.advance(GRACE / 2)

    assert ["closed", "open", "open"] == [each.state() for each in peers]


async def test_a_huge_first_message_of_tls_is_not_kept(
    site: Site, tls: Callable[[], ssl.SSLContext]
) -> None:
    site.listen(tls=tls)
    header = b"\x16\x03\x01" + (16_000).to_bytes(2)
    peer = await site.connect(header + b"\x01" + (100_000).to_bytes(3) + bytes(15_996))
    await peer.send(header + bytes(16_000))
    await peer.send(header + bytes(16_000))

    assert "closed" == peer.state()


async def test_many_clients_that_arrive_at_once_are_all_served(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(listener, "NEW_MAX", 2)
    site.listen()
    peers = [await site.connect() for _ in range(10)]
    await site.advance(0.3)
    for peer in peers:
        await peer.send(GET)
    for _ in peers:
        await site.advance(0.05)

    assert ["answered"] * 10 == [each.state() for each in peers]


@pytest.mark.parametrize(
    "opening",
    [b"", GET, post(100), GET.replace(b"/", b"/large", 1), LONG_CALL * 2],
    ids=["silent", "idle", "in its body", "not reading", "sending ahead"],
)
async def test_without_files_a_connection_that_the_server_waits_for_gives_way(
    site: Site, limit_files: Callable[[int], None], opening: bytes
) -> None:
    limit_files(3)
    site.listen()
    busy = await site.connect(LONG_CALL)
    oldest = await site.connect(opening)
    await site.connect(opening)
    await site.advance(listener.GRACE_WITHOUT_FILES)
    new = await site.connect(GET)

    assert "answered" == new.state()
    assert "closed" == oldest.state()
    assert "open" == busy.state()


async def test_a_connection_gives_way_if_other_files_have_used_up_the_limit(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    site.listen()
    oldest = await site.connect()
    await site.advance(GRACE)
    monkeypatch.setattr(listener, "_accept", AsyncMock(side_effect=OSError(errno.EMFILE, "")))
    await site.connect()

    assert "closed" == oldest.state()


async def test_silent_connections_do_not_displace_an_idle_client(
    site: Site, limit_files: Callable[[int], None]
) -> None:
    limit_files(3)
    site.listen()
    idle = await site.connect(GET)
    for _ in range(6):
        await site.connect()
        await site.advance(listener.GRACE_WITHOUT_FILES)

    assert "answered" == idle.state()


async def test_a_busy_server_accepts_several_clients_in_one_iteration(site: Site) -> None:
    admit = Mock()
    site.listen(admit=admit)
    site.peers += [Peer(site.address) for _ in range(3 * listener.ACCEPTS_MAX)]
    while not admit.called:  # noqa: ASYNC110 - it counts per iteration
        await asyncio.sleep(0)

    assert listener.ACCEPTS_MAX == admit.call_count


# Refusals.


async def test_a_connection_that_is_not_admitted_is_not_read(site: Site) -> None:
    accept = Mock()
    site.listen(admit=lambda _: False, accept_http2=accept)
    peer = await site.connect(PREFACE + SETTINGS)

    assert "closed" == peer.state()
    assert not accept.called


@pytest.mark.parametrize("path", [b"/", b"/refuse"])
@pytest.mark.parametrize("is_sent_later", [False, True])
async def test_a_malformed_body_logs_no_traceback(
    site: Site, caplog: pytest.LogCaptureFixture, path: bytes, *, is_sent_later: bool
) -> None:
    site.listen()
    head = b"POST %b HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n" % path
    peer = await site.connect(head if is_sent_later else b"")
    await peer.send((b"" if is_sent_later else head) + b"no chunk\r\n")

    assert "closed" == peer.state()
    assert [] == [each.message for each in caplog.records if each.exc_info]


async def test_a_listener_that_fails_says_so(
    site: Site, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(listener, "_accept", AsyncMock(side_effect=RuntimeError("a bug")))
    site.listen()
    await settle()

    assert "accepts no more connections: RuntimeError('a bug')" in caplog.text
