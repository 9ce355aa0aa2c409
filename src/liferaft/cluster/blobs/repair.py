"""Finds damaged and missing blobs, and copies blobs from other members.

`Members` asks the other nodes. `BlobRepair` knows which blobs this node lacks, and stores them when
they are found. A blob that no member has stops nothing here: only a query that needs it fails.
"""

import asyncio
import logging
from collections.abc import AsyncGenerator, Callable, Iterable
from contextlib import AbstractAsyncContextManager, aclosing
from functools import partial
from typing import Final, TypeAlias

from liferaft.cluster.blobs.memory import BlobMemory
from liferaft.cluster.blobs.transfer import BlobSource, download_blobs
from liferaft.cluster.blobs.writer import BlobDriver, BlobWriter
from liferaft.cluster.questions import QUESTION_TIMEOUT
from liferaft.errors import LiferaftError
from liferaft.raft.types import NodeId
from liferaft.rpc.context.deadline import deadline
from liferaft.storage.blobs.store import BlobStore
from liferaft.storage.blobs.values import (
    BATCH_BYTES,
    BlobId,
    Manifest,
    Verified,
    batches,
    packed_forms,
    pages,
    size_of,
    verify,
)
from liferaft.storage.disk import Disk, size_text

Found: TypeAlias = dict[BlobId, Verified]

CHECK_INTERVAL: Final = 1.0
"""Seconds between two checks for a deleted file, and for new work."""

REPAIR_AGAIN_AFTER: Final = 4.0
"""Further seconds until the members are asked again for blobs that none of them had."""

SNAPSHOT_AGAIN_AFTER: Final = 30.0
"""Seconds between the snapshots that find out whether the state still names such blobs."""

_log: Final = logging.getLogger("liferaft.cluster")


class Members:
    """The other members as sources of blobs."""

    def __init__(
        self,
        others: Callable[[], Iterable[NodeId]],
        reach: Callable[[NodeId], AbstractAsyncContextManager[BlobSource]],
        *,
        cluster: Callable[[], str],
        disk: Disk,
        bytes_per_second: float,
    ) -> None:
        self._others = others
        self._reach = reach
        self._cluster = cluster
        self._disk = disk
        self._bytes_per_second = bytes_per_second
        self._silent: set[NodeId] = set()

    async def copy(
        self, node: NodeId, index: int | None, ids: list[BlobId]
    ) -> AsyncGenerator[Found, None]:
        """Yield those of the blobs that a node has, in batches. RPC errors propagate."""
        async with self._reach(node) as stub:
            with deadline(QUESTION_TIMEOUT):  # A piece has a much longer time limit.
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


class BlobRepair:
    """Keeps the node's blobs complete.

    Invariant: a file that was set aside is deleted only when the present one has all needed blobs.
    """

    def __init__(
        self,
        memory: BlobMemory,
        store: BlobStore,
        writer: BlobWriter,
        members: Members,
        driver: Callable[[], BlobDriver],
    ) -> None:
        self._memory = memory
        self._store = store
        self._writer = writer
        self._members = members
        self._driver = driver
        self._checked_generation: int | None = None
        self._snapshot_after = 0.0
        self.missing: Final[dict[BlobId, None]] = {}
        """The needed blobs that the present file is known to lack."""

    def note_missing(self, ids: Iterable[BlobId]) -> bool:
        """Note blobs that the disk lacks, and return whether that is a new fault."""
        count = len(self.missing)
        for blob in ids:
            if blob not in self._memory.unwritten and self._memory.is_needed(blob):
                self.missing[blob] = None
        return len(self.missing) > count

    def check_again(self) -> None:
        """Compare the file with the needed blobs soon, because the state was replaced."""
        self._checked_generation = None

    async def complete(self, manifest: Manifest, source: NodeId, index: int) -> None:
        """Store those blobs of an incoming snapshot that the disk lacks.

        Raises RPC errors of `source`, and `OSError`. Blobs that no reachable member has are left
        out. Otherwise one lost value would keep each new member out for ever.
        """
        await self._writer.write(manifest)
        rest = dict.fromkeys(await self._writer.absent(manifest))
        if not rest:
            return
        total = size_text(sum(map(size_of, rest)))
        _log.info("copying %d large values of %s from %s", len(rest), total, source)
        await self._store_all(self._members.copy(source, index, list(rest)), rest)
        await self._store_all(self._members.search(rest), rest)

    async def keep_repairing(self) -> None:
        """Check the file at the start and after each fault, and repair it, until cancelled."""
        await self._memory.is_used.wait()
        reported = ""
        while True:
            try:
                await self._check()
            except (LiferaftError, OSError) as error:
                if str(error) != reported:
                    _log.warning("the repair of large values is delayed: %s", error)
                reported = str(error)
            await asyncio.sleep(CHECK_INTERVAL)

    async def _check(self) -> None:
        generation = await self._writer.run(self._store.generation)
        if generation != self._checked_generation:
            self._checked_generation = generation
            try:
                for page in pages(self._memory.needed()):
                    self.note_missing(await self._writer.absent(page))
            except OSError:
                self.check_again()
                raise
        if self.missing:
            await self._repair()
        elif generation == self._checked_generation:
            await self._writer.run(partial(self._store.discard_before, generation))

    async def _repair(self) -> None:
        await self._forget_unneeded()
        rest = dict(self.missing)
        count = len(rest)
        await self._store_all(self._salvage(list(rest)), rest)
        await self._store_all(self._members.search(rest), rest)
        if len(rest) < count:
            _log.warning("repaired %d damaged or missing large values", count - len(rest))
        if not rest:
            return
        if not self._memory.unavailable.issuperset(rest):
            _log.error("no reachable member has %d damaged or missing large values", len(rest))
        self._memory.unavailable.update(rest)
        now = asyncio.get_running_loop().time()
        if now >= self._snapshot_after:
            # The others may have deleted them because the state no longer names them.
            self._snapshot_after = now + SNAPSHOT_AGAIN_AFTER
            await self._driver().take_snapshot()
            await self._forget_unneeded()
        await asyncio.sleep(REPAIR_AGAIN_AFTER)

    async def _forget_unneeded(self) -> None:
        memory = self._memory
        for page in pages(list(self.missing)):
            self._forget(each for each in page if each in memory.unwritten)
            self._forget(each for each in page if not memory.is_needed(each))
            await asyncio.sleep(0)

    def _forget(self, ids: Iterable[BlobId]) -> None:
        for blob in ids:
            self.missing.pop(blob, None)
            self._memory.unavailable.discard(blob)
            self._memory.not_found.discard(blob)

    async def _salvage(self, ids: list[BlobId]) -> AsyncGenerator[Found, None]:
        for batch in batches(ids):
            yield await self._writer.run(partial(self._store.get, batch))

    async def _store_all(
        self, source: AsyncGenerator[Found, None], rest: dict[BlobId, None]
    ) -> None:
        """Store the values that a source yields, and remove them from `rest`."""
        async with aclosing(source):
            async for found in source:
                # Queries can use the member's copy even if this disk is full.
                self._memory.unavailable.difference_update(found)
                if found:
                    is_repair = not self.missing.keys().isdisjoint(found)
                    await self._writer.put(packed_forms(found), is_repair=is_repair)
                self._forget(found)
                for blob in found:
                    del rest[blob]
