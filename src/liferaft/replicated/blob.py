"""`Blob`: a large value of a replicated state that lives on disk. Only liferaft's classes use it.

Commands make and drop blobs, and only queries read them. So no command waits for the disk, and none
depends on what the disk of one node has. `cluster.blobs` moves the values.

Clients import this module together with a replicated class, so it does not import the node.
"""

from collections.abc import Iterable, Iterator
from typing import Any, Final

import msgspec

from liferaft.errors import InterfaceError, LiferaftError, NotYet, UsageError
from liferaft.replicated.object_api import CommandContext, QueryContext, depends_on, running
from liferaft.rpc.wire.records import field_names

LOADED: Final = object()
"""The key for `depends_on` of all queries that wait for the disk."""

_SCALARS: Final = frozenset({str, bytes, int, float, bool, type(None)})
_COLLECTIONS: Final = (tuple, list, set, frozenset)


class Blob(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """Names a value by its `BlobId`. The length of a blob is the size of that value in bytes."""

    id: bytes

    def __len__(self) -> int:
        return int.from_bytes(self.id[-4:])


class BlobMissing(LiferaftError):
    """A value is damaged or missing on this node, and no reachable member has it."""


def store_blob(data: bytes) -> bytes | Blob:
    """Return what a command keeps in place of `data`: a `Blob`, or without a node the bytes."""
    context = running.context
    if isinstance(context, QueryContext):
        raise UsageError("only a command can make a blob")
    if context is None or context.blobs is None:
        return data
    return Blob(context.blobs.add(data))


def load_blob(value: bytes | Blob) -> bytes:
    """Return the bytes for a result of `store_blob`, in a query.

    Raises `NotYet` while the value is on disk: the node reads it, and evaluates the query again.
    Raises `BlobMissing`.
    """
    if isinstance(value, bytes):
        return value
    context = running.context
    if context is None or isinstance(context, CommandContext) or context.blobs is None:
        raise UsageError("only a query on a node can read a blob")
    data = context.blobs.find(value.id)
    if data is not None:
        return data
    if value.id in context.blobs.not_found:
        raise BlobMissing("it is damaged or missing on the disks of all reachable nodes")
    context.blobs.request(value.id)
    depends_on(LOADED)
    raise NotYet


def check_no_blobs(method: str, classes: Iterable[type]) -> None:
    """Raise `InterfaceError` if the arguments or the result of a method can contain a `Blob`."""
    if Blob in classes:
        raise InterfaceError(
            f"{method} cannot take or return a Blob: a node keeps only the values that the"
            " attributes of its objects name. Pass the bytes"
        )


def blobs_in(value: object) -> Iterator[bytes]:
    """Yield the id of each `Blob` in a value."""
    waiting: list[Iterable[object]] = [[value]]
    while waiting:
        for part in waiting.pop():
            if type(part) in _SCALARS:
                continue
            if type(part) is Blob:
                yield part.id
            else:
                waiting.append(_parts_of(part))


def _parts_of(value: Any) -> Iterable[object]:
    if isinstance(value, _COLLECTIONS):
        return value
    if isinstance(value, msgspec.Struct):
        return msgspec.structs.astuple(value)
    if isinstance(value, dict):
        return value.items()
    return [getattr(value, name) for name in field_names(type(value))]
