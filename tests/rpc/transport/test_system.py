"""`SystemNetwork` with peers that violate the protocol, on raw sockets."""

import asyncio
import socket
from contextlib import closing
from pathlib import Path

import pytest

from liferaft.errors import (
    AddressError,
    ConfigurationError,
    ConnectionLost,
    LiferaftError,
    ProtocolError,
)
from liferaft.rpc.transport.address import Address, parse_address
from liferaft.rpc.transport.stream import stop_accepting
from liferaft.rpc.transport.system import SystemNetwork
from tests.rpc.transport.recorder import TIMEOUT, Acceptor, Recorder, end_all
from tests.support.frames import encode_frame

FRAME_BYTES_MAX = 1000
FRAME_TIMEOUT = 0.05

HOSTILE = {
    "garbage": b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n",
    "a huge length": b"\xff\xff\xff\xff",
    "a length of zero": b"\x00\x00\x00\x00",
    "a frame that is one byte too long": (FRAME_BYTES_MAX + 1).to_bytes(4, "big"),
    "half a header": b"\x00\x00",
    "half a frame": b"\x00\x00\x00\x10only half",
    "garbage after a valid frame": encode_frame(b"good", FRAME_BYTES_MAX) + b"\xff" * 100,
}


@pytest.fixture(autouse=True)
def small_frames(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("liferaft.rpc.transport.stream.FRAME_BYTES_MAX", FRAME_BYTES_MAX)


@pytest.mark.parametrize("hostile", HOSTILE.values(), ids=HOSTILE.keys())
async def test_invalid_data_closes_only_its_own_connection(hostile: bytes) -> None:
    network = SystemNetwork(frame_timeout=FRAME_TIMEOUT)
    acceptor = Acceptor()
    listener = await network.listen(parse_address("127.0.0.1:0"), acceptor)
    good_here = Recorder(await network.connect(listener.address))
    good_there = Recorder(await acceptor.next_transport())

    reader, writer = await asyncio.open_connection("127.0.0.1", listener.address.port)
    writer.write(hostile)
    hostile_there = Recorder(await acceptor.next_transport())
    reason = await hostile_there.wait_end()
    async with asyncio.timeout(TIMEOUT):
        answer = await read_to_end(reader)
    writer.close()
    good_here.transport.send(b"unharmed")
    unharmed = await good_there.wait_frames(1)
    late_here = await network.connect(listener.address)
    late_there = await acceptor.next_transport()
    await end_all(good_here.transport, good_there.transport, late_here, late_there)
    await listener.close()

    assert isinstance(reason, ProtocolError)
    assert hostile_there.transport.peer in str(reason)
    assert b"" == answer
    assert [b"unharmed"] == unharmed


async def read_to_end(reader: asyncio.StreamReader) -> bytes:
    """Return the data that arrives until the connection is closed or reset."""
    try:
        return await reader.read()
    except ConnectionResetError:
        return b""


@pytest.mark.parametrize(
    ("sent", "reason_type"),
    [
        (b"", ConnectionLost),
        (b"\x00\x00\x00\x10half", ConnectionLost),
        (b"\xff" * 4, ProtocolError),
    ],
    ids=["nothing", "half a frame", "garbage"],
)
async def test_a_peer_that_disconnects_at_once_is_accepted_and_its_end_reported(
    sent: bytes, reason_type: type[LiferaftError]
) -> None:
    network = SystemNetwork()
    acceptor = Acceptor()
    listener = await network.listen(parse_address("127.0.0.1:0"), acceptor)
    _, writer = await asyncio.open_connection("127.0.0.1", listener.address.port)
    writer.write(sent)
    writer.close()
    await writer.wait_closed()
    there = Recorder(await acceptor.next_transport())
    reason = await there.wait_end()
    await listener.close()

    assert reason_type is type(reason)


async def test_connecting_can_be_cancelled() -> None:
    network = SystemNetwork()
    acceptor = Acceptor()
    listener = await network.listen(parse_address("127.0.0.1:0"), acceptor)
    connecting = asyncio.create_task(network.connect(listener.address))
    connecting.cancel()
    with pytest.raises(asyncio.CancelledError):
        await connecting
    await listener.close()

    assert 0 == acceptor.waiting


async def test_memory_addresses_are_refused() -> None:
    network = SystemNetwork()
    with pytest.raises(AddressError, match="memory:a exists only inside one process"):
        await network.connect(parse_address("memory:a"))
    with pytest.raises(AddressError, match="use host:port or unix:/path"):
        await network.listen(parse_address("memory:a"), Acceptor())


@pytest.mark.parametrize("frame_timeout", [0, -1, float("inf"), float("nan")])
def test_the_frame_timeout_must_be_positive_and_finite(frame_timeout: float) -> None:
    with pytest.raises(ConfigurationError, match="frame_timeout is"):
        SystemNetwork(frame_timeout=frame_timeout)


@pytest.mark.parametrize("kind", ["tcp", "unix"])
@pytest.mark.parametrize("iterations", range(5))
async def test_a_client_that_connects_while_the_listener_closes_is_not_left_waiting(
    kind: str, iterations: int, socket_path: Path
) -> None:
    loop = asyncio.get_running_loop()
    loop.set_debug(True)  # otherwise asyncio does not report a transport that it failed to create
    faults: list[object] = []
    loop.set_exception_handler(lambda _loop, context: faults.append(context))
    address = Address(kind="tcp", host="127.0.0.1")
    if kind == "unix":
        address = Address(kind="unix", host=str(socket_path))
    listener = await SystemNetwork().listen(address, lambda transport: transport.abort())
    bound = listener.address
    with closing(socket.socket(socket.AF_INET if kind == "tcp" else socket.AF_UNIX)) as peer:
        peer.setblocking(False)
        peer.connect_ex((bound.host, bound.port) if kind == "tcp" else bound.host)
        for _ in range(iterations):
            await asyncio.sleep(0)
        await listener.close()
        try:
            at_the_end = await asyncio.wait_for(loop.sock_recv(peer, 1), 10)
        except ConnectionError:
            at_the_end = b""

    assert at_the_end == b""
    assert [] == faults


async def test_a_listener_closes_on_an_event_loop_without_readers(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Like asyncio's event loop on Windows."""

    def without(_descriptor: int) -> bool:
        raise NotImplementedError

    loop = asyncio.get_running_loop()
    server = await loop.create_server(asyncio.Protocol, "127.0.0.1", 0)
    if isinstance(loop, asyncio.BaseEventLoop):  # uvloop's methods cannot be replaced
        monkeypatch.setattr(loop, "remove_reader", without)
    await stop_accepting(server)

    assert not server.is_serving()
