"""Reads many blobs from a node, in the order of its file, for followers and for backups.

Ids are hashes, so their order is unrelated to the order in the file. Reading by id would need a
disk seek for each blob. The receiver therefore first asks for the positions of the blobs, and then
requests the blobs in that order. The sender keeps no cursor and no open transaction between calls.
"""

import asyncio
import struct
from collections import defaultdict
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Iterator
from contextlib import aclosing
from typing import Final, Protocol, TypeAlias

from liferaft.errors import ProtocolError
from liferaft.rpc.client.download import pipelined
from liferaft.rpc.schema.decorators import idempotent, role
from liferaft.storage.blobs.values import ID_BYTES, BlobId, batches, chunks

Locate: TypeAlias = Callable[[list[BlobId]], Awaitable[list[int]]]
Read: TypeAlias = Callable[[list[BlobId]], Awaitable[list[bytes | None]]]

BLOB_OBJECT: Final = "_blobs"
"""The name of the `BlobSource` on every node."""

READ_BYTES: Final = 1024 * 1024
"""The limit for the total uncompressed size of the blobs that one call reads, called a *piece*. It
equals the size limit of an actor's state."""

_GROUP_POSITIONS: Final = 4096
_PLACED: Final = struct.Struct(f"<H{ID_BYTES}s")


@role("peer")
class BlobSource(Protocol):
    """The remote object through which other members copy this node's blobs.

    With an `index`, the node keeps its snapshot at that index for a while. Both methods raise
    `Refused` if it no longer has that snapshot, or belongs to another cluster.
    """

    @idempotent
    async def positions(self, cluster: str, index: int | None, ids: list[bytes]) -> list[int]:
        """Return each blob's position in the node's file, or any number for a missing blob."""

    @idempotent
    async def read(self, cluster: str, index: int | None, ids: list[bytes]) -> list[bytes | None]:
        """Return the compressed value of each blob, or None for a blob that this node lacks."""


async def in_file_order(locate: Locate, ids: Iterable[BlobId]) -> Iterator[BlobId]:
    """Return the ids in the order of their positions."""
    # Sorting a million ids at once would block the event loop for a second. So group them by ranges
    # of positions, and sort each group only when the iterator reaches it.
    groups: defaultdict[int, bytearray] = defaultdict(bytearray)
    async with aclosing(pipelined(locate, chunks(ids))) as answers:
        async for page, positions in answers:
            _check_count(page, len(positions))
            for blob, position in zip(page, positions, strict=True):
                group, place = divmod(position, _GROUP_POSITIONS)
                groups[group] += _PLACED.pack(place, blob)
    return (
        blob for group in sorted(groups) for _, blob in sorted(_PLACED.iter_unpack(groups[group]))
    )


async def download_blobs(
    locate: Locate, read: Read, ids: Iterable[BlobId], bytes_per_second: float
) -> AsyncGenerator[dict[BlobId, bytes | None], None]:
    """Yield the compressed values in pieces, which the caller must verify.

    The value is None for a blob that the source lacks. Raises the errors of `pipelined`.
    """
    loop = asyncio.get_running_loop()
    ordered = await in_file_order(locate, ids)
    due = loop.time()
    async with aclosing(pipelined(read, batches(ordered, READ_BYTES))) as answers:
        async for piece, values in answers:
            _check_count(piece, len(values))
            yield dict(zip(piece, values, strict=True))
            size_bytes = sum(len(each) for each in values if each is not None)
            # Limit the speed to `bytes_per_second`. The download falls behind while the caller
            # writes several pieces at once, so let it catch up by at most one second.
            due = max(due, loop.time() - 1) + size_bytes / bytes_per_second
            await asyncio.sleep(due - loop.time())


def _check_count(ids: list[BlobId], count: int) -> None:
    if count != len(ids):
        raise ProtocolError(f"a node has sent {count} answers for {len(ids)} blobs")
