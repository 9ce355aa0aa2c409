"""`Members`: copies blobs from the other nodes, and verifies them."""

import logging
from collections.abc import AsyncGenerator, Callable, Iterable
from contextlib import AbstractAsyncContextManager, aclosing
from functools import partial
from typing import Final, TypeAlias

from liferaft.cluster.blobs.transfer import BlobSource, download_blobs
from liferaft.cluster.questions import QUESTION_TIMEOUT
from liferaft.errors import LiferaftError
from liferaft.raft.types import NodeId
from liferaft.rpc.context.deadline import deadline
from liferaft.storage.blobs.values import (
    BATCH_BYTES,
    BlobId,
    Verified,
    size_of,
    verify,
)
from liferaft.storage.disk import Disk

Found: TypeAlias = dict[BlobId, Verified]

_log: Final = logging.getLogger("liferaft.cluster")


class Members:
    """The other members as sources of blobs."""

    def __init__(
        self,
        others: Callable[[], Iterable[NodeId]],
        connect: Callable[[NodeId], AbstractAsyncContextManager[BlobSource]],
        *,
        cluster: Callable[[], str],
        disk: Disk,
        bytes_per_second: float,
    ) -> None:
        self._others = others
        self._connect = connect
        self._cluster = cluster
        self._disk = disk
        self._bytes_per_second = bytes_per_second
        self._silent: set[NodeId] = set()

    async def copy(
        self, node: NodeId, index: int | None, ids: list[BlobId]
    ) -> AsyncGenerator[Found, None]:
        """Yield those of the blobs that a node has, in batches. RPC errors propagate."""
        async with self._connect(node) as stub:
            # First send an empty request with a short timeout. The download has a long timeout, and
            # would be slow to notice a node that does not answer.
            with deadline(QUESTION_TIMEOUT):
                await stub.positions(self._cluster(), index, [])
            locate = partial(stub.positions, self._cluster(), index)
            read = partial(stub.read, self._cluster(), index)
            batch: dict[BlobId, bytes | None] = {}
            size_bytes = 0
            async with aclosing(download_blobs(locate, read, ids, self._bytes_per_second)) as parts:
                async for piece in parts:
                    batch |= piece
                    size_bytes += sum(map(size_of, piece))
                    if size_bytes >= BATCH_BYTES:
                        yield await self._disk.run_concurrently(partial(verify, batch))
                        batch = {}
                        size_bytes = 0
        yield await self._disk.run_concurrently(partial(verify, batch))

    async def search(self, ids: Iterable[BlobId]) -> AsyncGenerator[Found, None]:
        """Yield those of the blobs that any reachable member has, in batches."""
        rest = dict.fromkeys(ids)
        for node in sorted(self._others(), key=self._silent.__contains__):
            if not rest:
                return
            try:
                async with aclosing(self.copy(node, None, list(rest))) as copied:
                    async for found in copied:
                        for blob in found:
                            del rest[blob]
                        yield found
            except (LiferaftError, OSError) as error:
                _log.debug("node %s did not send large values: %s", node, error)
                self._silent.add(node)
            else:
                self._silent.discard(node)
