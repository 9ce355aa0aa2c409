"""The harness for lines: a server and its clients on real sockets.

A `Scene` makes its calls on a line of one kind. They wait there without a limit, until the test
cuts the line or calls `lose_patience`. A `Peer` is a client whose frames the test chooses.
"""

import asyncio
import os
import socket
import sqlite3
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from contextvars import ContextVar
from typing import Any

import msgspec
import pytest

import liferaft
from liferaft.rpc.client.line_calls import Line
from liferaft.rpc.runtime.stub import core_of
from liferaft.rpc.server.lines import ServedLine
from liferaft.rpc.transport.frames import FrameSplitter
from liferaft.rpc.transport.tls import Credentials, Tls
from liferaft.rpc.wire import frames as wire
from liferaft.rpc.wire.codec import decode_frame, encode
from tests.rpc.objects import connection_of
from tests.support.certificates import Files
from tests.support.frames import encode_frame

TIMEOUT = 20.0
USER = "user" * 8
ADMIN = "admin" * 8
LEFT_OVER = ContextVar("left_over", default=0)

KINDS = pytest.mark.parametrize("kind", ["thread", "loop", "task"])
"""A thread calls and a thread reads; the server's loop reads; or a task calls."""
SECURITY = pytest.mark.parametrize("is_secure", [False, True], ids=["plain", "tls"])


class Tally:
    def __init__(self) -> None:
        self.numbers: list[int] = []
        self.begun = threading.Semaphore(0)
        self.gate = threading.Event()
        self.was_cancelled = threading.Event()
        self.action: Callable[[], int] = int
        self._database: sqlite3.Connection | None = None

    def add(self, number: int) -> int:
        self.numbers.append(number)
        return len(self.numbers)

    def add_padded(self, number: int, _padding: bytes) -> int:
        return self.add(number)

    async def add_async(self, number: int) -> int:
        return self.add(number)

    @liferaft.oneway
    def post(self, number: int) -> None:
        self.add(number)

    def add_as_stream(self, number: int) -> Iterator[int]:
        yield self.add(number)

    def add_with(self, number: int, _listener: Callable[[], None]) -> int:
        return self.add(number)

    def hold(self, number: int) -> int:
        """Add a number, and return when the gate is open."""
        count = self.add(number)
        self.begun.release()
        assert self.gate.wait(TIMEOUT)
        return count

    def until_cancelled(self) -> None:
        self.begun.release()
        while not liferaft.cancelled() and not self.gate.wait(0.005):
            pass
        self.was_cancelled.set()

    @liferaft.idempotent
    def zeros(self, count: int) -> bytes:
        return bytes(count)

    def swap(self, number: int) -> int:
        before = LEFT_OVER.get()
        LEFT_OVER.set(number)
        return before

    def act(self) -> int:
        return self.action()

    def select(self, _padding: bytes) -> int:
        self._database = self._database or sqlite3.connect(":memory:")
        return int(self._database.execute("SELECT 7").fetchone()[0])

    def close_database(self) -> None:
        assert self._database is not None
        self._database.close()

    @liferaft.raises(KeyError)
    def fail(self, is_declared: bool) -> None:
        raise KeyError("no") if is_declared else ZeroDivisionError("no")

    @liferaft.role("admin")
    def erase(self) -> None:
        self.numbers.clear()


@liferaft.concurrent
class ConcurrentTally(Tally):
    pass


async def pass_on(invocation: Any, proceed: Any) -> Any:
    return await proceed(invocation)


def until(is_true: Callable[[], object], step: Callable[[], object] = os.sched_yield) -> None:
    """Repeat a step until a condition holds."""
    deadline = time.monotonic() + TIMEOUT
    while not is_true():
        assert time.monotonic() < deadline
        step()


class Scene:
    """Starts servers and clients, and ends them after the test."""

    def __init__(self, stack: ExitStack, patch: pytest.MonkeyPatch, kind: str) -> None:
        self.stack = stack
        self.patch = patch
        self.kind = kind
        self.files: Files | None = None
        self.answer_count = 0
        """The answers that stubs have read from lines."""
        self._threads = stack.enter_context(ThreadPoolExecutor(8))
        receive = Line.receive

        def counted(line: Line) -> Any:
            answer = receive(line)
            self.answer_count += answer is not None
            return answer

        patch.setattr(Line, "receive", counted)
        for module in ("lines", "thread_calls", "task_calls"):
            patch.setattr(f"liferaft.rpc.client.{module}.PATIENCE", 3 * TIMEOUT)
        patch.setattr("liferaft.rpc.client.lines.PAUSE_AFTER_BREAK", 0.0)

    def serve(
        self, tally: Tally | None = None, address: str = "127.0.0.1:0", **options: Any
    ) -> Any:
        self.tally = tally or Tally()
        if self.kind == "loop":
            options.setdefault("interceptors", [pass_on])  # They need the event loop.
        if "network" not in options:
            options["tls"] = self.files and self.files.both()
        options.setdefault("tokens", liferaft.Tokens({USER: ["user"], ADMIN: ["admin"]}))
        self.callee = liferaft.serve(self.tally, Tally, address, name="Tally", **options)
        self.stack.callback(self.callee.stop)
        self.stack.callback(self.tally.gate.set)
        self.server: Any = self.callee._server
        return self.callee

    def connect(self, address: str = "", **options: Any) -> Any:
        if "network" not in options:
            options["tls"] = self.files and self.files.caller("caller")
        options = {"token": USER, "timeout": TIMEOUT, **options}
        self.stub: Any = liferaft.connect(Tally, address or self.callee.address, **options)
        self.stack.callback(liferaft.close, self.stub)
        return self.stub

    def start(self, tally: Tally | None = None, **options: Any) -> Tally:
        """Serve an object, and connect a stub whose next call uses a line."""
        self.serve(tally, **options)
        self.connect()
        self.warm()
        return self.tally

    def warm(self, name: str = "zeros", argument: int = 0) -> None:
        before = self.answer_count
        until(lambda: self.answer_count > before, lambda: self.call(name, argument))

    def call(self, name: str, *arguments: Any) -> Any:
        method = getattr(self.stub, name)
        if self.kind == "task":
            return asyncio.run(liferaft.acall(method, *arguments))
        return method(*arguments)

    def call_on_line(self, name: str, *arguments: Any) -> Any:
        before = self.answer_count
        try:
            return self.call(name, *arguments)
        finally:
            assert self.answer_count > before, "the call has used the main connection"

    def submit(self, function: Callable[..., Any], *arguments: Any) -> Future[Any]:
        return self._threads.submit(function, *arguments)

    def hold(self, number: int) -> Future[int]:
        """Begin a call, and return when its method runs."""
        future = self.submit(self.call, "hold", number)
        assert self.tally.begun.acquire(timeout=TIMEOUT)
        return future

    def lose_patience(self) -> None:
        """Let each later call be handed over almost at once."""
        for module in ("thread_calls", "task_calls"):
            self.patch.setattr(f"liferaft.rpc.client.{module}.PATIENCE", 0.002)
        for line in self.lines._tasks.lines:
            core_of(self.stub).runner.do(line._check_progress)  # Its timer is set already.

    def on_loop(self, function: Callable[..., Any], *arguments: Any) -> Any:
        async def run() -> Any:
            return function(*arguments)

        return asyncio.run_coroutine_threadsafe(run(), self.server.loop).result(TIMEOUT)

    def until(self, is_true: Callable[[], object]) -> None:
        until(lambda: self.on_loop(is_true))

    @property
    def lines(self) -> Any:
        return connection_of(self.stub).lines

    @property
    def client_line(self) -> Any:
        lines = self.lines
        return (*lines._threads.lines, *lines._loop.lines, *lines._tasks.lines)[0]

    @property
    def served(self) -> list[ServedLine]:
        return self.on_loop(lambda: list(self.server.lines.open.values()))

    def cut_lines(self) -> None:
        self.on_loop(self.server.lines.close)

    def peer(self, session: bytes = b"", token: str = USER, name: str = "caller") -> "Peer":
        tls = self.files and self.files.caller(name)
        peer = Peer(self.callee.address, session or os.urandom(16), token, tls)
        self.stack.callback(peer.socket.close)
        return peer

    def main(self, session: bytes = b"", token: str = USER) -> "Peer":
        peer = self.peer(session, token)
        peer.send(wire.Bind("Tally", {}, is_resumed=False))
        assert isinstance(peer.receive(), wire.Bound)
        return peer

    def line(self, main: "Peer", name: str = "Tally") -> "Peer":
        peer = self.peer(main.session, main.token)
        assert peer.attach(name, has_thread=self.kind != "loop")
        self.on_loop(int)  # The server has finished with the frame.
        return peer


class Peer:
    """One connection, after its `Hello`."""

    def __init__(self, address: str, session: bytes, token: str, tls: Tls | None) -> None:
        host, port = address.split(":")
        self.session = session
        self.token = token
        self.name = ""
        self.socket = socket.create_connection((host, int(port)), timeout=TIMEOUT)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if tls is not None:
            context = Credentials(tls, is_server=False).context
            self.socket = context.wrap_socket(self.socket, server_hostname=host)
        self._splitter = FrameSplitter(2**27)
        self._frames: list[bytes] = []
        self.send(wire.Hello("liferaft", 1, session, token))
        assert isinstance(self.receive(), wire.Welcome)

    def send(self, frame: wire.Frame) -> None:
        self.socket.sendall(encode_frame(encode(frame), 2**27))

    def receive(self) -> Any:
        """Return the next frame, or None at the end of the connection."""
        while not self._frames:
            try:
                data = self.socket.recv(2**18)
            except ConnectionError:
                return None
            if not data:
                return None
            self._frames += self._splitter.feed(data)
        return decode_frame(self._frames.pop(0))

    def attach(self, name: str = "Tally", *, has_thread: bool = True) -> bool:
        self.send(wire.Attach(name, has_thread))
        answer = self.receive()
        self.name = answer.name if isinstance(answer, wire.Attached) else ""
        return bool(self.name)

    def begin(self, number: int, method: str, *arguments: Any, claim: str = "") -> None:
        metadata = {wire.LINE_KEY: claim} if claim else None
        data = msgspec.Raw(encode(arguments))
        self.send(wire.Call(number, 0, "" if self.name else "Tally", method, None, data, metadata))

    def result(self) -> Any:
        """Return the next result, the name of an error, or "closed"."""
        while isinstance(answer := self.receive(), wire.Working):
            pass
        if isinstance(answer, wire.Reply):
            return msgspec.msgpack.decode(answer.result)
        return msgspec.structs.astuple(answer)[2] if isinstance(answer, wire.Failure) else "closed"

    def call(self, number: int, method: str, *arguments: Any, claim: str = "") -> Any:
        try:
            self.begin(number, method, *arguments, claim=claim)
        except ConnectionError:
            return "closed"
        return self.result()

    def ping(self) -> None:
        """Return when the server has handled the earlier frames of a main connection."""
        self.send(wire.Ping(0))
        while isinstance(answer := self.receive(), wire.Working):
            pass
        assert isinstance(answer, wire.Pong)
