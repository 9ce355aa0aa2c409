"""A server restarts while the client's event loop has lent the socket, and so does not read it."""

import asyncio
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, nullcontext
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

import liferaft
from liferaft.rpc.client.thread_calls import READ_ITERATIONS, SocketLender
from liferaft.rpc.runtime.driver import CallDriver
from liferaft.rpc.runtime.stub import core_of
from liferaft.rpc.transport.loan import SocketLoan
from liferaft.rpc.transport.stream import StreamTransport
from liferaft.rpc.transport.tls import Tls
from tests.rpc.objects import connection_of
from tests.support.certificates import Files


class Tally:
    def __init__(self) -> None:
        self.count = 0

    def add(self, _padding: bytes = b"") -> int:
        self.count += 1
        return self.count

    def add_with(self, _listener: Callable[[], None]) -> int:
        return self.add()

    def add_as_stream(self) -> Iterator[int]:
        yield self.add()


class Scene:
    """A stub whose socket is lent to this thread."""

    def __init__(self, stack: ExitStack, tls: Tls | None) -> None:
        self._stack = stack
        self._tls = tls
        self._server = stack.enter_context(liferaft.serve(Tally(), "127.0.0.1:0", tls=tls))
        self.stub = liferaft.connect(Tally, self._server.address, tls=tls, timeout=60)
        stack.callback(liferaft.close, self.stub)
        self.lender = connection_of(self.stub).lender
        while self.lender.direct is None:
            self.stub.add()

    def restart(self, *, is_crash: bool = False) -> None:
        address = self._server.address
        with mock.patch.object(StreamTransport, "send") if is_crash else nullcontext():
            self._server.stop()
        self._stack.enter_context(liferaft.serve(Tally(), address, tls=self._tls))


@pytest.fixture(params=["plain", "tls"])
def scene(
    request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Scene]:
    # Also on a slow machine, each call counts as quick, and no timer ends the loan.
    monkeypatch.setattr("liferaft.rpc.client.thread_calls.WAIT", 60.0)
    monkeypatch.setattr("liferaft.rpc.transport.loan.IDLE_MAX", 60.0)
    monkeypatch.setattr(CallDriver, "_time_passed", lambda _: None)
    with ExitStack() as stack:
        yield Scene(stack, Files(tmp_path).both() if request.param == "tls" else None)


CALLS: dict[str, Callable[[Any], int]] = {
    "small": lambda stub: stub.add(),
    "large": lambda stub: stub.add(bytes(100_000)),
    "reference": lambda stub: stub.add_with(print),
    "stream": lambda stub: sum(stub.add_as_stream()),
    "awaited": lambda stub: asyncio.run(liferaft.acall(stub.add)),
}


@pytest.mark.parametrize("is_crash", [False, True], ids=["stop", "crash"])
@pytest.mark.parametrize("kind", CALLS)
def test_a_call_that_begins_after_the_restart_reaches_the_new_server(
    scene: Scene, kind: str, *, is_crash: bool
) -> None:
    scene.restart(is_crash=is_crash)

    assert 1 == CALLS[kind](scene.stub)


def test_a_call_that_is_given_up_while_the_loop_reads_is_never_sent(scene: Scene) -> None:
    caught_up = scene.lender.caught_up
    runner = core_of(scene.stub).runner
    is_waiting = threading.Event()
    is_cancelled = threading.Event()

    async def wait_forever() -> None:
        try:
            is_waiting.set()
            await asyncio.Event().wait()
        finally:
            is_cancelled.set()

    def interrupt(_outcomes: object) -> None:
        assert is_waiting.wait(30)
        raise KeyboardInterrupt

    scene.restart()
    with (
        mock.patch.object(SocketLender, "_catch_up"),
        mock.patch.object(caught_up, "wait", wait_forever),
        mock.patch("liferaft.rpc.runtime.bridge._take", interrupt),
        pytest.raises(KeyboardInterrupt),
    ):
        scene.stub.add()

    assert is_cancelled.wait(30)
    runner.do(lambda: scene.lender._catch_up(READ_ITERATIONS))
    assert 1 == scene.stub.add()


def test_calls_do_not_wait_after_the_loop_has_taken_over_a_sent_call(scene: Scene) -> None:
    with mock.patch.object(SocketLoan, "peek", return_value=None):
        scene.stub.add()

    assert scene.lender.caught_up.is_set()


def test_calls_do_not_wait_if_nothing_has_arrived_during_the_loan(scene: Scene) -> None:
    answers = []

    core_of(scene.stub).runner.do(lambda: answers.append(scene.lender.take_back()))

    assert [True] == answers


@pytest.mark.parametrize("scene", ["tls"], indirect=True)
def test_calls_wait_for_an_end_that_the_thread_has_decrypted(scene: Scene) -> None:
    assert scene.lender.direct is not None
    assert scene.lender.direct.socket._tls is not None
    scene.lender.direct.socket._tls.has_ended = True
    answers = []

    core_of(scene.stub).runner.do(lambda: answers.append(scene.lender.take_back()))

    assert [False] == answers
