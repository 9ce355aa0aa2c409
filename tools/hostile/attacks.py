"""Attacks by clients that know only the address of a server.

They write to plain sockets, so the library on their side does not enforce the protocol. They have
no token, and no certificate or a revoked one. Against a server with TLS, the attacks on frames run
inside of TLS.
"""

import asyncio
import contextlib
import ssl
import struct
from collections.abc import Awaitable, Callable, Mapping
from random import Random
from typing import Final

import msgspec

from liferaft.cluster.members.envelope import NodeInfo, encode_envelope
from liferaft.cluster.members.revocation import REMOVAL_OBJECT
from liferaft.cluster.peers import PEER_OBJECT
from liferaft.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    Message,
    RequestVote,
    RequestVoteReply,
)
from liferaft.raft.types import NodeId
from liferaft.rpc.transport.base import FRAME_BYTES_MAX
from liferaft.rpc.transport.tls import Tls
from liferaft.rpc.transport.tls_session import TlsSession
from liferaft.rpc.wire import frames as wire
from liferaft.rpc.wire.codec import encode

_LENGTH: Final = struct.Struct(">I")

PAUSE: Final = 0.5
"""Average time in seconds before a closed connection is opened again."""

DRIBBLE_INTERVAL: Final = 0.2
"""Seconds between two bytes: a slow handshake that never looks like a dead connection."""


class Target(msgspec.Struct, frozen=True):
    """The address of a server, and a method that needs no authentication.

    For a node, `node_ids` are the members of its cluster, with its own id first, and `cluster` is
    the identity of that cluster.
    """

    host: str
    port: int
    object: str
    method: str
    arguments: bytes = b"\x90"
    cluster: str = ""
    node_ids: tuple[NodeId, ...] = ()
    has_tls: bool = False
    revoked: Tls | None = None
    """The certificate and the key of a former client."""


class Attacker:
    """Runs an attack over many connections, and counts its actions in `done`."""

    def __init__(self, target: Target) -> None:
        self.target = target
        self.random = Random(0)
        self.done = 0
        self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self.context.check_hostname = False
        self.context.verify_mode = ssl.CERT_NONE
        if target.revoked is not None and target.revoked.certificate:
            self.context.load_cert_chain(target.revoked.certificate, target.revoked.key)
        self._reached = asyncio.Event()

    def add_actions(self, count: int = 1) -> None:
        """Count actions of the attack, such as opened connections or sent frames."""
        self.done += count
        self._reached.set()

    async def wait_done(self, count: int) -> None:
        """Wait until `done` is at least `count`."""
        while self.done < count:
            self._reached.clear()
            await self._reached.wait()

    async def run(self, name: str) -> None:
        """Attack until cancelled."""
        attack = ATTACKS[name]
        async with asyncio.TaskGroup() as lanes:
            for _ in range(attack.connections):
                lanes.create_task(self._reconnect_forever(attack))

    async def _reconnect_forever(self, attack: "Attack") -> None:
        """Open a connection again each time that the server closes it."""
        while True:
            # The server may close the connection at any time: that is its defence.
            with contextlib.suppress(OSError, EOFError):
                await self._connect_once(attack)
            await asyncio.sleep(self.random.uniform(0, 2 * PAUSE))

    async def _connect_once(self, attack: "Attack") -> None:
        target = self.target
        context = self.context if target.has_tls and not attack.is_for_tls else None
        reader, writer = await asyncio.open_connection(target.host, target.port, ssl=context)
        try:
            await attack.run(self, reader, writer)
        finally:
            writer.transport.abort()


Run = Callable[[Attacker, asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


class Attack(msgspec.Struct, frozen=True):
    """`run` is called for each connection; `connections` are open at the same time."""

    run: Run
    connections: int
    is_for_nodes: bool = False
    is_for_tls: bool = False
    """Whether it attacks TLS itself. It gets a plain socket to a server with TLS."""
    lacks_access: bool = False
    """Whether it attacks a secure node that has few files, with a revoked certificate."""
    is_flood: bool = False
    """Whether it makes handshakes or valid calls as fast as the server can. No limit applies to
    their rate."""


def framed(frame: wire.Frame) -> bytes:
    """Return a frame with its length in front, as in the stream."""
    data = encode(frame)
    return _LENGTH.pack(len(data)) + data


def _handshake(attacker: Attacker, name: str | None = None) -> bytes:
    """Return the client's whole handshake for a new session, sent without waiting for answers."""
    session = attacker.random.randbytes(wire.SESSION_BYTES)
    hello = wire.Hello(wire.PROTOCOL_NAME, wire.PROTOCOL_VERSION, session)
    bind = wire.Bind(attacker.target.object if name is None else name, {}, is_resumed=False)
    return framed(hello) + framed(bind)


def _call(attacker: Attacker, number: int) -> bytes:
    target = attacker.target
    arguments = msgspec.Raw(target.arguments)
    return framed(wire.Call(number, 1, target.object, target.method, None, arguments))


async def _until_closed(reader: asyncio.StreamReader) -> None:
    """Read and ignore everything until the server closes the connection."""
    while await reader.read(65536):
        pass


async def silent(attacker: Attacker, reader: asyncio.StreamReader, _: asyncio.StreamWriter) -> None:
    """Connect and send nothing. Counts connections."""
    attacker.add_actions()
    await _until_closed(reader)


async def dribble(
    attacker: Attacker, _: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    """Send the handshake byte by byte (slowloris). Counts bytes."""
    for byte in _handshake(attacker):
        writer.write(bytes([byte]))
        await writer.drain()
        attacker.add_actions()
        await asyncio.sleep(DRIBBLE_INTERVAL)


async def length_bombs(
    attacker: Attacker, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    """Announce a frame of the maximum size or larger, and send only a part. Counts frames."""
    writer.write(_handshake(attacker))
    await reader.readexactly(_LENGTH.size)  # Only a welcomed client may send large frames.
    if attacker.random.random() < 0.5:
        writer.write(_LENGTH.pack(attacker.random.choice((FRAME_BYTES_MAX + 1, 2**32 - 1))))
    else:
        writer.write(_LENGTH.pack(FRAME_BYTES_MAX))
        writer.write(bytes(attacker.random.choice((0, 1, 60_000, 4_000_000))))
    attacker.add_actions()
    await writer.drain()
    await _until_closed(reader)


async def half_frames(
    attacker: Attacker, _: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    """Make a call, and disconnect in the middle of the next frame. Counts connections."""
    writer.write(_handshake(attacker) + _call(attacker, 1))
    frame = _call(attacker, 2)
    writer.write(frame[: attacker.random.randrange(1, len(frame))])
    await writer.drain()
    attacker.add_actions()


async def garbage(
    attacker: Attacker, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    """Send frames of random bytes, with or without a handshake. Counts frames."""
    random = attacker.random
    if random.random() < 0.5:
        writer.write(_handshake(attacker))
    for _ in range(random.randrange(1, 20)):
        data = random.randbytes(random.randrange(1, 2_000))
        writer.write(_LENGTH.pack(len(data)) + data)
        attacker.add_actions()
    await writer.drain()
    await _until_closed(reader)


async def cancel_flood(
    attacker: Attacker, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    """Cancel each call immediately (rapid reset). Counts calls."""
    writer.write(_handshake(attacker))
    reading = asyncio.ensure_future(_until_closed(reader))
    try:
        number = 0
        while not reading.done():
            calls = range(number + 1, number + 101)
            writer.write(b"".join(_call(attacker, n) + framed(wire.Cancel(n)) for n in calls))
            await writer.drain()
            number += len(calls)
            attacker.add_actions(len(calls))
            await asyncio.sleep(0)
    finally:
        reading.cancel()


async def never_reads(
    attacker: Attacker, _: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    """Make calls without reading the answers. Counts calls."""
    writer.transport.pause_reading()  # type: ignore[attr-defined] # it is a read transport, too
    writer.write(_handshake(attacker))
    number = 0
    while True:
        number += 1
        writer.write(_call(attacker, number))
        await writer.drain()
        attacker.add_actions()
        await asyncio.sleep(0)


async def sessions(
    attacker: Attacker, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    """Open a new session on each connection. Counts sessions."""
    writer.write(_handshake(attacker))
    await writer.drain()
    await reader.readexactly(_LENGTH.size)
    attacker.add_actions()


async def tls_stalls(
    attacker: Attacker, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    """Stop before, inside or after the first message of the TLS handshake. Counts connections."""
    session = TlsSession(attacker.context, attacker.target.host)
    session.continue_handshake(b"")
    hello = session.take_records()
    writer.write(hello[: attacker.random.choice((0, len(hello) // 2, len(hello)))])
    attacker.add_actions()
    await _until_closed(reader)


async def tls_records(
    attacker: Attacker, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    """Send a truncated, a forged or a repeated TLS record. Counts connections."""
    session = TlsSession(attacker.context, attacker.target.host)
    received = b""
    while not session.continue_handshake(received):
        writer.write(session.take_records())
        received = await reader.read(65536)
        if not received:
            return
    handshake = session.encrypt(_handshake(attacker))
    record = session.encrypt(_call(attacker, 1))
    truncated = record[: attacker.random.randrange(1, len(record))]
    forged = record[:-8] + attacker.random.randbytes(8)
    writer.write(handshake + attacker.random.choice((truncated, forged, record + record)))
    await writer.drain()
    writer.write_eof()
    attacker.add_actions()
    await _until_closed(reader)


def _many_signatures(count: int) -> bytes:
    """Return a `Bind` with this many signatures, which take 15 times their size when decoded."""
    signatures = dict.fromkeys(map("{:x}".format, range(count)), "")
    return framed(wire.Bind("", signatures, is_resumed=False))


_BIND_BELOW_LIMIT: Final = _many_signatures(140_000)


async def large_binds(
    attacker: Attacker, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    """Send frames of almost 1 MiB that are costly to decode, or begin a larger one. Counts them."""
    writer.write(_handshake(attacker, REMOVAL_OBJECT))
    larger = _LENGTH.pack(60_000_000) + _BIND_BELOW_LIMIT
    for frame in (_BIND_BELOW_LIMIT, attacker.random.choice((_BIND_BELOW_LIMIT, larger))):
        writer.write(frame)
        attacker.add_actions()
        await writer.drain()
    await _until_closed(reader)


async def unfinished_binds(
    attacker: Attacker, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    """Send a frame of almost 1 MiB without its last byte. Counts frames."""
    writer.write(_BIND_BELOW_LIMIT[:-1])
    attacker.add_actions()
    await writer.drain()
    await _until_closed(reader)


async def one_way_calls(
    attacker: Attacker, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    """Bind the object that needs no access, and flood it with invalid calls. Counts calls."""
    writer.write(_handshake(attacker, REMOVAL_OBJECT))
    for _ in ("Welcome", "Bound"):
        await reader.readexactly(_LENGTH.unpack(await reader.readexactly(_LENGTH.size))[0])
    count = 10_000
    writer.write(framed(wire.Notify(REMOVAL_OBJECT, "missing", wire.NOTHING)) * count)
    attacker.add_actions(count)
    await _until_closed(reader)


async def reserve(
    attacker: Attacker, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    """Bind the reserved object that needs no access, and stay. Counts connections."""
    writer.write(_handshake(attacker, REMOVAL_OBJECT))
    attacker.add_actions()
    await _until_closed(reader)


async def huge_numbers(
    attacker: Attacker, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    """Send Raft messages with impossible terms and indexes. Counts messages."""
    writer.write(_handshake(attacker, PEER_OBJECT))
    reading = asyncio.ensure_future(_until_closed(reader))
    try:
        while not reading.done():
            messages = tuple(_message(attacker) for _ in range(20))
            envelope = encode_envelope(NodeInfo(), "", messages)
            arguments = msgspec.Raw(encode((attacker.target.cluster, envelope, b"")))
            writer.write(framed(wire.Notify(PEER_OBJECT, "deliver", arguments)))
            await writer.drain()
            attacker.add_actions(len(messages))
            await asyncio.sleep(0.01)
    finally:
        reading.cancel()


NUMBERS: Final = (-(2**63), -1, 10**9, 2**40, 2**62, 2**62 + 1, 2**63 - 1, 2**63, 2**64 - 1)
"""Terms and indexes that are invalid, or higher than any cluster reaches."""


def _message(attacker: Attacker) -> Message:
    """Return a message that no correct node sends, from a sender that is not a member.

    Without authentication, an attacker could also imitate a member with valid messages. This attack
    does not cover that.
    """
    draw = attacker.random.choice
    own = attacker.target.node_ids[0] if attacker.target.node_ids else "n1"
    number, other = draw(NUMBERS), draw((0, 1, *NUMBERS))
    return draw(
        (
            RequestVote(number, "stranger", own, other, other, is_transfer=True),
            RequestVoteReply(number, "stranger", own, is_granted=True),
            AppendEntries(number, "stranger", own, other, other, (), other, other),
            AppendEntries(0, "stranger", own, number, other, (), number, 1),
            AppendEntriesReply(
                term=number,
                source="stranger",
                target=own,
                is_success=draw((True, False)),
                match_index=other,
                rejected_index=number,
                conflict_term=other,
                conflict_index=number,
                round=other,
            ),
        )
    )


ATTACKS: Final[Mapping[str, Attack]] = {
    "silent": Attack(silent, connections=1_000),
    "dribble": Attack(dribble, connections=1_000),
    "length-bombs": Attack(length_bombs, connections=100),
    "half-frames": Attack(half_frames, connections=100),
    "garbage": Attack(garbage, connections=100),
    "cancel-flood": Attack(cancel_flood, connections=4),
    "never-reads": Attack(never_reads, connections=4, is_flood=True),
    "sessions": Attack(sessions, connections=50),
    "tls-stalls": Attack(tls_stalls, connections=500, is_for_tls=True),
    "tls-records": Attack(tls_records, connections=50, is_for_tls=True, is_flood=True),
    "huge-numbers": Attack(huge_numbers, connections=4, is_for_nodes=True),
    "few-files": Attack(
        tls_stalls, connections=300, is_for_tls=True, lacks_access=True, is_flood=True
    ),
    "reserve": Attack(reserve, connections=300, lacks_access=True, is_flood=True),
    "large-binds": Attack(large_binds, connections=20, lacks_access=True),
    "unfinished-binds": Attack(unfinished_binds, connections=100, lacks_access=True, is_flood=True),
    "one-way-calls": Attack(one_way_calls, connections=20, lacks_access=True, is_flood=True),
}
