"""Fuzz targets for log entries, snapshots and text that users write."""

from collections.abc import Iterable

import msgspec

from liferaft.client.settings import parse_peers
from liferaft.errors import (
    AddressError,
    CannotApply,
    ConfigurationError,
    DamagedSnapshot,
    InvariantViolated,
    ProtocolError,
)
from liferaft.raft.types import Entry
from liferaft.recipes.todo import TodoList
from liferaft.replicated.command import CommandKind, pack, pieces_of_calls, unpack
from liferaft.replicated.machine import ReplicatedMachine
from liferaft.replicated.snapshot import MachineHead, SectionKind, read_sections, write_sections
from liferaft.rpc.transport.address import parse_addresses
from liferaft.rpc.transport.frames import joined
from liferaft.rpc.wire import frames
from liferaft.rpc.wire.codec import decode_frame, encode
from tests.fuzz.target import Broken, Target, join, pieces
from tools.sim.dictionary import Dictionary

SESSION = b"s" * 16
NO_SNAPSHOT = (DamagedSnapshot, ConfigurationError)
WITHOUT_BODY = (CommandKind.OPEN_SESSION, CommandKind.TIME)


def run_entry(data: bytes) -> None:
    """Apply the pieces of the input as the data of committed entries."""
    machine = new_machine()
    may_halt = False
    for index, piece in enumerate(pieces(data), 1):
        try:
            envelope = unpack(piece)
        except InvariantViolated:
            continue
        # `apply` itself decodes a verdict or a change of code, and refuses an unknown kind.
        is_decoded = bool(envelope.calls) or (envelope.kind in WITHOUT_BODY and not envelope.body)
        # A verdict or a change of code can halt the node at this entry, or at a later one.
        may_halt = may_halt or not is_decoded
        try:
            machine.apply(Entry(1, index, 0, piece))
        except (InvariantViolated, msgspec.DecodeError):  # Both stop the node.
            if is_decoded:
                raise
        except (CannotApply, ConfigurationError):
            if not may_halt:
                raise
            break
    machine.digest()


def run_commands(data: bytes) -> None:
    """The pieces are frames of a client. Replicas can apply every call that a server accepts."""
    replicas = [new_machine(), new_machine()]
    opening = pack(CommandKind.OPEN_SESSION, session=SESSION, wall_now=1.0, reading=1, seed=1)
    for machine in replicas:
        machine.apply(Entry(1, 1, 0, opening))
    for index, frame in enumerate(pieces(data), 2):
        try:
            call = decode_frame(frame)
        except ProtocolError:
            continue
        if not isinstance(call, frames.Call):
            continue
        # The repeated frame checks that a frame ends where the next command begins.
        entry = Entry(1, index, 0, calls(frame, frame, seed=index))
        answers = [reply for machine in replicas for reply in machine.apply(entry)]
        if call.method in ("items", "get", "size"):
            answers += [joined(machine.execute_query(call)) for machine in replicas]
        if any(not isinstance(decode_frame(a), frames.Reply | frames.Failure) for a in answers):
            raise Broken("the reply is invalid")
        if replicas[0].digest() != replicas[1].digest():
            raise Broken("two replicas differ")


def calls(*call_frames: bytes, seed: int = 7) -> bytes:
    """Return the data of an entry with these commands."""
    body = b"".join(pieces_of_calls([(SESSION, frame) for frame in call_frames]))
    return pack(CommandKind.CALL, wall_now=2.0, reading=2, seed=seed, body=body)


def new_machine() -> ReplicatedMachine:
    return ReplicatedMachine({"Todo": TodoList(), "KeyValue": Dictionary()})


def client_frames() -> list[bytes]:
    calls = [
        ("Todo", "add", ("buy milk", "me")),
        ("Todo", "complete", (1, "me")),
        ("Todo", "complete", (2**64 - 1, "")),
        ("Todo", "items", ()),
        ("KeyValue", "put", (b"k", b"v")),
        ("KeyValue", "get", (b"k",)),
        ("", "size", ()),
        ("Todo", "no_such_method", (1,)),
        ("Todo", "add", (1, 2)),
    ]
    return [
        encode(frames.Call(number, number - 1, name, method, None, msgspec.Raw(encode(arguments))))
        for number, (name, method, arguments) in enumerate(calls, 1)
    ]


def command_examples() -> Iterable[bytes]:
    yield join(client_frames())
    yield join([*client_frames()[:2], *client_frames()[:2]])
    for frame in client_frames():
        yield join([frame])


def entry_examples() -> Iterable[bytes]:
    opening = pack(CommandKind.OPEN_SESSION, session=SESSION, wall_now=1.0, reading=1, seed=1)
    commands = [calls(frame) for frame in client_frames()]
    yield join([opening, calls(*client_frames())])
    yield join([opening, calls()])
    yield join([opening, *commands])
    yield join([commands[0]])
    yield join([opening[:-1]])
    yield join([b"\x07" + opening[1:]])


def run_snapshot(data: bytes) -> None:
    """The pieces are snapshot sections; the first byte is the kind. Valid checksums are added."""
    kinds = len(SectionKind) - 1  # `write_sections` adds the section `END`.
    sections = ((SectionKind(1 + piece[0] % kinds), piece[1:]) for piece in pieces(data))
    machine = new_machine()
    try:
        prepared = machine.prepare(write_sections(sections))
    except NO_SNAPSHOT:
        return
    machine.install(prepared)
    machine.digest()
    if machine.can_snapshot:  # It cannot if the snapshot names other code.
        list(machine.snapshot())


def run_snapshot_bytes(data: bytes) -> None:
    """Change part of a valid snapshot; the reader must reject it or return the original state."""
    machine = new_machine()
    try:
        prepared = machine.prepare([data[:7], data[7:]])
    except NO_SNAPSHOT:
        return
    machine.install(prepared)
    has_right_checksums = b"".join(write_sections(read_sections([data]))) == data
    if not has_right_checksums or contents_of(machine.snapshot()) != contents_of([data]):
        raise Broken("the restored state differs from the written one")


def contents_of(chunks: Iterable[bytes]) -> list[object]:
    """Decode the first section, because that of 0.1.0 lacks fields that now have a default."""
    (_, first), *others = read_sections(chunks)
    return [msgspec.msgpack.decode(first, type=MachineHead), *others]


def snapshot_examples() -> Iterable[bytes]:
    for machine in (new_machine(), written_machine()):
        sections = list(read_sections(machine.snapshot()))
        yield join(bytes([kind - 1]) + body for kind, body in sections)
        yield join(bytes([kind - 1]) + body for kind, body in sections[:-1])
    # No record can have a field with this name.
    yield join(bytes([kind - 1]) + body.replace(b"text", b'te"t') for kind, body in sections)


def snapshot_bytes_examples() -> Iterable[bytes]:
    yield b"".join(new_machine().snapshot())
    written = b"".join(written_machine().snapshot())
    yield written
    yield written.replace(b"buy milk", b"buy silk")


def written_machine() -> ReplicatedMachine:
    machine = new_machine()
    opening = pack(CommandKind.OPEN_SESSION, session=SESSION, wall_now=1.0, reading=1, seed=1)
    machine.apply(Entry(1, 1, 0, opening))
    for index, frame in enumerate(client_frames(), 2):
        machine.apply(Entry(1, index, 0, calls(frame, seed=index)))
    return machine


# text: addresses and peers, as users write them.


def run_addresses(data: bytes) -> None:
    """Parsed addresses stay equal when they are formatted and parsed again."""
    text = data.decode("utf-8", "surrogateescape")
    try:
        addresses = parse_addresses(text)
    except AddressError:
        return
    if parse_addresses(",".join(map(str, addresses))) != addresses:
        raise Broken(f"{text!r} is read as {addresses}")


def run_peers(data: bytes) -> None:
    """Every node of the list has a name and an address."""
    try:
        peers = parse_peers(data.decode("utf-8", "surrogateescape"))
    except ConfigurationError:
        return
    if not all(name and address for name, address in peers.items()):
        raise Broken(f"{peers}")


def address_examples() -> Iterable[bytes]:
    yield b"127.0.0.1:7400"
    yield b"[::1]:7400,localhost:0"
    yield b"unix:/run/liferaft.sock"
    yield b"memory:name"
    yield "b\u00fccher.example:80".encode()
    yield b"127.0.0.1:99999"
    yield b"[::1:7400"
    yield b" a:1 , a:1"


def peer_examples() -> Iterable[bytes]:
    yield b"n1=127.0.0.1:7401,n2=127.0.0.1:7402"
    yield b"n1=[::1]:7401"
    yield b"n1,n1="
    yield b"n1="
    yield b",,"


TARGETS = (
    Target("entry", run_entry, entry_examples),
    Target("commands", run_commands, command_examples),
    Target("snapshot", run_snapshot, snapshot_examples),
    Target("snapshot_bytes", run_snapshot_bytes, snapshot_bytes_examples),
    Target("addresses", run_addresses, address_examples, input_bytes_max=512),
    Target("peers", run_peers, peer_examples, input_bytes_max=512),
)
