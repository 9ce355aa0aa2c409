"""The state in a snapshot as plain data for JSON, without the classes that wrote it."""

import base64
import math
from typing import Any

import msgspec

from liferaft.replicated.log_time import MICROSECONDS
from liferaft.replicated.snapshot import MachineHead, ObjectHead, read_parts
from liferaft.replicated.state.encoding import Piece
from liferaft.replicated.state.splitting import join
from liferaft.replicated.timers import StoredTimer
from liferaft.storage.disk import SystemDisk
from liferaft.storage.snapshots.file import read_state, verify_snapshot


def dump_snapshot(path: str) -> dict[str, Any]:
    """Return the attributes of each object in a snapshot or a backup, and its pending timers.

    Raises `DamagedSnapshot` and `OSError`.
    """
    disk = SystemDisk(is_read_only=True)
    head = verify_snapshot(disk, path).head
    found: dict[str, Any] = {"cluster": head.cluster_name, "index": head.index, "term": head.term}
    objects: dict[str, dict[str, list[Piece]]] = {}
    timers: list[dict[str, Any]] = []
    attributes: dict[str, list[Piece]] = {}
    sessions = 0
    for part in read_parts(read_state(disk, path)):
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
        name: {attribute: _decoded(pieces) for attribute, pieces in each.items()}
        for name, each in objects.items()
    }
    return found | {"sessions": sessions, "timers": timers, "objects": states}


def _timer(timer: StoredTimer) -> dict[str, Any]:
    due, (name, method, arguments), _ = timer
    call = {"object": name, "method": method, "arguments": _decoded([Piece(method, arguments)])}
    return {"log_time": due / MICROSECONDS, **call}


def _decoded(pieces: list[Piece]) -> Any:
    try:
        value, *others = (_plain(msgspec.msgpack.decode(each.body)) for each in pieces)
    except (msgspec.DecodeError, TypeError):
        # Only the class can decode a dict whose keys are records. Keep it as MessagePack.
        return {"msgpack": [base64.b64encode(each.body).decode() for each in pieces]}
    for piece, more in zip(pieces[1:], others, strict=True):
        assert piece.depth is not None, "only the first piece of a name has no depth"
        value = join(value, more, piece.depth)
    return value


def _plain(value: Any) -> Any:
    """Return the value with only those types and keys that JSON has."""
    match value:
        case dict():
            return {_key(_plain(key)): _plain(each) for key, each in value.items()}
        case list() | tuple():
            return [_plain(each) for each in value]
        case bytes():
            try:
                return value.decode()
            except UnicodeDecodeError:
                return f"base64:{base64.b64encode(value).decode()}"
        case msgspec.msgpack.Ext():
            return _plain(bytes(value.data))  # a time with its zone, or the name of a class
        case float() if not math.isfinite(value):
            return str(value)
        case _:
            return value


def _key(value: Any) -> str:
    return value if isinstance(value, str) else msgspec.json.encode(value).decode()
