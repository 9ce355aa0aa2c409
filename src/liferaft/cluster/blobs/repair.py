"""`BlobRepair`: stores the blobs that the node's file lacks, from wherever they can be found.

If no member has a blob, the node keeps running and repairs the other blobs. Only the queries that
need the lost blob fail.
"""

import asyncio
import logging
from collections.abc import AsyncGenerator, Callable, Iterable
from contextlib import aclosing
from functools import partial
from itertools import chain
from typing import Final

from liferaft.cluster.blobs.members import Found, Members
from liferaft.cluster.blobs.memory import BlobMemory
from liferaft.cluster.blobs.writer import BlobDriver, BlobWriter
from liferaft.errors import LiferaftError
from liferaft.raft.types import NodeId
from liferaft.storage.blobs.values import (
    BlobId,
    Manifest,
    batches,
    chunks,
    packed_forms,
    size_of,
)
from liferaft.storage.snapshots.store import SnapshotStore
from liferaft.system.sizes import size_text

CHECK_INTERVAL: Final = 1.0
"""Seconds between two checks of whether the blob file was deleted, or blobs need a repair."""

REPAIR_AGAIN_AFTER: Final = 4.0
"""If no member had some blobs, the repair waits this many seconds, in addition to `CHECK_INTERVAL`,
before it asks the members again."""

SNAPSHOT_AGAIN_AFTER: Final = 30.0
"""While blobs are lost, the repair takes snapshots at least this many seconds apart. Only a
snapshot shows whether the state still names those blobs."""

_log: Final = logging.getLogger("liferaft.cluster")


class BlobRepair:
    """Keeps the node's blobs complete.

    A malformed blob file is set aside and replaced by a new file, but it may still contain the last
    copy of a blob. Invariant: such an old file is deleted only when the current file has all needed
    blobs.
    """

    def __init__(
        self,
        memory: BlobMemory,
        snapshots: SnapshotStore,
        writer: BlobWriter,
        members: Members,
        driver: Callable[[], BlobDriver],
    ) -> None:
        self._memory = memory
        self._snapshots = snapshots
        self._store = snapshots.blobs
        self._writer = writer
        self._members = members
        self._driver = driver
        self._checked_generation: int | None = None
        self._snapshot_after = 0.0
        self._missing = memory.missing
        self.file_error: str | None = None
        """Why the blob file cannot be opened, or None if it can. During such an error, the blobs in
        the file cannot be read, but they may still be intact."""
        self._scanned_for: set[BlobId] = set()

    def note_missing(self, ids: Iterable[BlobId]) -> bool:
        """Mark blobs that the disk lacks for repair, and return whether any was not yet marked.

        Blobs that are not yet written, or no longer needed, are ignored.
        """
        count = len(self._missing.ids)
        for blob in ids:
            if blob not in self._memory.unwritten and self._memory.is_needed(blob):
                self._missing.add(blob)
        return len(self._missing.ids) > count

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
        # First delete unused blobs. Those left by abandoned snapshot transfers could fill the disk.
        await self._writer.sweep()
        total = size_text(sum(map(size_of, rest)))
        _log.info("copying %d large values of %s from %s", len(rest), total, source)
        await self._store_all(self._members.copy(source, index, list(rest)), rest, is_repair=False)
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
        try:
            generation = await self._writer.run(self._store.generation)
        except OSError as error:
            self.file_error = error.strerror or str(error)
            raise
        self.file_error = None
        if generation != self._checked_generation:
            self._checked_generation = generation
            try:
                for page in chunks(self._memory.needed()):
                    self.note_missing(await self._writer.absent(page))
            except OSError:
                self.check_again()
                raise
        if self._missing.ids:
            await self._repair()
        elif self._store.has_old_files():
            await self._discard_old_files(generation)

    async def _discard_old_files(self, generation: int) -> None:
        # First copy the blobs that only the old files have. Include the blobs of older snapshots,
        # because a backup or another member may be reading such a snapshot.
        rest: dict[BlobId, None] = {}
        for chunk in chunks(chain(self._memory.needed(), *self._snapshots.manifests())):
            rest.update(dict.fromkeys(chunk))
            await asyncio.sleep(0)
        await self._store_all(self._read(self._store.only_in_old_files, list(rest)), rest)
        if generation == self._checked_generation:  # Otherwise the state was replaced meanwhile.
            await self._writer.run(partial(self._store.discard_before, generation))

    async def _repair(self) -> None:
        await self._forget_unneeded()
        rest = dict(self._missing.ids)
        count = len(rest)
        await self._store_all(self._read(self._store.get, list(rest)), rest)
        await self._store_all(self._members.search(rest), rest)
        repaired = count - len(rest)
        # Copying may have taken minutes. A blob that was not found may have become unused in that
        # time, and been deleted on all nodes. Do not report such a blob as lost.
        await self._forget_unneeded()
        rest = dict.fromkeys(filter(self._missing.ids.__contains__, rest))
        count = repaired + len(rest)
        is_new = not self._scanned_for.issuperset(rest)
        if is_new:
            await self._store_all(self._scan(rest), rest)
        self._scanned_for = set(rest)
        if len(rest) < count:
            _log.warning("repaired %d damaged or missing large values", count - len(rest))
        if not self._missing.note_lost(rest):
            return
        if is_new:
            _log.error("no reachable member has %d damaged or missing large values", len(rest))
        now = asyncio.get_running_loop().time()
        if now >= self._snapshot_after:
            # The other members may have deleted these blobs because the state no longer names them.
            # Take a snapshot to find out: its manifest lists the blobs that are still needed.
            self._snapshot_after = now + SNAPSHOT_AGAIN_AFTER
            await self._driver().take_snapshot()
            await self._forget_unneeded()
        await asyncio.sleep(REPAIR_AGAIN_AFTER)

    async def _forget_unneeded(self) -> None:
        for chunk in chunks(list(self._missing.ids)):
            for blob in chunk:
                if not self._memory.is_needed(blob):
                    self._missing.remove(blob)
            await asyncio.sleep(0)

    async def _scan(self, rest: dict[BlobId, None]) -> AsyncGenerator[Found, None]:
        steps = self._store.scan(set(rest))
        while (found := await self._writer.run(lambda: next(steps, None))) is not None:
            yield {blob: value for blob, value in found.items() if blob in rest}

    async def _read(
        self, read: Callable[[list[BlobId]], Found], ids: list[BlobId]
    ) -> AsyncGenerator[Found, None]:
        for batch in batches(ids):
            yield await self._writer.run(partial(read, batch))

    async def _store_all(
        self,
        source: AsyncGenerator[Found, None],
        rest: dict[BlobId, None],
        *,
        is_repair: bool = True,
    ) -> None:
        """Store the values that a source yields, and remove them from `rest`."""
        async with aclosing(source):
            async for found in source:
                # Mark the blobs as found before writing them. They are not lost, even if the write
                # fails because this disk is full.
                for blob in found:
                    self._missing.note_found(blob)
                if found:
                    await self._writer.put(packed_forms(found), is_repair=is_repair)
                if is_repair and not all(map(self._memory.is_needed, found)):
                    # A new snapshot may have shown a blob to be unused while it was being copied.
                    # The deletion after that snapshot may be over already, so request another one.
                    self._writer.must_sweep.set()
                for blob in found:
                    self._missing.remove(blob)
                    del rest[blob]
