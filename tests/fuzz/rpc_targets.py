"""Fuzz targets for the bytes that clients and servers send to each other."""

import asyncio
import datetime as dt
import decimal
import enum
import traceback
import uuid
from collections.abc import Iterable
from random import Random
from typing import Any, Protocol

import msgspec
import numpy as np

from liferaft.errors import InvalidArgument, LiferaftError, ProtocolError
from liferaft.rpc.client.connection import ClientConnection
from liferaft.rpc.runtime.connection import CallRequest
from liferaft.rpc.runtime.object_dispatcher import ObjectDispatcher
from liferaft.rpc.schema.decorators import oneway, raises
from liferaft.rpc.schema.interface import Interface
from liferaft.rpc.server.limits import Limits
from liferaft.rpc.server.server import Server
from liferaft.rpc.transport.address import parse_address
from liferaft.rpc.transport.frames import FrameSplitter, joined
from liferaft.rpc.wire import frames as wire
from liferaft.rpc.wire.codec import (
    decode_failure,
    decode_frame,
    encode,
    encode_failure,
    encode_raised,
)
from liferaft.testing.sim.environment.loop import run_simulated
from tests.fuzz.target import Broken, Target, join, pieces
from tests.fuzz.value_targets import array_without_data
from tests.rpc.manual_client import RecordedConnection, deliver
from tests.support.frames import encode_frame
from tools.memory_network import MemoryNetwork

FRAME_BYTES_MAX = 16 * 1024
SESSION = b"s" * 16
HOST = parse_address("memory:host")


class Color(enum.Enum):
    RED = "red"
    BLUE = "blue"


class Item(msgspec.Struct):
    text: str
    more: "Item | None" = None


class NotThere(Exception):
    key: str
    when: dt.datetime


class Full(ExceptionGroup[Exception]):
    """A class whose `__new__` rejects some arguments."""


class Everything(Protocol):
    """An interface with every supported type and every kind of method."""

    async def plain(self, number: int, text: str = "", *, data: bytes = b"") -> int: ...
    @raises(NotThere, Full)
    async def times(
        self,
        when: dt.datetime,
        date: dt.date,
        delta: dt.timedelta,
        exact: decimal.Decimal,
        name: uuid.UUID,
    ) -> dt.timedelta: ...
    async def shapes(
        self, items: list[Item], named: dict[str, Item], colors: set[Color], either: int | str
    ) -> dict[str, list[Item]]: ...
    async def anything(self, loose: Any, many: set[Any], keyed: dict[Any, Any]) -> Any: ...
    async def raw(self, exact: tuple[int, float, bool], rest: frozenset[int]) -> set[Any]: ...
    async def hang(self) -> None: ...
    @oneway
    async def poke(self, items: list[Any]) -> None: ...
    async def vectors(self, one: np.ndarray, more: dict[str, np.ndarray]) -> np.ndarray: ...


class EverythingObject:
    """An implementation whose methods only return."""

    async def plain(self, number: int, text: str = "", *, data: bytes = b"") -> int:
        return number + len(text) + len(data)

    async def times(
        self,
        when: dt.datetime,
        date: dt.date,
        delta: dt.timedelta,
        exact: decimal.Decimal,
        name: uuid.UUID,
    ) -> dt.timedelta:
        return delta

    async def shapes(
        self, items: list[Item], named: dict[str, Item], colors: set[Color], either: int | str
    ) -> dict[str, list[Item]]:
        return {name: [item, *items] for name, item in named.items()}

    async def anything(self, loose: Any, many: set[Any], keyed: dict[Any, Any]) -> Any:
        return [loose, keyed]

    async def raw(self, exact: tuple[int, float, bool], rest: frozenset[int]) -> set[Any]:
        return set(rest)

    async def hang(self) -> None:
        await asyncio.get_running_loop().create_future()

    async def poke(self, items: list[Any]) -> None: ...

    async def vectors(self, one: np.ndarray, more: dict[str, np.ndarray]) -> np.ndarray:
        return one


INTERFACE = Interface.of(Everything)
NOW = dt.datetime(2024, 2, 29, tzinfo=dt.UTC)
ARGUMENTS: dict[str, tuple[Any, ...]] = {
    "plain": (1, "text", b"data"),
    "times": (
        NOW,
        NOW.date(),
        dt.timedelta(days=1),
        decimal.Decimal("1.5"),
        uuid.UUID(int=7),
    ),
    "shapes": ([Item("a", Item("b"))], {"k": Item("c")}, {Color.RED}, "x"),
    "anything": ({"a": [1, None, 2.5]}, {1, "2"}, {1: b"x"}),
    "raw": ((1, 2.5, True), {3, 4}),
    "hang": (),
    "poke": ([1, [2]],),
    "vectors": (np.arange(3.0), {"a": np.array([["x", "yz"]])}),
}


def call(method: str, number: int = 1, acked_below: int = 1) -> wire.Call:
    arguments = msgspec.Raw(encode(ARGUMENTS[method]))
    return wire.Call(number, acked_below, "Everything", method, 2.5, arguments)


# frames: the splitter.


def run_splitter(data: bytes) -> None:
    """Feed the same stream in two ways; the frames must be equal."""
    cuts, stream = Random(len(data)), data
    whole, in_pieces = FrameSplitter(FRAME_BYTES_MAX), FrameSplitter(FRAME_BYTES_MAX)
    refused: list[bool] = []
    frames: list[list[bytes]] = []
    for splitter, sizes in ((whole, [len(stream)]), (in_pieces, [1, 2, 3, 5, 1000])):
        found: list[bytes] = []
        position = 0
        try:
            while position < len(stream):
                size = cuts.choice(sizes)
                found += splitter.feed(stream[position : position + size])
                position += size
            refused.append(False)
        except ProtocolError:
            refused.append(True)
        frames.append(found)
    if refused[0] != refused[1] or (frames[0] != frames[1] and not refused[0]):
        raise Broken(f"in one piece {frames[0]}, in several {frames[1]}")


def splitter_examples() -> Iterable[bytes]:
    yield b"".join(encode_frame(bytes([65 + n]) * n, FRAME_BYTES_MAX) for n in range(1, 9))
    yield b"\x00\x00\x40\x00" + b"x" * 64
    yield b"\xff\xff\xff\xff"


# wire_frame: one frame.


def run_wire_frame(data: bytes) -> None:
    """A decoded frame stays equal when it is encoded and decoded again."""
    try:
        frame = decode_frame(data)
    except ProtocolError:
        return
    if decode_frame(encode(frame)) != frame and not _has_nan(frame):
        raise Broken(f"{frame} changes when it is encoded again")


def _has_nan(frame: wire.Frame) -> bool:
    left = frame.time_left if isinstance(frame, wire.Call) else None
    return left is not None and left != left  # noqa: PLR0124 - only a NaN differs from itself


EXAMPLE_FRAMES: tuple[wire.Frame, ...] = (
    wire.Hello("liferaft", 1, SESSION),
    wire.Welcome(1, SESSION, FRAME_BYTES_MAX),
    wire.Bind("Everything", INTERFACE.signatures, is_resumed=False),
    wire.Bind("", {}, is_resumed=True),
    wire.Bound("", "Everything", is_durable=True),
    wire.Unbound("", "expired", "it was idle"),
    wire.Unbound("", "NoLeader", "none"),
    *(call(method, number) for number, method in enumerate(ARGUMENTS, 1)),
    wire.Reply(1, msgspec.Raw(b"\x01")),
    wire.Failure(1, "declared", "NotThere", "no", "", msgspec.Raw(b"\x93\x90\xa1k\xc0")),
    wire.Redirect(0, "127.0.0.1:1"),
    wire.Redirect(1, None),
    wire.Working(1),
    wire.Cancel(1),
    wire.Notify("Everything", "poke", msgspec.Raw(b"\x91\x90")),
    wire.Ping(2),
    wire.Pong(),
    wire.Goodbye("enough", is_final=False),
    wire.Bound("", "Everything", is_durable=False, thread_methods=("raw",)),
    wire.Attach("Everything", has_thread=True),
    wire.Attached("line"),
)


def wire_examples() -> Iterable[bytes]:
    return map(encode, EXAMPLE_FRAMES)


# arguments and results of methods.


def run_arguments(data: bytes) -> None:
    """The first byte selects the method; decoded arguments must be encodable again."""
    methods = sorted(INTERFACE.methods)
    method = (
        INTERFACE.methods[methods[data[0] % len(methods)]] if data else INTERFACE.methods["raw"]
    )
    try:
        arguments = method.arguments.decode(data[1:])
    except InvalidArgument:
        return
    method.arguments.encode(arguments)


def argument_examples() -> Iterable[bytes]:
    for position, method in enumerate(sorted(INTERFACE.methods)):
        yield bytes([position]) + encode(ARGUMENTS[method])
    yield bytes([sorted(INTERFACE.methods).index("anything")]) + b"\x93\xc0\x91\x81\x01\x02\x80"
    unsupported = array_without_data("|V1", 0)
    yield bytes([sorted(INTERFACE.methods).index("vectors")]) + encode((unsupported, {}))


_EXCEPTION_PACKAGES = {"builtins", "liferaft", "tests", "asyncio", "decimal", "msgspec", "numpy"}
"""The packages of the exceptions that this module, which has the interface, can name."""


def run_outcome(data: bytes) -> None:
    """Any answer from a server becomes a value or an exception that the client expects."""
    try:
        frame = decode_frame(data)
    except ProtocolError:
        return
    for method in INTERFACE.methods.values():
        if isinstance(frame, wire.Failure):
            _check_exception(decode_failure(frame, method.declared, method.undeclared))
        elif isinstance(frame, wire.Reply):
            try:
                _READER.read(CallRequest(method, ()), None, frame)
            except ProtocolError:
                continue


def _check_exception(error: BaseException) -> None:
    """The server chooses no class that the interface lacks, and the client can print the error."""
    packages = {cls.__module__.partition(".")[0] for cls in type(error).__mro__}
    if not isinstance(error, LiferaftError | NotThere | Full) or packages - _EXCEPTION_PACKAGES:
        raise Broken(f"the client gets {error!r}")
    traceback.format_exception(error)


def outcome_examples() -> Iterable[bytes]:
    declared = INTERFACE.methods["times"].declared
    undeclared = INTERFACE.methods["plain"].undeclared
    missing = NotThere("no such key")
    missing.key, missing.when = "k", NOW
    for error in (
        missing,
        Full("full", [ValueError("x")]),
        ValueError("other"),
        InvalidArgument("n"),
    ):
        yield encode_failure(1, error, declared)
        yield encode_raised(1, error, (), undeclared)
    for arguments in ARGUMENTS.values():
        yield encode(wire.Reply(1, msgspec.Raw(encode(arguments[0] if arguments else None))))
    yield encode(wire.Failure(1, "declared", "Full", "", "", msgspec.Raw(b"\x91\x92\xa1a\x90")))
    yield encode(wire.Failure(1, "liferaft", "NoSuchClass", "", "", wire.NOTHING))
    yield encode(wire.Failure(1, "declared", "ValueError", "", "", msgspec.Raw(b"\x91\x90")))
    for details in (
        {"classes": ["subprocess:SubprocessError"]},
        {
            "classes": [":NotThere"],
            "built_in": "SyntaxError",
            "attributes": {"text": 1, "lineno": 1},
        },
    ):
        yield encode(
            wire.Failure(1, "remote", "E", "", "", wire.NOTHING, msgspec.Raw(encode(details)))
        )


_READER = ClientConnection([HOST], interface=INTERFACE, network=MemoryNetwork(), random=Random(1))

# caller: a client whose server sends arbitrary frames.


def run_caller(data: bytes) -> None:
    """Each piece is a frame from the server, regardless of the calls that the client made."""
    sessions = Random(1)
    protocol: RecordedConnection[int] = RecordedConnection(
        INTERFACE,
        new_session_id=lambda: sessions.randbytes(wire.SESSION_BYTES),
    )
    now, made, answered = 0.0, 0, set[int]()
    protocol.opened(now)
    for piece in pieces(data):
        try:
            protocol.calls.call(
                INTERFACE.methods["hang"], (), now=now, deadline=now + 9, waiter=made + 1
            )
            made += 1
        except LiferaftError:  # a permanent error, or a server with a frame limit of 0
            protocol.time_passed(now)
        try:
            deliver(protocol, [piece], now)
        except ProtocolError as error:
            protocol.lost(error)
            protocol.opened(now)
        now += 0.3
        protocol.time_passed(now)
        if protocol.disconnect is not None:
            protocol.lost(protocol.disconnect.reason)
            protocol.opened(now)
        _check_caller(protocol, made, answered)


def _check_caller(protocol: RecordedConnection[int], made: int, answered: set[int]) -> None:
    for pending, _ in protocol.answers:
        if pending.waiter in answered:
            raise Broken(f"call {pending.waiter} is answered twice")
        answered.add(pending.waiter)
    protocol.answers.clear()
    if len(answered) + len(protocol.calls.session.pending) != made:
        raise Broken(
            f"of {made} calls {len(answered)} are answered, {protocol.calls.session.pending}"
        )
    if len(protocol.outgoing) > 4 * made + 4:
        raise Broken(f"{len(protocol.outgoing)} frames for {made} calls")
    for frame in protocol.outgoing:
        decode_frame(joined(frame))
    protocol.outgoing.clear()


def caller_examples() -> Iterable[bytes]:
    first_step = [encode(wire.Welcome(1, SESSION, FRAME_BYTES_MAX))]
    bound = [*first_step, encode(wire.Bound("", "Everything", is_durable=False))]
    yield join(first_step)
    yield join(bound)
    for frame in EXAMPLE_FRAMES:
        yield join([*bound, encode(frame)])
    yield join([*first_step, encode(wire.Unbound("", "mismatch", "plain differs"))])
    yield join([*bound, encode(wire.Welcome(1, b"other", 1)), encode(wire.Redirect(1, "a:1"))])


# server: a server whose client sends arbitrary frames.


def run_server(data: bytes) -> None:
    """Send frames over one connection. Afterwards the server still serves another client.

    `run_simulated` also raises the exception of a callback, or of a task that is not awaited.
    """
    run_simulated(lambda: _attack_server(pieces(data)))


async def _attack_server(frames: list[bytes]) -> None:
    network = MemoryNetwork()
    dispatcher = ObjectDispatcher(EverythingObject(), INTERFACE, threads=0)
    server = Server(
        HOST, network=network, random=Random(1), limits=Limits(frame_bytes_max=FRAME_BYTES_MAX)
    )
    server.host("Everything", dispatcher)
    await server.start()
    transport = await network.connect(HOST)
    raw_client = RawClient()
    transport.start(raw_client)
    for frame in frames:
        if len(frame) <= FRAME_BYTES_MAX:
            transport.send(frame)
        await asyncio.sleep(0.01)
    await _serve_an_honest_caller(network)
    await asyncio.sleep(server.limits.handshake_timeout)
    transport.close()
    await server.stop()
    await dispatcher.stop()


class RawClient:
    """A client that checks that all answers of the server are valid frames."""

    def frames_received(self, frames: list[bytes]) -> None:
        for frame in frames:
            decode_frame(frame)

    def connection_closed(self, reason: LiferaftError | None) -> None: ...
    def bytes_received(self) -> None: ...
    def frame_is_slow(self) -> None: ...
    def sending_paused(self) -> None: ...
    def sending_resumed(self) -> None: ...


async def _serve_an_honest_caller(network: MemoryNetwork) -> None:
    connection = ClientConnection(
        [HOST], interface=INTERFACE, network=network, random=Random(2), timeout=2.0
    )
    connection.open()
    answer = await connection.call(CallRequest(INTERFACE.methods["plain"], (1, "two", b"")))
    await connection.aclose()
    if answer != 4:
        raise Broken(f"a normal client gets {answer!r}")


def server_examples() -> Iterable[bytes]:
    first_step = [encode(wire.Hello("liferaft", 1, SESSION))]
    bound = [*first_step, encode(wire.Bind("", INTERFACE.signatures, is_resumed=False))]
    yield join(first_step)
    for method in ARGUMENTS:
        yield join([*bound, encode(call(method)), encode(call(method))])
    for frame in EXAMPLE_FRAMES:
        yield join([*bound, encode(call("hang")), encode(frame)])
        yield join([encode(frame)])
    yield join([*bound, *(encode(call("plain", number, number)) for number in (1, 9, 3, 1))])
    yield join([*first_step, encode(wire.Bind("Missing", {}, is_resumed=False))])
    yield join([*first_step, encode(wire.Bind("x" * 300, {"m": "t" * 300}, is_resumed=False))])


# handshake: the first raw bytes of a new connection.


def run_handshake(data: bytes) -> None:
    """Each side reads any first bytes as frames, or closes the connection."""
    try:
        frames = FrameSplitter(FRAME_BYTES_MAX).feed(data)[:8]
    except ProtocolError:
        return
    run_caller(join(frames))
    run_server(join(frames))


def handshake_examples() -> Iterable[bytes]:
    for frame in EXAMPLE_FRAMES[:7]:
        yield encode_frame(encode(frame), FRAME_BYTES_MAX)
    both = (EXAMPLE_FRAMES[0], EXAMPLE_FRAMES[2])
    yield b"".join(encode_frame(encode(frame), FRAME_BYTES_MAX) for frame in both)
    yield b"GET / HTTP/1.1\r\nHost: here\r\n\r\n"
    yield b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03"


TARGETS = (
    Target("frames", run_splitter, splitter_examples),
    Target("wire_frame", run_wire_frame, wire_examples),
    Target("arguments", run_arguments, argument_examples),
    Target("outcome", run_outcome, outcome_examples),
    Target("caller", run_caller, caller_examples),
    Target("server", run_server, server_examples),
    Target("handshake", run_handshake, handshake_examples),
)
