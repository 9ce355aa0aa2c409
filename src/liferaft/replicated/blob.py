"""`Blob`: a large value of a replicated state that lives on disk. Only liferaft's classes use it.

Commands make and drop blobs, and only queries read them. So no command waits for the disk, and none
depends on what the disk of one node has. `cluster.blobs` moves the values.

Clients import this module together with a replicated class, so it does not import the node.
"""

from typing import Final

from liferaft.errors import LiferaftError, NotYet, UsageError
from liferaft.replicated.blob_type import Blob
from liferaft.replicated.object_api import CommandContext, QueryContext, depends_on, running

__all__ = ["LOADED", "Blob", "BlobMissing", "load_blob", "store_blob", "volume_headroom"]

LOADED: Final = object()
"""The key for `depends_on` of all queries that wait for the disk."""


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


def volume_headroom() -> int | None:
    """Return the bytes by which the state may grow, as the leader decided it for this command.

    The result is negative if the volumes lack a part of their reserve. Ample headroom, or the
    lack of a node, gives None. See `cluster.space`.
    """
    context = running.context
    if not isinstance(context, CommandContext):
        return None
    context.is_headroom_used = True
    return context.headroom_bytes


def load_blob(value: bytes | Blob, *, may_read: bool = True) -> bytes:
    """Return the bytes for a result of `store_blob`, in a query.

    Raises `NotYet` while the value is on disk: the node reads it, and evaluates the query again.
    Without `may_read`, it starts no read, so the query must wait for another blob.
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
    if value.id in context.blobs.missing.failing:
        raise BlobMissing("it is damaged or missing on the disks of all reachable nodes")
    if may_read:
        context.blobs.request(value.id)
    depends_on(LOADED)
    raise NotYet
