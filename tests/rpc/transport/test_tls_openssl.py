"""TLS against the programs `openssl s_client` and `openssl s_server`."""

import asyncio
import contextlib
import subprocess
from collections.abc import AsyncIterator, Iterator

import pytest

from liferaft.errors import ConnectionLost, TlsFailed
from liferaft.rpc.transport.address import Address, parse_address
from liferaft.rpc.transport.stream import StreamTransport
from liferaft.rpc.transport.system import SystemNetwork
from liferaft.rpc.transport.tls import Tls
from tests.rpc.transport.recorder import TIMEOUT, Acceptor, Recorder, end_all
from tests.support.certificates import Files
from tests.support.frames import encode_frame

pytestmark = [pytest.mark.slow, pytest.mark.processes]

ANY_PORT = parse_address("127.0.0.1:0")


class OpenSsl:
    """A running program. It sends its input, and prints received data and all TLS messages."""

    def __init__(self, process: subprocess.Popen[bytes]) -> None:
        self.process = process

    def enter(self, data: bytes) -> None:
        assert self.process.stdin is not None
        self.process.stdin.write(data)

    async def expect(self, *texts: str) -> str:
        """Return the next line of the output that contains all texts."""
        return await asyncio.wait_for(asyncio.to_thread(self._find, texts), TIMEOUT)

    async def address(self) -> Address:
        return parse_address((await self.expect("ACCEPT")).split()[1])

    def _find(self, texts: tuple[str, ...]) -> str:
        assert self.process.stdout is not None
        lines = []
        for line in self.process.stdout:
            lines.append(line.decode("latin-1"))
            if all(text in lines[-1] for text in texts):
                return lines[-1]
        raise AssertionError(f"openssl ended without {texts}:\n{''.join(lines)}")


@contextlib.contextmanager
def openssl(tls: Tls, *arguments: str) -> Iterator[OpenSsl]:
    command = ["openssl", *arguments, "-msg", "-verify_return_error", "-CAfile", tls.authority]
    if tls.certificate:
        command += ["-cert", tls.certificate, "-key", tls.key]
    with subprocess.Popen(
        command, bufsize=0, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
    ) as process:
        try:
            yield OpenSsl(process)
        finally:
            process.kill()


def s_server(tls: Tls, *options: str) -> contextlib.AbstractContextManager[OpenSsl]:
    return openssl(tls, "s_server", "-accept", "127.0.0.1:0", "-Verify", "1", *options)


Pair = tuple[OpenSsl, Recorder]


@pytest.fixture(params=["s_client", "s_server"])
async def pair(request: pytest.FixtureRequest, files: Files) -> AsyncIterator[Pair]:
    """A connection with mutual TLS, on which the program has received a frame."""
    tls = files.both()
    network = SystemNetwork(tls=tls)
    with contextlib.ExitStack() as stack:
        if request.param == "s_server":
            program = stack.enter_context(s_server(tls))
            transport = await network.connect(await program.address())
        else:
            acceptor = Acceptor()
            listener = await network.listen(ANY_PORT, acceptor)
            program = stack.enter_context(
                openssl(tls, "s_client", "-connect", str(listener.address))
            )
            transport = await acceptor.next_transport()
            await listener.close()
        recorder = Recorder(transport)
        transport.send(b"greeting\n")
        await program.expect("greeting")
        yield program, recorder
        await end_all(transport)


async def test_a_frame_of_several_records_and_the_certificate_arrive(pair: Pair) -> None:
    program, recorder = pair
    program.enter(encode_frame(b"x" * 40_000, 40_000))

    assert [b"x" * 40_000] == await recorder.wait_frames(1)
    assert recorder.transport.certificate is not None
    assert "host" == recorder.transport.certificate.name


async def update_keys(program: OpenSsl) -> None:
    """Let the program change its key, ask for the same, and send a frame with the new key."""
    program.enter(b"K\n")
    await program.expect(">>>", "KeyUpdate")
    program.enter(encode_frame(b"question", 100))


async def test_the_loop_answers_key_updates(pair: Pair) -> None:
    program, recorder = pair
    for count in (1, 2):
        await update_keys(program)
        assert [b"question"] * count == await recorder.wait_frames(count)
        recorder.transport.send(b"answer\n")
        await program.expect("<<<", "KeyUpdate")
        await program.expect("answer")


async def test_a_line_answers_a_key_update(pair: Pair) -> None:
    program, recorder = pair
    assert isinstance(recorder.transport, StreamTransport)
    line = recorder.transport.detach(100)
    assert line is not None
    with contextlib.closing(line):
        await update_keys(program)
        while (frames := line.receive()) == []:
            assert line.wait(1000 * TIMEOUT)
        line.send(b"answer\n")

        assert [b"question"] == frames
        await program.expect("<<<", "KeyUpdate")
        await program.expect("answer")


async def test_closing_announces_the_end_of_tls(pair: Pair) -> None:
    program, recorder = pair
    # Read the session tickets of s_server first: unread data would reset the connection.
    program.enter(encode_frame(b"question", 100))
    await recorder.wait_frames(1)
    recorder.transport.close()

    await program.expect("<<<", "close_notify")


async def test_a_killed_peer_cannot_shorten_a_frame(pair: Pair) -> None:
    program, recorder = pair
    program.enter(encode_frame(b"truncated", 100)[:-1])
    await recorder.wait_until(lambda recorder: recorder.parts > 0)
    program.process.kill()

    assert isinstance(await recorder.wait_end(), ConnectionLost)
    assert [] == recorder.frames


@pytest.mark.parametrize("fault", ["name", "authority", "version"])
async def test_a_wrong_server_is_refused(files: Files, untrusted: Files, fault: str) -> None:
    tls, option, message = {
        "name": (files.caller(host_name="example.org"), "-tls1_3", "Hostname mismatch"),
        "authority": (untrusted.caller(), "-tls1_3", "certificate is not valid"),
        "version": (files.both(), "-tls1_2", "protocol version"),
    }[fault]
    with s_server(files.both(), option) as program:
        address = await program.address()
        with pytest.raises(TlsFailed, match=message):
            await SystemNetwork(tls=tls).connect(address)
        await program.expect("Alert", "fatal")


@pytest.mark.parametrize("fault", ["no certificate", "authority", "version"])
async def test_a_wrong_client_is_refused_with_an_alert(
    files: Files, untrusted: Files, fault: str
) -> None:
    untrusted_tls = untrusted.both()
    tls, option = {
        "no certificate": (files.caller(), "-tls1_3"),
        "authority": (
            Tls(untrusted_tls.certificate, untrusted_tls.key, files.authority),
            "-tls1_3",
        ),
        "version": (files.both(), "-tls1_2"),
    }[fault]
    acceptor = Acceptor()
    listener = await SystemNetwork(tls=files.both()).listen(ANY_PORT, acceptor)
    with openssl(tls, "s_client", "-connect", str(listener.address), option) as program:
        await program.expect("<<<", "Alert", "fatal")
    await listener.close()

    assert 0 == acceptor.waiting
