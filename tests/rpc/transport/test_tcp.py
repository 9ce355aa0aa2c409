"""TCP connections: ports, host names, socket options and error messages."""

import asyncio
import errno
import socket
from contextlib import ExitStack, closing
from typing import Any

import pytest

from liferaft.errors import AddressError, Unreachable
from liferaft.rpc.transport.address import Address, parse_address
from liferaft.rpc.transport.base import Transport
from liferaft.rpc.transport.exposure import Exposure
from liferaft.rpc.transport.stream import StreamTransport
from liferaft.rpc.transport.system import SystemNetwork
from liferaft.rpc.transport.tcp import is_connected_to_itself, open_listener
from tests.rpc.transport.recorder import TIMEOUT, Acceptor, Recorder, end_all, make_pair


async def test_the_listener_has_the_port_that_the_system_chose() -> None:
    listener = await SystemNetwork().listen(parse_address("127.0.0.1:0"), Acceptor())
    port = listener.address.port
    await listener.close()

    assert 0 < port


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
async def test_a_host_name_with_several_addresses_gets_one_port(host: str) -> None:
    """With port 0, each address of localhost would otherwise get a different port."""
    connecting, accepted, listener = await make_pair(
        SystemNetwork(), Address(kind="tcp", host=host)
    )
    address = listener.address
    await end_all(connecting, accepted)
    await listener.close()

    assert host == address.host
    assert str(address) == connecting.peer


async def test_waiting_connections_are_accepted_a_few_at_a_time() -> None:
    """Otherwise they would take all descriptors before the server can close any."""
    acceptor = Acceptor()
    listener = await SystemNetwork().listen(parse_address("127.0.0.1:0"), acceptor)
    with ExitStack() as clients:
        for _ in range(30):
            target = "127.0.0.1", listener.address.port
            clients.enter_context(socket.create_connection(target, TIMEOUT))
        accepted = [await acceptor.next_transport()]
        at_once = acceptor.waiting
        accepted += [await acceptor.next_transport() for _ in range(29)]
        await end_all(*accepted)
    await listener.close()

    assert at_once < 20


def resolve_as(monkeypatch: pytest.MonkeyPatch, name: str, ips: list[str]) -> None:
    look_up = socket.getaddrinfo

    def patched(host: str, *arguments: Any, **options: Any) -> list[Any]:
        hosts = ips if host == name else [host]
        return [found for each in hosts for found in look_up(each, *arguments, **options)]

    monkeypatch.setattr(socket, "getaddrinfo", patched)


def bound_ip(host: str) -> str:
    exposure = Exposure(name="the page", allows_plaintext=True)
    with open_listener(Address("tcp", host), exposure) as listening:
        return str(listening.getsockname()[0])


@pytest.mark.parametrize("ips", [["127.0.1.1"], ["::1"], ["127.0.1.1", "192.0.2.1"]])
def test_a_name_that_resolves_to_loopback_listens_on_all_addresses(
    ips: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    resolve_as(monkeypatch, "db1", ips)

    assert bound_ip("db1") in ("::", "0.0.0.0")


async def test_a_name_that_resolves_to_loopback_needs_tls_and_is_reported_as_given(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    resolve_as(monkeypatch, "db1", ["127.0.1.1"])
    with pytest.raises(AddressError, match="can be reached from other machines"):
        await SystemNetwork().listen(parse_address("db1:0"), Acceptor())
    listener = await SystemNetwork(insecure=True).listen(parse_address("db1:0"), Acceptor())
    await listener.close()

    assert "db1" == listener.address.host


@pytest.mark.parametrize(
    "host", ["127.0.0.1", "127.1", "localhost", "localhost.localdomain", "ip6-loopback"]
)
def test_a_host_that_means_loopback_stays_on_loopback(
    host: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    resolve_as(monkeypatch, host, ["127.0.0.1"])

    assert "127.0.0.1" == bound_ip(host)


@pytest.mark.parametrize("host", ["::", "0::0"])
async def test_the_wildcard_of_ipv6_serves_ipv4_and_names_its_clients_so(host: str) -> None:
    acceptor, network = Acceptor(), SystemNetwork(insecure=True)
    listener = await network.listen(Address("tcp", host), acceptor)
    connecting = await network.connect(Address("tcp", "127.0.0.1", listener.address.port))
    accepted = await acceptor.next_transport()
    await end_all(connecting, accepted)
    await listener.close()

    assert accepted.peer.startswith("127.0.0.1:")


def test_the_wildcard_of_ipv6_works_on_a_kernel_without_ipv6(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    class OnlyIpv4(socket.socket):
        def __init__(self, family: int, *arguments: Any) -> None:
            if family == socket.AF_INET6:
                raise OSError(errno.EAFNOSUPPORT, "Address family not supported by protocol")
            super().__init__(family, *arguments)

    monkeypatch.setattr(socket, "socket", OnlyIpv4)

    assert "0.0.0.0" == bound_ip("::")


async def test_a_listener_on_windows_survives_an_error_of_accept(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    loop = asyncio.get_running_loop()
    errors = [ConnectionResetError()]
    accept = loop.sock_accept

    async def fail_once(listening: socket.socket) -> object:
        if errors:
            raise errors.pop()
        return await accept(listening)

    monkeypatch.setattr("liferaft.rpc.transport.tcp.IS_WINDOWS", True)
    monkeypatch.setattr(loop, "sock_accept", fail_once)
    connecting, accepted, listener = await make_pair(SystemNetwork(), parse_address("127.0.0.1:0"))
    await end_all(connecting, accepted)
    await listener.close()

    assert [] == errors


async def test_nagles_algorithm_is_off_at_both_ends() -> None:
    def nodelay(transport: Transport) -> int:
        assert isinstance(transport, StreamTransport)
        transport_socket = transport._stream.get_extra_info("socket")
        return int(transport_socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY))

    connecting, accepted, listener = await make_pair(SystemNetwork(), parse_address("127.0.0.1:0"))
    options = [nodelay(connecting), nodelay(accepted)]
    await end_all(connecting, accepted)
    await listener.close()

    assert all(options)


@pytest.mark.linux("elsewhere, TCP_NOTSENT_LOWAT does not limit what a write takes")
async def test_the_kernel_buffers_little_for_a_client_that_does_not_read() -> None:
    """Otherwise a server would send megabytes before it notices that the client never reads."""
    acceptor, frame, count = Acceptor(), bytes(64 * 1024), 64
    listener = await SystemNetwork().listen(parse_address("127.0.0.1:0"), acceptor)
    with closing(socket.socket()) as peer:
        peer.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 64 * 1024)
        peer.connect(("127.0.0.1", listener.address.port))
        accepted = await acceptor.next_transport()
        assert isinstance(accepted, StreamTransport)
        recorder = Recorder(accepted)
        for _ in range(count):
            accepted.send(frame)
            await asyncio.sleep(0)
        await recorder.wait_until(lambda seen: "paused" in seen.pressure)
        taken_bytes = count * len(frame) - accepted.unsent_bytes
        await end_all(accepted)
    await listener.close()

    assert taken_bytes < 1024 * 1024


async def test_a_port_of_an_earlier_server_of_this_process_is_reported_as_such() -> None:
    listener = await SystemNetwork().listen(Address("tcp", "127.0.0.1", 0), Acceptor())
    with pytest.raises(AddressError, match="in use by an earlier server of this process"):
        await SystemNetwork().listen(listener.address, Acceptor())
    await listener.close()

    with (
        closing(socket.create_server(("127.0.0.1", listener.address.port))),
        pytest.raises(AddressError, match="in use by another process"),
    ):
        await SystemNetwork().listen(listener.address, Acceptor())


async def test_a_port_in_use_is_reported_with_advice() -> None:
    with closing(socket.create_server(("127.0.0.1", 0))) as other:
        address = Address(kind="tcp", host="127.0.0.1", port=other.getsockname()[1])
        with pytest.raises(AddressError) as caught:
            await SystemNetwork().listen(address, Acceptor())

    assert f"{address} is in use by another process: stop it or choose another port" == str(
        caught.value
    )


@pytest.mark.parametrize("port", [0, 7400])
@pytest.mark.parametrize(
    ("host", "sentence"),
    [
        ("203.0.113.1", "203.0.113.1 is not an address of this machine"),
        ("no-such-host.invalid", "unknown host name no-such-host.invalid. Check its spelling"),
        ("x" * 64, "unknown host name x+"),
    ],
)
async def test_listening_on_another_host_is_refused_with_advice(
    host: str, port: int, sentence: str
) -> None:
    network = SystemNetwork(insecure=True)
    with pytest.raises(AddressError, match=sentence):
        await network.listen(Address(kind="tcp", host=host, port=port), Acceptor())


@pytest.mark.parametrize(
    ("number", "sentence"),
    [
        (errno.EACCES, "no permission to use 127.0.0.1:80: choose a port above 1023"),
        (errno.EMFILE, "cannot listen on 127.0.0.1:80: too many open files"),
    ],
)
async def test_errors_of_the_operating_system_have_a_readable_message(
    monkeypatch: pytest.MonkeyPatch, number: int, sentence: str
) -> None:
    async def refuse(*args: object, **kwargs: object) -> None:
        raise OSError(number, "text of the operating system")

    monkeypatch.setattr("liferaft.rpc.transport.tcp.resolve", refuse)
    with pytest.raises(AddressError, match=sentence):
        await SystemNetwork().listen(parse_address("127.0.0.1:80"), Acceptor())


@pytest.mark.parametrize(
    ("host", "sentence"),
    [
        ("no-such-host.invalid", "cannot connect to no-such-host.invalid:1: unknown host name"),
        ("x" * 64, "cannot connect to x+:1: "),
        ("127.0.0.1", "cannot connect to 127.0.0.1:1: connection refused"),
    ],
)
async def test_a_failed_connection_raises_unreachable(host: str, sentence: str) -> None:
    with pytest.raises(Unreachable, match=sentence):
        await SystemNetwork().connect(Address(kind="tcp", host=host, port=1))


@pytest.mark.linux("macOS does not connect a socket to itself")
async def test_a_socket_connected_to_itself_is_detected() -> None:
    """Linux connects a socket to itself if a client gets the port to which it connects."""
    loop = asyncio.get_running_loop()
    client = socket.socket()
    client.bind(("127.0.0.1", 0))
    client.connect(client.getsockname())
    stream, _ = await loop.create_connection(asyncio.Protocol, sock=client)
    found = is_connected_to_itself(stream)
    stream.abort()

    assert found


async def test_a_connection_to_itself_raises_unreachable(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("liferaft.rpc.transport.tcp.is_connected_to_itself", lambda _: True)
    acceptor = Acceptor()
    network = SystemNetwork()
    listener = await network.listen(parse_address("127.0.0.1:0"), acceptor)
    with pytest.raises(Unreachable, match="no process listens on the port"):
        await network.connect(listener.address)
    await end_all(await acceptor.next_transport())
    await listener.close()
