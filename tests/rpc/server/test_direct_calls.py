"""A thread that makes one call after another uses the socket itself, and so does its worker."""

import contextvars
import os
import random
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Final

import msgspec
import pytest

import liferaft
from liferaft.errors import (
    DeadlineExceeded,
    InvalidArgument,
    PermissionDenied,
    Unreachable,
)
from liferaft.rpc.runtime.object_dispatcher import ObjectDispatcher
from liferaft.rpc.server.callee_stub import CalleeStub
from liferaft.rpc.transport.frames import FrameSplitter
from liferaft.rpc.transport.tls import Credentials, Tls
from liferaft.rpc.wire import frames as wire
from liferaft.rpc.wire.codec import decode_frame, encode
from tests.rpc.objects import connection_of
from tests.support.certificates import Files
from tests.support.frames import encode_frame

TOKEN: Final = "user" * 8
LEFT_OVER = contextvars.ContextVar("left_over", default=0)


@liferaft.concurrent
class Tally:
    def __init__(self) -> None:
        self.numbers: list[int] = []
        self.address = ""
        self.tls: Tls | None = None
        self.has_begun = False
        self.is_cancelled = threading.Event()

    def add(self, number: int) -> int:
        self.numbers.append(number)
        return len(self.numbers)

    def swap(self, number: int) -> int:
        before = LEFT_OVER.get()
        LEFT_OVER.set(number)
        return before

    def zeros(self, count: int) -> bytes:
        return bytes(count)

    @liferaft.raises(KeyError)
    def fail(self) -> None:
        raise KeyError("no")

    def until_cancelled(self) -> None:
        self.has_begun = True
        while not liferaft.cancelled():
            self.is_cancelled.wait(0.01)
        self.is_cancelled.set()

    def nested(self) -> int:
        stub: Any = liferaft.connect(Tally, self.address, tls=self.tls, token=TOKEN)
        with stub:
            return int(stub.add(0))

    @liferaft.role("admin")
    def erase(self) -> None:
        self.numbers.clear()


class Scene:
    def __init__(self, server: CalleeStub, tally: Tally) -> None:
        self.server, self.tally, self.reused = server, tally, 0
        self.stub: Any = liferaft.connect(
            Tally, server.address, tls=tally.tls, token=TOKEN, timeout=60
        )

    def lend(self) -> None:
        """Make calls until both ends have just made one without their event loops."""
        while True:
            before = self.reused
            self.stub.zeros(0)
            if self.reused > before and connection_of(self.stub).lender.direct is not None:
                return


@pytest.fixture(params=["plain", "tls"])
def tls(request: pytest.FixtureRequest, tmp_path: Path) -> Tls | None:
    return Files(tmp_path).both() if request.param == "tls" else None


@pytest.fixture
def scene(tls: Tls | None, monkeypatch: pytest.MonkeyPatch) -> Iterator[Scene]:
    tally, reuse = Tally(), ObjectDispatcher.reuse
    tally.tls = tls

    def counted(*arguments: Any) -> bool:
        is_reused = reuse(*arguments)
        made.reused += is_reused
        return is_reused

    monkeypatch.setattr(ObjectDispatcher, "reuse", counted)
    # On a slow machine, no call would count as quick.
    for module in ("client.thread_calls", "server.server"):
        monkeypatch.setattr(f"liferaft.rpc.{module}.WAIT", 1.0)
    monkeypatch.setattr("liferaft.rpc.transport.loan.SocketLoan.wait.__defaults__", (0.05,))
    monkeypatch.setattr("liferaft.rpc.transport.loan.IDLE_MAX", 0.1)
    limits, tokens = liferaft.Limits(frame_bytes_max=100_000), liferaft.Tokens({TOKEN: ["user"]})
    with liferaft.serve(
        tally, "127.0.0.1:0", threads=1, limits=limits, tokens=tokens, tls=tls
    ) as server:
        tally.address, made = server.address, Scene(server, tally)
        with made.stub:
            made.lend()
            yield made


def test_each_call_is_executed_and_counted_once(scene: Scene) -> None:
    before = scene.server.calls_served

    assert list(range(1, 201)) == [scene.stub.add(number) for number in range(200)]
    assert 200 == scene.server.calls_served - before


def test_each_call_has_its_own_context(scene: Scene) -> None:
    assert [0] * 20 == [scene.stub.swap(1) for _ in range(20)]


@pytest.mark.parametrize(
    ("name", "arguments", "error"),
    [
        ("fail", (), KeyError),
        ("erase", (), PermissionDenied),
        ("zeros", (200_000,), liferaft.RemoteError),
        ("add", ("one",), InvalidArgument),
    ],
)
def test_a_call_fails_as_it_does_on_the_event_loop(
    scene: Scene, name: str, arguments: Any, error: type[Exception]
) -> None:
    with pytest.raises(error):
        getattr(scene.stub, name)(*arguments)

    assert 1 == scene.stub.add(1)


def test_a_reply_that_is_too_large_for_a_thread_arrives(scene: Scene) -> None:
    assert bytes(90_000) == scene.stub.zeros(90_000)


def test_a_slow_call_is_cancelled_at_its_deadline(scene: Scene) -> None:
    # On a busy machine, the deadline can pass before the method begins.
    while not scene.tally.has_begun:
        scene.lend()
        with pytest.raises(DeadlineExceeded), liferaft.deadline(0.3):
            scene.stub.until_cancelled()

    assert scene.tally.is_cancelled.wait(30)


def test_a_method_can_call_its_own_object_with_one_thread(scene: Scene) -> None:
    assert 1 == scene.stub.nested()


def test_a_copy_of_the_last_call_is_not_executed(scene: Scene) -> None:
    scene.stub.add(1)
    connection = connection_of(scene.stub)
    direct = connection.lender.direct
    number = (connection._calls.session if direct is None else direct).next_number - 1
    copy = encode(wire.Call(number, number, "Tally", "add", None, msgspec.Raw(b"\x91\x01")))
    connection._loop.call_soon_threadsafe(connection.send_now, copy)

    assert 2 == scene.stub.add(2)


class PlainClient:
    """Sends frames as the test chooses, each after the answer to the last one."""

    def __init__(self, connected: socket.socket) -> None:
        self._socket, self._splitter = connected, FrameSplitter(1000)
        self.ask(wire.Hello("liferaft", 1, bytes(range(16)), TOKEN))

    def ask(self, frame: wire.Frame) -> Any:
        self._socket.sendall(encode_frame(encode(frame), 1000))
        while not (frames := self._splitter.feed(self._socket.recv(1000))):
            pass
        return decode_frame(frames[0])

    def add(self, number: int, acked_below: int, name: str = "Tally") -> Any:
        return self.ask(wire.Call(number, acked_below, name, "add", None, msgspec.Raw(b"\x91\x01")))


@pytest.mark.parametrize("is_other_object", [True, False])
def test_a_worker_leaves_an_unusual_call_to_the_event_loop(
    scene: Scene, *, is_other_object: bool
) -> None:
    other, (host, port) = Tally(), scene.server.address.split(":")
    scene.server.host(other, name="Other")
    connected = socket.create_connection((host, int(port)), timeout=30)
    if scene.tally.tls is not None:
        context = Credentials(scene.tally.tls, is_server=False).context
        connected = context.wrap_socket(connected, server_hostname=host)
    with connected:
        client, number, before = PlainClient(connected), 0, scene.reused
        for name in ("Tally", "Other"):
            client.ask(wire.Bind(name, {}, is_resumed=False))
        while scene.reused == before:
            number += 1
            last = client.add(number, number)
        if is_other_object:
            client.add(number + 1, number + 1, "Other")
            assert [1] == other.numbers
        else:
            client.add(number + 1, number)  # The last reply is not acknowledged.
            assert last == client.add(number, number)


def test_threads_can_share_the_stub_and_other_clients_are_served(scene: Scene) -> None:
    other: Any = liferaft.connect(
        Tally, scene.server.address, tls=scene.tally.tls, token=TOKEN, timeout=60
    )
    with other, ThreadPoolExecutor(3) as pool:
        stubs = [scene.stub, scene.stub, other]
        list(pool.map(lambda n: [stubs[n].add(100 * n + each) for each in range(100)], range(3)))

    assert list(range(300)) == sorted(scene.tally.numbers)


def test_a_call_after_the_server_has_stopped_is_known_not_to_be_executed(
    scene: Scene, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The loop takes the idle socket back, and reads the server's `Goodbye`."""
    connection = connection_of(scene.stub)
    handle_change = connection._connection_changed
    has_changed = threading.Event()

    def changed(effect: Any) -> None:
        handle_change(effect)
        has_changed.set()

    monkeypatch.setattr(connection, "_connection_changed", changed)
    scene.server.stop()
    assert has_changed.wait(30)

    with pytest.raises(Unreachable), liferaft.deadline(0.3):
        scene.stub.add(1)


INTERRUPTED = """
import signal, sys, liferaft
from tests.rpc.server.test_direct_calls import Tally

def interrupt(*_):
    global is_armed
    if is_armed:
        is_armed = False
        raise KeyboardInterrupt

is_armed, number, interrupts = False, 0, 0
signal.signal(signal.SIGINT, interrupt)
tls = liferaft.Tls(*sys.argv[2:]) if sys.argv[2:] else None
tally = liferaft.connect(Tally, sys.argv[1], tls=tls, timeout=60)
print(flush=True)
while interrupts < 300:
    number += 1
    try:
        is_armed = True
        assert bytes(number % 50) == tally.zeros(number % 50)
        tally.add(number)
        is_armed = False
    except KeyboardInterrupt:
        interrupts += 1
"""


@pytest.mark.slow
@pytest.mark.processes
def test_ctrl_c_at_any_moment_leaves_the_stub_usable(tls: Tls | None) -> None:
    tally, pauses = Tally(), random.Random(1)
    with liferaft.serve(tally, "127.0.0.1:0", tls=tls) as server:
        command = [sys.executable, "-c", INTERRUPTED, server.address]
        if tls is not None:
            command += [tls.certificate, tls.key, tls.authority]
        with subprocess.Popen(command, stdout=subprocess.PIPE) as client:
            assert client.stdout is not None
            client.stdout.readline()
            while client.poll() is None:
                os.kill(client.pid, signal.SIGINT)
                threading.Event().wait(pauses.uniform(0.002, 0.01))

    assert client.returncode in (0, -signal.SIGINT)  # a signal may hit the end of the interpreter
    assert len(set(tally.numbers)) == len(tally.numbers) > 0
