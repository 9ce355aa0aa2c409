"""Describes log entries for `liferaft wal inspect --entries`, in one line for each command.

Arguments are decoded as plain MessagePack, so no class of the user is imported. Any client can
choose them, and another version of liferaft can have written an entry. So the length of a line is
limited, and data that cannot be decoded is shown as bytes.
"""

import json
from itertools import islice
from typing import Final

import msgspec
from msgspec import Raw
from msgspec.msgpack import Ext, decode

from liferaft.cli.output import printable, shortened
from liferaft.cluster.divergence import Verdict
from liferaft.cluster.upgrades.active_code import ActiveCode
from liferaft.errors import InvariantViolated
from liferaft.raft.types import Configuration, Entry, EntryKind
from liferaft.replicated.command import CommandKind, Envelope, command_name, unpack
from liferaft.rpc.wire.frames import Call
from liferaft.serialization.messagepack import TYPE_EXTENSION, ZONED_TIME_EXTENSION

_ARGUMENT_LENGTH_MAX: Final = 120
"""Enough for the key, the method and short arguments of an actor's call."""

_TEXT_LENGTH_MAX: Final = 400
_LEVELS_MAX: Final = 8
_DECODED_BYTES_MAX: Final = 64 * 1024
"""Only the size of a larger argument is shown. Decoded, it could need 100 times as much memory."""

_CALL_BYTES_MAX: Final = 16 * _DECODED_BYTES_MAX
"""The same for all arguments of a call together, which can be millions."""

_SESSION_DIGITS: Final = 8
"""Enough of a session's random id to distinguish the clients."""

_UNDECODABLE: Final = (msgspec.DecodeError, ValueError, TypeError, RecursionError)
"""The decoder raises `TypeError` if a record is the key of a dict."""


class Line(msgspec.Struct, frozen=True):
    """A command, or an entry without commands. `name` is the name that `--skip-entry` takes."""

    name: str
    index: int
    term: int
    kind: str
    text: str
    session: str | None = None
    call: int | None = None

    def __str__(self) -> str:
        line = f"{self.name}: term {self.term}, {self.text}"
        if self.session is None:
            return line
        call = "" if self.call is None else f", call {self.call}"
        return f"{line}  [session {self.session[:_SESSION_DIGITS]}{call}]"


def describe_entry(entry: Entry) -> list[Line]:
    """Return a line for each command of the entry, or one line that says what the entry is."""
    try:
        if entry.kind == EntryKind.COMMAND:
            return _describe_envelope(entry, unpack(entry.data))
        if entry.kind == EntryKind.NOOP:
            return [_line(entry, "noop", "the empty entry of a new leader")]
        if entry.kind == EntryKind.CONFIGURATION:
            members = describe_members(decode(entry.data, type=Configuration))
            return [_line(entry, "configuration", f"sets the configuration: {members}")]
    except (InvariantViolated, *_UNDECODABLE):
        return [_unknown(entry)]
    return [_unknown(entry)]


def describe_members(configuration: Configuration) -> str:
    """Return the voters and the learners of a configuration."""
    groups = (
        ("voters", configuration.voters),
        ("outgoing voters", configuration.voters_outgoing),
        ("learners", configuration.learners),
    )
    listed = "; ".join(f"{name} {', '.join(members)}" for name, members in groups if members)
    return (
        listed or "none (the cluster was not bootstrapped yet, or the node was added to it later)"
    )


def _describe_envelope(entry: Entry, envelope: Envelope) -> list[Line]:
    match envelope.kind:
        case CommandKind.CALL if envelope.calls:
            return [
                msgspec.structs.replace(
                    _line(entry, "command", _call(call), session),
                    name=command_name(entry.index, position, len(envelope.calls)),
                    call=call.number,
                )
                for position, (session, call) in enumerate(envelope.calls)
            ]
        case CommandKind.OPEN_SESSION:
            code = f" and {_activation(envelope)}" if envelope.body else ""
            return [_line(entry, "session", f"opens a client session{code}", envelope.session)]
        case CommandKind.TIME:
            return [_line(entry, "time", "advances log time")]
        case CommandKind.CODE:
            return [_line(entry, "code", _activation(envelope))]
        case CommandKind.VERDICT:
            verdict = decode(envelope.body, type=Verdict)
            text = f"keeps the state of {', '.join(verdict.nodes)}: {verdict.finding}"
            return [_line(entry, "verdict", text)]
        case _:
            return [_unknown(entry)]


def _line(entry: Entry, kind: str, text: str, session: bytes | None = None) -> Line:
    return Line(
        name=str(entry.index),
        index=entry.index,
        term=entry.term,
        kind=kind,
        text=shortened(printable(text[: _TEXT_LENGTH_MAX + 1]), _TEXT_LENGTH_MAX),
        session=None if session is None else session.hex(),
    )


def _unknown(entry: Entry) -> Line:
    size = f"{len(entry.data)} bytes"
    data = shortened(_value(entry.data), _ARGUMENT_LENGTH_MAX)
    return _line(entry, "unknown", f"unknown format (kind {entry.kind}, {size}): {data}")


def _activation(envelope: Envelope) -> str:
    return f"activates the code of {', '.join(decode(envelope.body, type=ActiveCode).classes)}"


def _call(call: Call) -> str:
    if len(call.arguments) > _CALL_BYTES_MAX:
        return f"{call.object}.{call.method}(<{len(call.arguments)} bytes>)"
    try:
        given = decode(call.arguments, type=list[Raw] | dict[str, Raw])
    except _UNDECODABLE:
        return f"{call.object}.{call.method}({_undecoded(call.arguments)})"
    if isinstance(given, dict):
        labeled = ((f"{name}=", data) for name, data in given.items())
    else:
        labeled = (("", data) for data in given)
    # The line has no room for more arguments than characters, so the others are not decoded.
    arguments = (label + _argument(data) for label, data in islice(labeled, _TEXT_LENGTH_MAX))
    return f"{call.object}.{call.method}({', '.join(arguments)})"


def _argument(data: Raw) -> str:
    if len(data) > _DECODED_BYTES_MAX:
        return f"<{len(data)} bytes>"
    try:
        return shortened(_value(decode(data, ext_hook=_extension)), _ARGUMENT_LENGTH_MAX)
    except _UNDECODABLE:
        return _undecoded(data)


def _undecoded(data: Raw) -> str:
    return f"<MessagePack {shortened(_value(bytes(data)), _ARGUMENT_LENGTH_MAX)}>"


def _extension(code: int, data: memoryview) -> object:
    return str(data, "utf-8") if code == ZONED_TIME_EXTENSION else Ext(code, bytes(data))


def _value(value: object, level: int = 0) -> str:
    """Return a decoded value in the notation of Python."""
    if level > _LEVELS_MAX:
        return "..."
    match value:
        case str():
            return json.dumps(value[:_ARGUMENT_LENGTH_MAX], ensure_ascii=False)
        case bytes():
            return repr(value[:_ARGUMENT_LENGTH_MAX])
        case [Ext(code=code), named] if code == TYPE_EXTENSION:
            # The name of the type precedes a value such as a tuple, if its annotation is `Any`.
            return _value(named, level + 1)
        case list() | tuple():
            return f"[{', '.join(_value(each, level + 1) for each in value)}]"
        case dict():
            pairs = (
                f"{_value(key, level + 1)}: {_value(each, level + 1)}"
                for key, each in value.items()
            )
            return f"{{{', '.join(pairs)}}}"
        case Ext():
            return f"<{len(bytes(value.data))} bytes>"
        case _:
            return str(value)
