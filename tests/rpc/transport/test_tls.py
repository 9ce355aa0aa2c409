"""TLS on TCP connections: trusted certificates, error messages, and certificates that change."""

import asyncio
import contextlib
import datetime as dt
import gc
import socket
import ssl
import threading
from collections.abc import AsyncIterator, Callable
from functools import partial
from pathlib import Path
from typing import Any, Protocol

import pytest
import uvloop

import liferaft
from liferaft.errors import AddressError, ConfigurationError, Unreachable
from liferaft.node import certificates
from liferaft.node.certificates import issue_certificate, make_authority
from liferaft.rpc.server.callee_stub import CalleeStub
from liferaft.rpc.transport.address import parse_address
from liferaft.rpc.transport.leaky import Leak, LeakyNetwork
from liferaft.rpc.transport.stream import StreamTransport
from liferaft.rpc.transport.system import SystemNetwork
from liferaft.rpc.transport.tls import Credentials, Tls
from tests.rpc.objects import connection_of
from tests.support.certificates import LOCAL, Files


class Echo(Protocol):
    async def say(self, what: str) -> str: ...
    def count(self, to: int) -> AsyncIterator[int]: ...


class EchoObject:
    async def say(self, what: str) -> str:
        return what

    async def count(self, to: int) -> AsyncIterator[int]:
        for number in range(to):
            yield number


async def serve(tls: Tls | None) -> CalleeStub:
    return await liferaft.aserve(EchoObject(), Echo, "127.0.0.1:0", tls=tls)


async def said_over(host: CalleeStub, tls: Tls | None, seconds: float = 0.25) -> str:
    """Call the server, or raise the error of the last attempt to connect.

    A client tries until its timeout. On a busy machine the first attempt may not have ended by
    then, so there is no error to report yet, and the timeout must be longer.
    """
    try:
        stub = await liferaft.aconnect(Echo, host.address, tls=tls, timeout=seconds)
    except Unreachable as error:
        if "TLS" in str(error) or "certificate" in str(error) or seconds > 30:
            raise
        return await said_over(host, tls, 2 * seconds)
    try:
        with liferaft.deadline(60):
            return await stub.say("hello")
    finally:
        await liferaft.aclose(stub)


async def test_closing_does_not_wait_for_a_peer_that_reads_nothing(files: Files) -> None:
    accepted: asyncio.Queue[Any] = asyncio.Queue()
    listener = await SystemNetwork(tls=files.host()).listen(
        parse_address("127.0.0.1:0"), accepted.put_nowait
    )
    here = await SystemNetwork(tls=files.caller()).connect(listener.address)
    frozen = await accepted.get()
    frozen._stream.pause_reading()

    here.close()
    async with asyncio.timeout(20):
        await here.wait_closed()

    frozen.abort()
    await listener.close()


@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop])
def test_a_connect_that_is_cancelled_after_the_handshake_does_not_wait_for_the_peer(
    new_loop: Callable[[], asyncio.AbstractEventLoop], files: Files, monkeypatch: pytest.MonkeyPatch
) -> None:
    context = Credentials(files.host(), is_server=True).context

    def wait_for_the_end_without_answering(listening: socket.socket) -> None:
        with listening.accept()[0] as raw:
            raw.settimeout(20)
            # The client may close the socket before it has sent its last part of the handshake.
            with contextlib.suppress(ssl.SSLEOFError):
                context.wrap_socket(raw.dup(), server_side=True).close()
            while raw.recv(1000):
                pass

    async def connect(listening: socket.socket) -> None:
        address = parse_address(f"127.0.0.1:{listening.getsockname()[1]}")
        connecting = asyncio.create_task(SystemNetwork(tls=files.caller()).connect(address))
        connection_made = StreamTransport.connection_made

        def cancel(self: StreamTransport, stream: asyncio.BaseTransport) -> None:
            connection_made(self, stream)
            connecting.cancel()

        monkeypatch.setattr(StreamTransport, "connection_made", cancel)
        await asyncio.to_thread(wait_for_the_end_without_answering, listening)
        await asyncio.wait([connecting])
        assert connecting.cancelled()

    with (
        socket.create_server(("127.0.0.1", 0)) as listening,
        asyncio.Runner(loop_factory=new_loop) as runner,
    ):
        listening.settimeout(20)
        runner.run(connect(listening))


class BlockingEcho(Protocol):
    def say(self, what: str) -> str: ...


async def test_the_last_deleted_stub_closes_its_socket_before_its_loop(files: Files) -> None:
    async with await serve(files.host()) as host:
        connect = partial(liferaft.connect, BlockingEcho, host.address, tls=files.caller())
        stubs = [await asyncio.to_thread(connect)]
        transport: Any = connection_of(stubs[0]).transport
        (thread,) = [each for each in threading.enumerate() if each.name == "liferaft-loop"]

        await asyncio.sleep(0)  # The loop still refers to the result of `to_thread`.
        stubs.clear()
        gc.collect()
        thread.join(30)  # This blocks the server, so it does not answer the end of TLS.

        assert (False, True) == (thread.is_alive(), transport._lost.is_set())


async def test_calls_and_streams_work_over_tls(files: Files) -> None:
    async with await serve(files.host()) as host:
        stub = await liferaft.aconnect(Echo, host.address, tls=files.caller())
        big = "x" * 1_000_000
        assert big == await stub.say(big)
        assert list(range(5000)) == [number async for number in stub.count(5000)]
        await liferaft.aclose(stub)


@pytest.mark.slow
async def test_a_server_can_require_client_certificates(files: Files, untrusted: Files) -> None:
    async with await serve(files.host(is_mutual=True)) as host:
        assert "hello" == await said_over(host, files.caller("caller"))
        with pytest.raises(Unreachable, match="requires a client certificate"):
            await said_over(host, files.caller())
        anonymous = files.caller()
        wrong = Tls(
            certificate=untrusted.caller("caller").certificate,
            key=untrusted.caller("caller").key,
            authority=anonymous.authority,
        )
        with pytest.raises(Unreachable):
            await said_over(host, wrong)


@pytest.mark.slow
async def test_a_client_trusts_only_its_authority(files: Files, untrusted: Files) -> None:
    async with await serve(files.host()) as host:
        with pytest.raises(Unreachable, match="the server's certificate is not valid"):
            await said_over(host, untrusted.caller())
        with pytest.raises(Unreachable, match="the server's certificate is not valid"):
            await said_over(host, Tls())


@pytest.mark.slow
async def test_the_certificate_must_contain_the_host_name(files: Files) -> None:
    files.issue("elsewhere", hosts=("example.org",))
    async with await serve(files.host("elsewhere")) as host:
        with pytest.raises(Unreachable, match="is not valid: IP address mismatch"):
            await said_over(host, files.caller())
        assert "hello" == await said_over(host, files.caller(host_name="example.org"))


@pytest.mark.slow
async def test_an_expired_certificate_is_refused(
    files: Files, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(certificates, "CLOCK_SKEW", dt.timedelta(days=31))
    make = certificates._certificate
    monkeypatch.setattr(
        certificates, "_certificate", lambda *parts, days: make(*parts, days=days - 31)
    )
    files.issue("old")
    async with await serve(files.host("old")) as host:
        with pytest.raises(Unreachable, match="certificate has expired"):
            await said_over(host, files.caller())


@pytest.mark.slow
async def test_tls_on_one_side_only_is_reported(files: Files) -> None:
    async with await serve(files.host()) as host:
        with pytest.raises(Unreachable, match="probably requires TLS"):
            await said_over(host, None)
    async with await serve(None) as host:
        with pytest.raises(Unreachable, match=r"cannot connect to .* with TLS"):
            await said_over(host, files.caller())


@pytest.mark.slow
async def test_changed_certificates_are_loaded_while_calls_continue(tmp_path: Path) -> None:
    files = Files(tmp_path)
    async with await serve(files.host()) as host:
        stub = await liferaft.aconnect(Echo, host.address, tls=files.caller())
        numbers = stub.count(100_000)
        assert 0 == await anext(numbers)
        before = await certificate_at(host.address, files)

        files.issue("host", force=True)

        assert before != await certificate_at(host.address, files)
        assert (tmp_path / "host.crt").read_text() == await certificate_at(host.address, files)
        assert 99_999 == len([number async for number in numbers])
        assert "still here" == await stub.say("still here")
        await liferaft.aclose(stub)


async def certificate_at(address: str, files: Files) -> str:
    """Return the certificate that a server presents to a new client, in PEM format."""
    host, _, port = address.rpartition(":")
    context = Credentials(files.caller(), is_server=False).context
    reader, writer = await asyncio.open_connection(host, int(port), ssl=context)
    shown = writer.get_extra_info("ssl_object").getpeercert(binary_form=True)
    writer.close()
    await writer.wait_closed()
    del reader
    return ssl.DER_cert_to_PEM_cert(shown)


def test_incomplete_certificate_files_do_not_replace_the_previous_ones(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    files = Files(tmp_path)
    credentials = Credentials(files.host(), is_server=True)
    context = credentials.context
    whole = (tmp_path / "host.crt").read_bytes()
    (tmp_path / "host.crt").write_bytes((tmp_path / "caller.crt").read_bytes())

    assert context is credentials.context
    assert "the previous certificates stay in use" in caplog.text
    (tmp_path / "host.crt").write_bytes(whole)
    caplog.clear()
    assert "" == credentials.refresh()
    assert "stay in use" not in caplog.text


@pytest.mark.parametrize(
    ("tls", "message"),
    [
        (Tls(certificate="/no/such.crt", key="/no/such.key"), "No such file"),
        (Tls(certificate="/no/such.crt"), "both a certificate and its key"),
        (Tls(), "a server needs a certificate"),
    ],
)
async def test_unusable_certificates_are_reported_when_serving(tls: Tls, message: str) -> None:
    with pytest.raises(ConfigurationError, match=message):
        await serve(tls)


async def test_other_machines_need_tls_or_insecure(files: Files) -> None:
    async def accept_nobody(network: SystemNetwork) -> None:
        listener = await network.listen(
            parse_address("0.0.0.0:0"), lambda transport: transport.abort()
        )
        await listener.close()

    with pytest.raises(AddressError, match="can be reached from other machines"):
        await accept_nobody(SystemNetwork())
    await accept_nobody(SystemNetwork(insecure=True))
    await accept_nobody(SystemNetwork(tls=files.host()))


@pytest.mark.parametrize(
    ("address", "is_loopback"),
    [
        ("127.0.0.1:1", True),
        ("127.9.9.9:1", True),
        ("[::1]:1", True),
        ("localhost:1", True),
        ("LOCALHOST:1", True),
        ("localhost.:1", False),
        ("unix:/x", True),
        ("0.0.0.0:1", False),
        ("[::]:1", False),
        ("10.0.0.1:1", False),
        ("localhost.example.org:1", False),
    ],
)
def test_is_loopback(address: str, is_loopback: bool) -> None:
    assert is_loopback == parse_address(address).is_loopback


@pytest.mark.slow
async def test_calls_succeed_over_tls_and_a_leaky_socket(files: Files) -> None:
    leak = Leak(loss=0.2, duplicate=0.2, delay_max=0.002)
    network = LeakyNetwork(SystemNetwork(tls=files.caller()), seed=2, outgoing=leak, incoming=leak)
    async with await serve(files.host()) as host:
        stub = await liferaft.aconnect(Echo, host.address, network=network, timeout=60)
        for number in range(20):
            assert f"{number}" == await stub.say(f"{number}")
        await liferaft.aclose(stub)


def test_only_the_owner_can_read_keys_and_no_file_is_overwritten(tmp_path: Path) -> None:
    files = Files(tmp_path)
    for name in ("authority.key", "host.key"):
        assert 0o600 == (tmp_path / name).stat().st_mode & 0o777
    with pytest.raises(ConfigurationError, match="is there already"):
        files.issue("host")
    with pytest.raises(ConfigurationError, match="is there already"):
        make_authority(tmp_path, name="again")
    with pytest.raises(ConfigurationError, match="cannot be used as a file name"):
        files.issue("../outside")
    with pytest.raises(ConfigurationError, match="there is no authority"):
        issue_certificate(tmp_path / "empty", "host", hosts=LOCAL, days=1)


def test_a_client_gets_no_session_that_could_outlive_its_certificate(files: Files) -> None:
    """The dashboard and the etcd API use this context without `SystemNetwork`."""
    to_client = ssl.MemoryBIO()
    to_server = ssl.MemoryBIO()
    server_context = Credentials(files.both(), is_server=True).context
    client_context = Credentials(files.caller("caller"), is_server=False).context
    server = server_context.wrap_bio(to_server, to_client, server_side=True)
    client = client_context.wrap_bio(to_client, to_server, server_hostname="localhost")
    for end in (client, server, client, server):
        with contextlib.suppress(ssl.SSLWantReadError):
            end.do_handshake()
    server.write(b"after the tickets")

    assert b"after the tickets" == client.read()
    assert client.session is not None
    assert not client.session.has_ticket
