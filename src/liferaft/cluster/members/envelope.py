"""The format of the messages between nodes, which is compatible across versions of liferaft.

An envelope contains the messages of one node for another. The signature of `RaftPeer.deliver`,
which carries it, stays the same in all versions. The envelope and the messages in it are arrays
that may get more fields at the end: a reader ignores unknown fields, and uses the defaults of
missing ones. Messages of an unknown kind are dropped.

The description of a node's code is larger than the rest of a heartbeat, and rarely changes. So each
envelope has the checksum of the description that its sender holds of its receiver (`known_code`),
and a node omits its description while that checksum is right. After a change, a lost message or a
restart, the checksums differ until the description has arrived. A node of 0.1.0 sends no checksum,
so it always gets the description.

The data of a large entry is sent as a separate argument, outside the envelope
(`detach_large_data`), because encoding it would copy it several times on the event loop.
"""

from collections.abc import Mapping, Sequence
from typing import Final

import msgspec
from msgspec.structs import replace

from liferaft.errors import ProtocolError
from liferaft.raft.messages import AppendEntries, Message
from liferaft.raft.types import EntryId, NodeId
from liferaft.rpc.wire.buffers import LARGE_BYTES

NOTHING: Final = EntryId(0, 0)
"""The value of `acknowledged` or `stored` if no entry is known to be on the node's disk."""


class NodeInfo(msgspec.Struct, frozen=True, array_like=True):
    """The information that a node sends about itself.

    - `disk_id`: the id of its data directory.
    - `level`: the feature level of its program. It is 0 if another node forwards the message.
    - `address`: the address for other nodes, empty if unknown. The receiver needs it to reply if
      its own log does not contain this address yet.
    - `code`: the encoded `active_code.CodeReport`, empty if the receiver already has it.
    - `boot_id`: a random number, drawn at each start of the node.
    - `is_eligible`: whether the node should lead; see `raft.events.FitnessChanged`.
    - `headroom_bytes`: the space that its volume has for actors, None if it is ample; see `space`.
    - `compare_interval`: its setting, 0 if unknown; see `divergence`.
    """

    disk_id: str = ""
    level: int = 0
    address: str = ""
    code: bytes = b""
    boot_id: int = 0
    is_eligible: bool = True
    headroom_bytes: int | None = None
    compare_interval: float = 0.0


class _Envelope(msgspec.Struct, frozen=True, array_like=True):
    """The messages from one node to another. `target_disk` is the receiver's disk id, if known."""

    source: NodeInfo
    target_disk: str
    messages: tuple[Message, ...]
    acknowledged: EntryId = NOTHING
    moved: dict[NodeId, str] = {}
    stored: EntryId = NOTHING
    known_code: int | None = None


class _RawEnvelope(msgspec.Struct, frozen=True, array_like=True):
    """An envelope whose messages are not decoded yet."""

    source: NodeInfo
    target_disk: str
    messages: tuple[msgspec.Raw, ...]
    acknowledged: EntryId = NOTHING
    moved: dict[NodeId, str] = {}
    stored: EntryId = NOTHING
    known_code: int | None = None


class Delivery(msgspec.Struct, frozen=True):
    """The contents of an envelope. `unknown` is the number of messages of an unknown kind.

    `acknowledged` is the highest term, and the last entry in it, that the source knows to be on the
    target's disk: see `MemberTable.acknowledged`. `stored` identifies the last entry that the
    source has synced to its own disk as a leader.

    `moved` has addresses that other nodes announced to the source and that are not in the log yet.
    `known_code` is the checksum of the target's `NodeInfo.code` as the source knows it.
    """

    source: NodeInfo
    target_disk: str
    messages: Sequence[Message]
    acknowledged: EntryId = NOTHING
    moved: Mapping[NodeId, str] = {}
    stored: EntryId = NOTHING
    known_code: int | None = None
    unknown: int = 0


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(_Envelope).decode
_decode_raw: Final = msgspec.msgpack.Decoder(_RawEnvelope).decode
_decode_message: Final = msgspec.msgpack.Decoder(Message).decode
_DECODE_ERRORS: Final = (msgspec.MsgspecError, UnicodeDecodeError, RecursionError)


def encode_envelope(
    source: NodeInfo,
    target_disk: str,
    messages: tuple[Message, ...],
    *,
    acknowledged: EntryId = NOTHING,
    moved: dict[NodeId, str] | None = None,
    stored: EntryId = NOTHING,
    known_code: int | None = None,
) -> bytes:
    """Return the envelope with these messages."""
    return _encode(
        _Envelope(source, target_disk, messages, acknowledged, moved or {}, stored, known_code)
    )


def detach_large_data(message: Message) -> tuple[Message, bytes]:
    """If a message has a single large entry, return (message without the entry's data, data).

    Otherwise return the unchanged message and no data.
    """
    if type(message) is AppendEntries and len(message.entries) == 1:
        entry = message.entries[0]
        if len(entry.data) >= LARGE_BYTES:
            return replace(message, entries=(replace(entry, data=b""),)), entry.data
    return message, b""


def decode_envelope(envelope: bytes | memoryview, data: bytes = b"") -> Delivery:
    """Return the contents of an envelope, without messages of an unknown kind.

    `data` is the data that `detach_large_data` separated. Raises `ProtocolError` if the bytes are
    not an envelope, or if `data` belongs to no entry.
    """
    try:
        found = _decode(envelope)
    except _DECODE_ERRORS:
        delivery = _decode_known_messages(envelope)
    else:
        delivery = Delivery(
            found.source,
            found.target_disk,
            found.messages,
            found.acknowledged,
            found.moved,
            found.stored,
            found.known_code,
        )
    return _with_data(delivery, data) if data else delivery


def _with_data(delivery: Delivery, data: bytes) -> Delivery:
    if len(delivery.messages) == 1:
        [message] = delivery.messages
        if type(message) is AppendEntries and len(message.entries) == 1:
            whole = replace(message, entries=(replace(message.entries[0], data=data),))
            return replace(delivery, messages=(whole,))
    raise ProtocolError("an envelope has data, and no entry for it")


def _decode_known_messages(envelope: bytes | memoryview) -> Delivery:
    try:
        found = _decode_raw(envelope)
    except _DECODE_ERRORS as error:
        raise ProtocolError(f"an envelope cannot be decoded: {error}") from error
    messages: list[Message] = []
    for each in found.messages:
        try:
            messages.append(_decode_message(each))
        except _DECODE_ERRORS:
            continue
    unknown = len(found.messages) - len(messages)
    return Delivery(
        found.source,
        found.target_disk,
        messages,
        found.acknowledged,
        found.moved,
        found.stored,
        found.known_code,
        unknown,
    )
