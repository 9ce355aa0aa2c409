"""The state in a backup as JSON, without the classes that wrote it."""

import base64
import math
import re
import secrets
from collections.abc import Callable, Container, Iterator
from contextlib import suppress
from typing import Any

import msgspec

from liferaft.replicated.log_time import MICROSECONDS
from liferaft.replicated.snapshot import MachineHead, ObjectHead, read_parts
from liferaft.replicated.state.encoding import Piece
from liferaft.replicated.state.splitting import join
from liferaft.replicated.timers import StoredTimer
from liferaft.storage.blobs.values import BlobId, size_of
from liferaft.storage.snapshots.backup_file import Backup, OnProgress, Progress

_Mark = Callable[[bytes], str | None]
"""Returns the placeholder for the id of a blob, and None for other bytes."""


def dump_backup(backup: Backup, on_progress: OnProgress) -> Iterator[str]:
    """Yield the JSON of a verified backup in pieces. Only one large value is in memory at a time.

    Raises `DamagedSnapshot` and `OSError`.
    """
    manifest = backup.content.manifest
    prefix = secrets.token_hex(16)  # No text of the state can look like a placeholder.
    outline = _outline(
        backup, lambda blob: prefix + blob.hex() if blob and blob in manifest else None
    )
    text = msgspec.json.format(msgspec.json.encode(outline)).decode()
    first, *rest = re.split(f'"{prefix}([0-9a-f]+)"', text)
    blobs = [bytes.fromhex(each) for each in rest[::2]]
    progress = Progress("printing large values", sum(map(size_of, blobs)), on_progress)
    yield first
    for blob, following in zip(blobs, rest[1::2], strict=True):
        value = backup.value(blob)
        shown = {"lost_bytes": size_of(blob)} if value is None else _text(value)
        yield msgspec.json.encode(shown).decode() + following
        progress.add(size_of(blob))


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


def _outline(backup: Backup, mark: _Mark) -> dict[str, Any]:
    """Return the attributes of each object and the pending timers, with placeholders for blobs."""
    head = backup.content.head
    found: dict[str, Any] = {"cluster": head.cluster_name, "index": head.index, "term": head.term}
    objects: dict[str, dict[str, list[Piece]]] = {}
    timers: list[dict[str, Any]] = []
    attributes: dict[str, list[Piece]] = {}
    sessions = 0
    for part in read_parts(backup.state()):
        match part:
            case MachineHead():
                found["log_time"] = part.log_time.seconds
            case dict():
                sessions += len(part)
            case list():
                timers += map(_timer, part)
            case ObjectHead():
                attributes = objects[part.name] = {}
            case Piece():
                # A large list or dict has several pieces with the same name.
                value, _ = msgspec.msgpack.decode(part.body, type=tuple[msgspec.Raw, msgspec.Raw])
                attributes.setdefault(part.name, []).append(
                    Piece(part.name, bytes(value), part.depth)
                )
    states = {
        name: {attribute: _decoded(pieces, mark) for attribute, pieces in each.items()}
        for name, each in objects.items()
    }
    return found | {"sessions": sessions, "timers": timers, "objects": states}


def _timer(timer: StoredTimer) -> dict[str, Any]:
    due, (name, method, arguments), _ = timer
    decoded = _decoded([Piece(method, arguments)], lambda _: None)
    return {"log_time": due / MICROSECONDS, "object": name, "method": method, "arguments": decoded}


def _decoded(pieces: list[Piece], mark: _Mark) -> Any:
    try:
        value, *others = (_plain(msgspec.msgpack.decode(each.body), mark) for each in pieces)
    except (msgspec.DecodeError, TypeError):
        # Only the class can decode a dict whose keys are records. Keep it as MessagePack.
        return {"msgpack": [base64.b64encode(each.body).decode() for each in pieces]}
    for piece, more in zip(pieces[1:], others, strict=True):
        assert piece.depth is not None, "only the first piece of a name has no depth"
        value = join(value, more, piece.depth)
    return value


def _plain(value: Any, mark: _Mark) -> Any:
    """Return the value with only those types and keys that JSON has."""
    match value:
        case dict():
            return {_key(_plain(key, mark)): _plain(each, mark) for key, each in value.items()}
        case [bytes() as blob] if marked := mark(blob):
            return marked
        case list() | tuple():
            return [_plain(each, mark) for each in value]
        case bytes():
            return _text(value)
        case msgspec.msgpack.Ext():
            return _text(bytes(value.data))  # a time with its zone, or the name of a class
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
    return value if isinstance(value, str) else msgspec.json.encode(value).decode()
