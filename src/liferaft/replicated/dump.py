"""The state in a backup as JSON, without the classes that wrote it."""

import base64
import datetime as dt
import json
import math
from collections.abc import Callable, Container, Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final, TypeAlias

import msgspec

from liferaft.errors import DamagedSnapshot
from liferaft.replicated.blob_type import Blob
from liferaft.replicated.log_time import MICROSECONDS
from liferaft.replicated.snapshot import MachineHead, ObjectHead, read_parts
from liferaft.replicated.state.encoding import Piece
from liferaft.replicated.state.graph import GraphHead
from liferaft.replicated.state.splitting import join
from liferaft.replicated.timers import StoredTimer
from liferaft.storage.blobs.values import NO_BLOBS, BlobId, Manifest, size_of
from liferaft.storage.snapshots.backup_file import Backup, OnProgress, Progress

_DECODING_ERRORS: Final = (
    msgspec.DecodeError,
    ValueError,
    TypeError,
    LookupError,
    AttributeError,
    OverflowError,
    StopIteration,
)

View: TypeAlias = Callable[[str, str, Any], Any]
"""Gets the names of an object and of its attribute, and the value. Returns the value to print."""


class Encoded(msgspec.Struct, frozen=True, gc=False):
    """Bytes or a blob that a `View` knows how to decode. They are decoded when they are printed."""

    value: object
    decode: Callable[[bytes], object]


def dump_backup(backup: Backup, view: View, on_progress: OnProgress) -> Iterator[str]:
    """Yield the JSON of a verified backup in pieces. Only one large value is in memory at a time.

    Raises `DamagedSnapshot` and `OSError`.
    """
    progress = Progress("printing large values", backup.value_bytes, on_progress)

    def load(blob: Blob) -> object:
        value = backup.value(blob.id)
        progress.add(size_of(blob.id))
        return {"lost_bytes": size_of(blob.id)} if value is None else value

    def expand(value: Encoded | Blob | bytes) -> object:
        if isinstance(value, bytes):
            return _text(value)
        if isinstance(value, Blob):
            return load(value)
        data = load(value.value) if isinstance(value.value, Blob) else value.value
        if isinstance(data, bytes):
            # Any client can store bytes that do not decode. They must not hide all other values.
            with suppress(*_DECODING_ERRORS, RecursionError):
                return _plain(value.decode(data), NO_BLOBS)
        return data

    # msgspec would build the whole text, and crashes if that exceeds a limit on memory.
    encoder = json.JSONEncoder(ensure_ascii=False, indent=2, default=expand)
    with _refusing_malformed_values():
        yield from encoder.iterencode(_outline(backup, view))


@contextmanager
def _refusing_malformed_values() -> Iterator[None]:
    """Checksums do not show whether the pieces of a forged file are values that fit together."""
    try:
        yield
    except _DECODING_ERRORS as error:
        raise DamagedSnapshot(f"the state has a malformed value: {error!r:.200}") from error
    except RecursionError as error:
        raise DamagedSnapshot("the state has a value that is nested too deeply") from error


@_refusing_malformed_values()
def lost_keys(backup: Backup) -> list[str]:
    """Return the keys of the rows whose values a verified backup lacks: the names of actors."""
    keys: set[str] = set()
    for part in read_parts(backup.state()) if backup.lost else ():
        if isinstance(part, Piece):
            # Only a user's class has dicts whose keys are records, and it has no blobs.
            with suppress(msgspec.DecodeError, TypeError):
                keys.update(_keys(msgspec.msgpack.decode(part.body), backup.lost, part.name))
    return sorted(keys)


def _keys(value: Any, blobs: Container[BlobId], key: str) -> Iterator[str]:
    """Yield the innermost key around each of the blobs. A row begins with its key."""
    match value:
        case [bytes() as blob] if blob in blobs:
            yield key
        case [str() as first, *fields]:
            for each in fields:
                yield from _keys(each, blobs, first)
        case [*items]:
            for each in items:
                yield from _keys(each, blobs, key)
        case dict():
            yield from _keys(list(value.items()), blobs, key)


def _outline(backup: Backup, view: View) -> dict[str, Any]:
    """Return the objects, pending timers and stored replies, with a `Blob` for each blob."""
    manifest = backup.content.manifest
    head = backup.content.head
    found: dict[str, Any] = {"cluster": head.cluster_name, "index": head.index, "term": head.term}
    objects: dict[str, dict[str, list[Piece]]] = {}
    timers: list[dict[str, Any]] = []
    attributes: dict[str, list[Piece]] = {}
    sessions = 0
    replies: list[Encoded] = []
    for part in read_parts(backup.state()):
        match part:
            case MachineHead():
                found["log_time"] = part.log_time.seconds
            case dict():
                sessions += len(part)
                stored = (reply for each in part.values() for reply in each.replies.values())
                replies += (Encoded(each, msgspec.msgpack.decode) for each in stored if each)
            case list():
                timers += map(_timer, part)
            case ObjectHead():
                attributes = objects[part.name] = {}
            case GraphHead():
                attributes.clear()
                attributes["invalid()"] = [Piece("", msgspec.msgpack.encode(part.mismatch))]
                attributes["graph()"] = [Piece("", msgspec.msgpack.encode([]))]
            case tuple():
                attributes["graph()"].append(Piece("", msgspec.msgpack.encode(part), depth=0))
            case Piece():
                # A large list or dict has several pieces with the same name.
                value, _ = msgspec.msgpack.decode(part.body, type=tuple[msgspec.Raw, msgspec.Raw])
                attributes.setdefault(part.name, []).append(
                    Piece(part.name, bytes(value), part.depth)
                )
    states = {
        name: {key: view(name, key, _decoded(pieces, manifest)) for key, pieces in each.items()}
        for name, each in objects.items()
    }
    return found | {"sessions": sessions, "replies": replies, "timers": timers, "objects": states}


def _timer(timer: StoredTimer) -> dict[str, Any]:
    due, (name, method, arguments), _ = timer
    decoded = _decoded([Piece(method, arguments)], NO_BLOBS)
    return {"log_time": due / MICROSECONDS, "object": name, "method": method, "arguments": decoded}


def _decoded(pieces: list[Piece], blobs: Manifest) -> Any:
    try:
        value, *others = (_plain(msgspec.msgpack.decode(each.body), blobs) for each in pieces)
    except (msgspec.DecodeError, TypeError, UnicodeDecodeError):
        # Only the class can decode a dict whose keys are records. Keep it as MessagePack. From
        # version 0.23 on, msgspec raises the same error for a string that is not UTF-8.
        return {"msgpack": [base64.b64encode(each.body).decode() for each in pieces]}
    for piece, more in zip(pieces[1:], others, strict=True):
        assert piece.depth is not None, "only the first piece of a name has no depth"
        value = join(value, more, piece.depth)
    return value


def _plain(value: Any, blobs: Manifest) -> Any:
    """Return the value with only the types and keys that JSON has, besides bytes and blobs."""
    match value:
        case dict():
            return {_key(key): _plain(each, blobs) for key, each in value.items()}
        case [bytes() as blob] if blob and blob in blobs:
            return Blob(blob)
        case list() | tuple():
            return [_plain(each, blobs) for each in value]
        case msgspec.msgpack.Ext():
            return _text(bytes(value.data))  # a time with its zone, or the name of a class
        case dt.datetime():
            return msgspec.to_builtins(value)
        case float() if not math.isfinite(value):
            return str(value)
        case _:
            return value


def _text(value: bytes) -> str:
    try:
        return value.decode()
    except UnicodeDecodeError:
        return f"base64:{base64.b64encode(value).decode()}"


def _key(value: Any) -> str:
    key = _plain(value, NO_BLOBS)
    if isinstance(key, str):
        return key
    if isinstance(key, bytes):
        return _text(key)
    return json.dumps(key, ensure_ascii=False, separators=(",", ":"), default=_text)
