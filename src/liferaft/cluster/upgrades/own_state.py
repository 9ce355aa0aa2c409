"""Sets the state of a replica that differs aside, before the node copies the state of another one.

Clients may have seen that state, and it may have writes that no other node has. The file is an
ordinary backup, so `liferaft snapshot dump` shows it and `liferaft snapshot restore` accepts it.
"""

import errno
import logging
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Final, Protocol

import msgspec

from liferaft.cluster.blobs.keeper import BlobKeeper
from liferaft.cluster.blobs.transfer import READ_BYTES
from liferaft.cluster.engine.snapshots import Position
from liferaft.errors import ConfigurationError
from liferaft.storage.blobs.values import Manifest, batches
from liferaft.storage.directory import OWN_STATE_PREFIX
from liferaft.storage.disk import NEW_SUFFIX, Disk, read_file, sync_directory
from liferaft.storage.snapshots.backup_file import BackupWriter
from liferaft.storage.snapshots.file import (
    SYNC_BYTES,
    SnapshotContent,
    SnapshotHead,
    write_snapshot,
)

_SUFFIX: Final = ".backup"

_log: Final = logging.getLogger("liferaft.cluster")


class DifferingMachine(Protocol):
    """A state machine that can write a state which a verdict has rejected."""

    def rejected_state(self) -> Iterator[bytes] | None:
        """Return the chunks of a snapshot if a verdict has halted the machine, or else None."""

    def live_blobs(self) -> Manifest:
        """Return the blobs that the state names."""


class OwnStates:
    """The states that one node has set aside in its data directory.

    `reserved_bytes` returns the free space that the node needs for its own work.
    """

    def __init__(
        self,
        disk: Disk,
        directory: str,
        cluster_name: str,
        machine: DifferingMachine,
        blobs: BlobKeeper,
        reserved_bytes: Callable[[], int],
    ) -> None:
        self._disk = disk
        self._directory = directory
        self._cluster_name = cluster_name
        self._machine = machine
        self._blobs = blobs
        self._reserved_bytes = reserved_bytes
        self.paths: list[str] = []
        """The files at the last `refresh`, the oldest first."""

    async def refresh(self) -> None:
        """Look which files exist, because the operator removes them. Raises `OSError`."""
        names = await self._disk.run_concurrently(partial(self._disk.names, self._directory))
        found = (n for n in names if n.startswith(OWN_STATE_PREFIX) and n.endswith(_SUFFIX))
        self.paths = [f"{self._directory}/{name}" for name in sorted(found)]

    async def set_aside(self, at: Position) -> None:
        """Store the state after the entry `at`, if a verdict has rejected it. Raises `OSError`."""
        path = f"{self._directory}/{OWN_STATE_PREFIX}{at.index:012d}{_SUFFIX}"
        state = self._machine.rejected_state()
        if state is None or path in self.paths:
            return
        head = SnapshotHead(self._cluster_name, at.index, at.term, at.configuration, at.terms)
        # The names are fixed, so that the leftovers of interrupted attempts cannot accumulate.
        snapshot = f"{self._directory}/{OWN_STATE_PREFIX}snapshot{NEW_SUFFIX}"
        backup = f"{self._directory}/{OWN_STATE_PREFIX}backup{NEW_SUFFIX}"
        try:
            await self._disk.run(partial(self._remove, [snapshot, backup]))
            await self._write_backup(head, state, snapshot, backup)
            await self._disk.run(partial(self._publish, backup, path))
        except ConfigurationError as error:
            # Waiting would not help, because a halted node runs no command that could repair it.
            _log.error("the state of this node differs, but cannot be set aside: %s", error)
        else:
            _log.warning("the state of this node differs, and was set aside in %s", path)
        finally:
            await self._disk.run(partial(self._remove, [snapshot, backup]))
        await self.refresh()

    async def _write_backup(
        self, head: SnapshotHead, state: Iterator[bytes], snapshot: str, backup: str
    ) -> None:
        disk = self._disk
        manifest = self._machine.live_blobs()

        def write(chunks: Iterable[bytes]) -> bytes:
            return msgspec.msgpack.encode(write_snapshot(disk, snapshot, head, chunks, manifest))

        written = await disk.write_in_background(state, write)
        size_bytes = msgspec.msgpack.decode(written, type=SnapshotContent).size_bytes
        check_space = partial(self._check_space, self._reserved_bytes())
        writer = BackupWriter(disk, backup, size_bytes, check_space)

        def copy_snapshot() -> None:
            disk.open(backup, create=True).close()
            for offset in range(0, size_bytes, SYNC_BYTES):
                writer.add(read_file(disk, snapshot, SYNC_BYTES, offset=offset))

        await disk.run_concurrently(copy_snapshot)
        for ids in batches(manifest, READ_BYTES):
            values = await self._blobs.read(None, ids, asks_members=False)
            packed = dict(zip(ids, values, strict=True))
            await disk.run_concurrently(partial(writer.add_values, packed))
        await disk.run_concurrently(writer.flush)

    def _check_space(self, reserved_bytes: int, _written_bytes: int, new_bytes: int) -> None:
        if self._disk.free_bytes(self._directory) - new_bytes < reserved_bytes:
            raise OSError(errno.ENOSPC, "too little space would be left for the log")

    def _publish(self, backup: str, path: str) -> None:
        self._disk.rename(backup, path)
        sync_directory(self._disk, self._directory)
        # A class that is not deterministic differs again and again. The first state has the writes
        # that the first copy has replaced, and the last one shows the present fault.
        self._remove(self.paths[1:])

    def _remove(self, paths: Iterable[str]) -> None:
        for path in filter(self._disk.exists, paths):
            self._disk.remove(path)
