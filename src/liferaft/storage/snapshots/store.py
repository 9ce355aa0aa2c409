"""The snapshots in a node's data directory: taking, keeping, sending and fetching them.

`SnapshotStore` keeps the newest two snapshots, and the log keeps the entries after the older one.
So if the newest is damaged, the node starts from the older one and the log, and nothing is lost. If
the log lacks entries that the damaged snapshot covered, the node does not start. The log can lack
those entries if the snapshot was fetched from another node.

A snapshot is written under a temporary name, synced and renamed, and its directory is synced,
before the Raft core learns of it. After that the core drops log entries that the snapshot covers.

A snapshot that is fetched from another node is collected in a separate file, which survives lost
connections and restarts. It is used only when it is complete and verified.

Each coroutine may be cancelled. A snapshot that was being written is then discarded; a fetch can be
continued later.
"""

import asyncio
import contextlib
import errno
import logging
from collections.abc import Awaitable, Callable, Iterable, Iterator
from functools import partial
from typing import Final

import msgspec

from liferaft.errors import (
    DamagedLog,
    DamagedSnapshot,
    DataDirectoryError,
    DiskFailed,
    DiskFull,
    StorageError,
)
from liferaft.raft.types import Configuration, EntryId, Snapshot, TermRun
from liferaft.storage.blobs.store import open_blobs
from liferaft.storage.blobs.values import NO_BLOBS, Manifest
from liferaft.storage.directory import SNAPSHOTS_DIRECTORY, rejoin_advice
from liferaft.storage.disk import (
    NEW_SUFFIX,
    Disk,
    File,
    file_size,
    is_full,
    read_file,
    sync,
    sync_directory,
)
from liferaft.storage.snapshots.file import (
    SYNC_BYTES,
    SnapshotContent,
    SnapshotHead,
    read_state,
    verify_snapshot,
    write_snapshot,
)
from liferaft.storage.wal.index import EMPTY
from liferaft.system.sizes import size_text

KEPT = 2

KEPT_AFTER_READ = 30.0
"""Seconds that a snapshot is kept after another node has read a part of it.

Otherwise a node that fetches slowly would never get a complete snapshot, because newer ones would
replace each one that it has begun to fetch.
"""

_SUFFIX = ".snapshot"
_FETCHED_SUFFIX = ".fetched"
_DAMAGED_SUFFIX = ".damaged"
_DIGITS = 20

_log = logging.getLogger("liferaft.storage")


def snapshot_directory(directory: str) -> str:
    """Return the directory of the snapshots in a data directory."""
    return f"{directory}/{SNAPSHOTS_DIRECTORY}"


def snapshot_name(snapshot: Snapshot | SnapshotHead) -> str:
    """Return the file name of a snapshot. Sorted names are in the order of the entries covered."""
    return f"{snapshot.index:0{_DIGITS}d}-{snapshot.term:0{_DIGITS}d}{_SUFFIX}"


async def open_snapshots(disk: Disk, directory: str, cluster_name: str) -> "SnapshotStore":
    """Return the snapshots in a data directory, after verifying each of them.

    A damaged snapshot is only logged and renamed, because an older snapshot and the log may still
    contain all its entries; see `SnapshotStore.check_nothing_lost`. Raises `DataDirectoryError` if
    a snapshot belongs to a different cluster or has an unknown format version, and `DiskFailed`.
    """
    store = SnapshotStore(disk, directory, cluster_name)
    try:
        await disk.run(store.load)
    except StorageError:
        raise
    except OSError as error:
        raise DiskFailed(f"the snapshots in {directory} could not be read: {error}") from error
    return store


class SnapshotStore:
    """The snapshots in a data directory, for use from one event loop. See `open_snapshots`.

    `on_damaged` is called when a snapshot turns out to be damaged after the start, and
    `on_expired` when `drop_expired` has deleted one. `blobs` has the values that the snapshots
    name, and must be closed after its use.
    """

    def __init__(self, disk: Disk, directory: str, cluster_name: str) -> None:
        self._disk = disk
        self._data = directory
        self._directory = snapshot_directory(directory)
        self._cluster_name = cluster_name
        self._kept: list[Snapshot] = []
        self.blobs: Final = open_blobs(disk, directory)
        self._manifests: dict[tuple[int, int], Manifest] = {}
        self._incoming: SnapshotContent | None = None
        self._read_at: dict[str, float] = {}
        # The highest entry that a damaged snapshot covered.
        self._damaged = EMPTY
        # The two hooks are set later. The recovery needs the store before the driver exists, and
        # the parts that set them need the driver.
        self.on_damaged: Callable[[], object] = lambda: None
        self.on_expired: Callable[[], object] = lambda: None

    def load(self) -> None:
        """Verify all snapshots and remove partly written files; blocking. Call it once."""
        if not self._disk.exists(self._directory):
            # The directory is created when the first snapshot is written.
            return
        for name in self._disk.names(self._directory):
            path = f"{self._directory}/{name}"
            if name.endswith(NEW_SUFFIX):
                self._disk.remove(path)
            elif name.endswith(_DAMAGED_SUFFIX):
                self._note_damaged(name)
            elif name.endswith(_SUFFIX):
                try:
                    content = verify_snapshot(self._disk, path)
                except DamagedSnapshot as error:
                    _log.error("a snapshot is not used: %s", error)
                    self._disk.rename(path, path + _DAMAGED_SUFFIX)
                    self._note_damaged(name)
                else:
                    self._check_cluster(path, content.head)
                    self._kept.append(content.snapshot)
                    self._manifests[_key(content.snapshot)] = content.manifest
        # An earlier process may have been killed after it renamed a snapshot and before it synced
        # the directory. Sync now, so that the new name survives a power failure.
        sync_directory(self._disk, self._directory)
        # A power failure can bring a removed snapshot back, but not its blobs.
        while len(self._kept) > KEPT:
            oldest = self._kept.pop(0)
            self._disk.remove(self.path(oldest))
            del self._manifests[_key(oldest)]

    def _note_damaged(self, name: str) -> None:
        index, _, term = name.partition(_SUFFIX)[0].partition("-")
        covered = EntryId(int(term), int(index))
        if covered.index > self._damaged.index:
            self._damaged = covered

    def check_nothing_lost(self, log_has: Callable[[int, int], bool]) -> None:
        """Check that the other snapshots and the log have all entries of a damaged snapshot.

        The node may have acknowledged all these entries when it stored that snapshot. If the
        snapshot was fetched from another node, the log may never have contained them.
        `log_has(index, term)` tells whether the log has an entry. Raises `DamagedLog` if entries
        are missing.
        """
        lost = self._damaged
        if lost.index > self.base.index and not log_has(lost.index, lost.term):
            raise DamagedLog(
                f"a damaged snapshot in {self._directory} covered the entries up to {lost.index} of"
                f" term {lost.term}, and the log does not contain that entry. Acknowledged entries"
                f" may be lost, so the node does not start. {rejoin_advice(self._data)}"
            )

    def _check_cluster(self, path: str, head: SnapshotHead) -> None:
        if head.cluster_name != self._cluster_name:
            raise DataDirectoryError(
                f"{path} belongs to cluster {head.cluster_name}, not to {self._cluster_name}: to"
                " start a new cluster from a snapshot, use `liferaft snapshot restore`"
            )

    @property
    def newest(self) -> Snapshot | None:
        """The newest snapshot, None if there is none."""
        return self._kept[-1] if self._kept else None

    @property
    def base(self) -> EntryId:
        """The last entry that the newest snapshot covers."""
        newest = self.newest
        return EMPTY if newest is None else EntryId(newest.term, newest.index)

    @property
    def covered(self) -> int:
        """The index up to which the log may be dropped: that of the second-newest snapshot, or 0.

        Older snapshots that are kept only because another node is fetching them are ignored. This
        node never starts from those, so it does not need the entries after them.
        """
        return self._kept[-KEPT].index if len(self._kept) >= KEPT else 0

    def state(self, snapshot: Snapshot) -> Iterator[bytes]:
        """Yield the state of a snapshot in pieces; blocking."""
        return read_state(self._disk, self.path(snapshot))

    def manifest(self, snapshot: Snapshot) -> Manifest:
        """Return the blobs that a kept snapshot names."""
        return self._manifests[_key(snapshot)]

    def manifests(self) -> list[Manifest]:
        """Return the manifests of the kept snapshots, and of a fetched one that is not kept yet."""
        incoming = [] if self._incoming is None else [self._incoming.manifest]
        return [*self._manifests.values(), *incoming]

    def path(self, snapshot: Snapshot) -> str:
        """Return the path of a snapshot's file."""
        return f"{self._directory}/{snapshot_name(snapshot)}"

    async def replace_deleted(self) -> None:
        """Call `on_damaged` if another program has deleted snapshots. Raises `OSError`."""
        kept = list(self._kept)
        deleted = await self._disk.run_concurrently(
            lambda: [each for each in kept if not self._disk.exists(self.path(each))]
        )
        # This store may have removed old snapshots itself during the check.
        for each in [each for each in deleted if each in self._kept]:
            _log.error(
                "%s was deleted, but the node needs it: it takes a new snapshot", self.path(each)
            )
            self._kept.remove(each)
            self.on_damaged()

    # Taking snapshots.

    async def take(
        self,
        index: int,
        term: int,
        configuration: Configuration,
        state: Iterable[bytes],
        *,
        terms: tuple[TermRun, ...] = (),
        find_blobs: Callable[[], Manifest] = lambda: NO_BLOBS,
        write_blobs: Callable[[Manifest], Awaitable[None]] | None = None,
        findings: list[str] | None = None,
    ) -> Snapshot:
        """Store the state after the entry `index`, as it is at the moment of the call.

        `find_blobs` reads the same state, perhaps in a forked process. `write_blobs` must put those
        blobs on stable storage: the log, which can make them again, is dropped after this call.
        If reading `state` appends to `findings`, that list has the texts in this process too.

        Raises `OSError` (including `StorageError`), and any exception that `state` raises.
        """
        head = SnapshotHead(self._cluster_name, index, term, configuration, terms)
        path = f"{self._directory}/{snapshot_name(head)}"
        chunks = _after_manifest(find_blobs, state)
        findings = [] if findings is None else findings
        write = partial(_write, self._disk, path, head, findings)
        written = self._disk.write_in_background(chunks, write)
        try:
            result = msgspec.msgpack.decode(await written, type=tuple[SnapshotContent, list[str]])
            content, findings[:] = result
            if write_blobs is not None:
                await write_blobs(content.manifest)
        except Exception as error:
            # Remove the incomplete file: if the disk is full, the log needs that space.
            await self._disk.run_concurrently(partial(_remove, self._disk, path + NEW_SUFFIX))
            if isinstance(error, OSError) and is_full(error):
                # The size of a snapshot is unknown until it is completely written, so report the
                # size of the previous snapshot as an estimate.
                last = self.newest
                needed = (
                    f"the last one has {size_text(last.size_bytes)}" if last else "it is larger"
                )
                raise _no_space(path, needed, await self._free_bytes()) from error
            raise
        await self._keep(path + NEW_SUFFIX, content)
        return content.snapshot

    # Sending snapshots to other nodes.

    async def read(self, index: int, term: int, offset: int, length: int) -> bytes | None:
        """Return a part of a snapshot's file, None if the snapshot is not kept any more.

        A read at offset 0 verifies the whole file again, because the file may have been damaged
        since it was written. Raises `OSError`.
        """
        kept = {EntryId(each.term, each.index): each for each in self._kept}
        found = kept.get(EntryId(term, index))
        if found is None:
            return None
        path = self.path(found)
        self.keep_for_reader(index)
        if offset == 0 and not await self._is_valid(found):
            return None
        return await self._disk.run_concurrently(
            partial(read_file, self._disk, path, length, offset=offset)
        )

    def keep_for_reader(self, index: int) -> bool:
        """Keep a snapshot and its blobs for `KEPT_AFTER_READ`; return False if it is gone."""
        found = [each for each in self._kept if each.index == index]
        for each in found:
            self._read_at[self.path(each)] = asyncio.get_running_loop().time()
        return bool(found)

    async def drop_expired(self) -> None:
        """Delete the snapshots that were kept only for a reader that is gone. Raises `OSError`.

        This cannot wait for the next snapshot, which may need their space.
        """
        read = [each for each in self._kept[:-KEPT] if self.path(each) in self._read_at]
        if expired := [each for each in read if not self._was_read_recently(each)]:
            await self._drop(expired)
            self.on_expired()

    async def _is_valid(self, snapshot: Snapshot) -> bool:
        """Verify a snapshot again; rename it if it is damaged."""
        path = self.path(snapshot)
        try:
            await self._disk.run_concurrently(partial(verify_snapshot, self._disk, path))
        except DamagedSnapshot as error:
            _log.error("a snapshot is not used: %s", error)
            self._kept = [each for each in self._kept if each != snapshot]
            await self._disk.run(partial(self._disk.rename, path, path + _DAMAGED_SUFFIX))
            self.on_damaged()
            return False
        return True

    # Fetching snapshots from other nodes.

    async def fetched_bytes(self, snapshot: Snapshot) -> int:
        """Return how many bytes of a snapshot's file were fetched already. Raises `OSError`."""
        path = self._fetched_path(snapshot)
        return await self._disk.run_concurrently(partial(_size, self._disk, path))

    async def add_fetched(self, snapshot: Snapshot, offset: int, data: bytes) -> None:
        """Write a piece of a snapshot's file at `offset`, which is at most `fetched_bytes`.

        Raises `OSError`.
        """
        path = self._fetched_path(snapshot)
        try:
            await self._disk.run_concurrently(partial(_write_at, self._disk, path, offset, data))
        except OSError as error:
            if not is_full(error):
                raise
            needed = f"{size_text(snapshot.size_bytes - offset)} of it are missing"
            raise _no_space(path, needed, await self._free_bytes()) from error

    async def verify_fetched(self, snapshot: Snapshot) -> Manifest:
        """Check that the fetched file is complete and is this snapshot; return its manifest.

        If the check fails, removes the file and raises `DamagedSnapshot`. Raises `OSError`.
        """
        path = self._fetched_path(snapshot)
        try:
            content = await self._disk.run_concurrently(
                partial(self._check_fetched, path, snapshot)
            )
        except DamagedSnapshot:
            await self._disk.run_concurrently(partial(self._disk.remove, path))
            raise
        self._incoming = content
        return content.manifest

    async def drop_fetched(self) -> None:
        """Delete all fetched files that are not kept, and give up their blobs. Raises `OSError`."""

        def remove() -> None:
            names = self._disk.names(self._directory) if self._disk.exists(self._directory) else []
            for name in names:
                if name.endswith(_FETCHED_SUFFIX):
                    self._disk.remove(f"{self._directory}/{name}")

        self._incoming = None
        await self._disk.run(remove)

    def fetched_state(self, snapshot: Snapshot) -> Iterator[bytes]:
        """Yield the state of a fetched and verified snapshot in pieces; blocking."""
        return read_state(self._disk, self._fetched_path(snapshot))

    async def keep_fetched(self, snapshot: Snapshot) -> None:
        """Add a fetched and verified snapshot to this node's own snapshots.

        Its blobs must be on stable storage. Raises `OSError`.
        """
        if self._incoming is None or not self._incoming.is_file_of(snapshot):
            raise StorageError(f"a newer snapshot has replaced the one up to {snapshot.index}")
        await self._keep(self._fetched_path(snapshot), self._incoming)

    def _check_fetched(self, path: str, snapshot: Snapshot) -> SnapshotContent:
        content = verify_snapshot(self._disk, path)
        if not content.is_file_of(snapshot) or content.head.cluster_name != self._cluster_name:
            raise DamagedSnapshot(f"{path} is not the expected snapshot {snapshot}")
        return content

    async def _free_bytes(self) -> int:
        # On a full disk, the directory for the snapshots may not exist.
        return await self._disk.run_concurrently(partial(self._disk.free_bytes, self._data))

    def _fetched_path(self, snapshot: Snapshot) -> str:
        name = f"{snapshot_name(snapshot)}-{snapshot.checksum:08x}{_FETCHED_SUFFIX}"
        return f"{self._directory}/{name}"

    # Keeping new snapshots and deleting old ones.

    async def _keep(self, path: str, content: SnapshotContent) -> None:
        """Rename the file of a snapshot to its final name, and delete other, outdated snapshots.

        It need not be the newest. The store can hold newer snapshots that the core does not
        know of, if the task that stored them was cancelled just before it finished.
        """
        snapshot = content.snapshot
        # This comes first, because the file gets its name even if this task is cancelled.
        self._manifests[_key(snapshot)] = content.manifest
        await self._disk.run(partial(self._publish, path, snapshot))
        self._manifests[_key(snapshot)] = content.manifest  # A concurrent call may have removed it.
        others = [each for each in self._kept if self.path(each) != self.path(snapshot)]
        self._kept = sorted([*others, snapshot], key=lambda each: (each.index, each.term))
        older = [each for each in self._kept[:-KEPT] if each is not snapshot]
        await self._drop([each for each in older if not self._was_read_recently(each)])
        if self._incoming is not None and self._incoming.head.index < snapshot.index:
            self._incoming = None  # `_publish` has removed its file.

    async def _drop(self, old: list[Snapshot]) -> None:
        self._kept = [each for each in self._kept if each not in old]
        for each in old:
            self._read_at.pop(self.path(each), None)
            await self._disk.run(partial(self._disk.remove, self.path(each)))
        kept_keys = set(map(_key, self._kept))
        self._manifests = {
            (index, checksum): manifest
            for (index, checksum), manifest in self._manifests.items()
            if (index, checksum) in kept_keys or index > self.covered
        }

    def _was_read_recently(self, snapshot: Snapshot) -> bool:
        read_at = self._read_at.get(self.path(snapshot))
        now = asyncio.get_running_loop().time()
        return read_at is not None and now - read_at < KEPT_AFTER_READ

    def _publish(self, path: str, snapshot: Snapshot) -> None:
        """Rename a file durably, and remove partial downloads of older snapshots."""
        file = self._disk.open(path)
        try:
            _sync_or_remove(self._disk, file, path)
        finally:
            file.close()
        self._disk.rename(path, self.path(snapshot))
        # Without this sync, a power failure could undo the rename after the log entries that the
        # snapshot covers were deleted.
        sync_directory(self._disk, self._directory)
        for name in self._disk.names(self._directory):
            if name.endswith(_FETCHED_SUFFIX) and name < snapshot_name(snapshot):
                self._disk.remove(f"{self._directory}/{name}")


def _key(snapshot: Snapshot) -> tuple[int, int]:
    return snapshot.index, snapshot.checksum


def _after_manifest(find_blobs: Callable[[], Manifest], state: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the chunks for `_write`. Only chunks are made from the state of one moment."""
    yield find_blobs().joined
    yield from state


def _write(
    disk: Disk, path: str, head: SnapshotHead, findings: list[str], chunks: Iterable[bytes]
) -> bytes:
    state = iter(chunks)
    manifest = Manifest(next(state))
    disk.make_directory(path.rpartition("/")[0])
    content = write_snapshot(disk, path + NEW_SUFFIX, head, state, manifest)
    return msgspec.msgpack.encode((content, findings))


def _remove(disk: Disk, path: str) -> None:
    if disk.exists(path):
        disk.remove(path)


def _size(disk: Disk, path: str) -> int:
    return file_size(disk, path) if disk.exists(path) else 0


def _write_at(disk: Disk, path: str, offset: int, data: bytes) -> None:
    disk.make_directory(path.rpartition("/")[0])
    file = disk.open(path, create=True)
    try:
        file.truncate(offset)
        file.write(offset, data)
        if offset // SYNC_BYTES != (offset + len(data)) // SYNC_BYTES:
            _sync_or_remove(disk, file, path)
    finally:
        file.close()


def _sync_or_remove(disk: Disk, file: File, path: str) -> None:
    """Sync a fetched file. If that fails, remove the file and raise `DiskFailed`.

    After other errors a fetch continues with the same file. After a failed sync it must start
    again, because a later sync would succeed although earlier data is missing on the disk.
    """
    try:
        sync(file, path)
    except DiskFailed:
        disk.remove(path)
        raise


def _no_space(path: str, needed: str, free_bytes: int) -> DiskFull:
    """Return the error for a snapshot that does not fit; `needed` describes its size."""
    error = DiskFull(
        f"no space is left for the snapshot {path}: {needed}, and {size_text(free_bytes)} are free"
    )
    error.errno = errno.ENOSPC
    return error


def newest_valid(disk: Disk, directory: str) -> SnapshotContent | None:
    """Return the newest undamaged snapshot in a data directory; blocking, changes nothing.

    Raises `DataDirectoryError` for an unknown format version, and `OSError`.
    """
    return next((content for _, content in valid_snapshots(disk, directory)), None)


def valid_snapshots(disk: Disk, directory: str) -> Iterator[tuple[str, SnapshotContent]]:
    """Yield the undamaged snapshots with their paths, the newest first; see `newest_valid`."""
    place = snapshot_directory(directory)
    names = disk.names(place) if disk.exists(place) else []
    for name in reversed([each for each in names if each.endswith(_SUFFIX)]):
        with contextlib.suppress(DamagedSnapshot):
            yield f"{place}/{name}", verify_snapshot(disk, f"{place}/{name}")


def change_cluster(disk: Disk, directory: str, cluster_name: str) -> None:
    """Rewrite all snapshots in a data directory with a new cluster name; blocking, idempotent.

    Used to recover a cluster that lost its majority. The caller holds the lock of the
    directory. Damaged snapshots are removed: the new cluster never had the entries that they
    covered, but `check_nothing_lost` would refuse its first start. Raises `DamagedSnapshot` and
    `OSError`.
    """
    place = snapshot_directory(directory)
    if not disk.exists(place):
        return
    for name in disk.names(place):
        path = f"{place}/{name}"
        if name.endswith(_DAMAGED_SUFFIX):
            disk.remove(path)
        elif name.endswith(_SUFFIX):
            content = verify_snapshot(disk, path)
            if content.head.cluster_name != cluster_name:
                head = msgspec.structs.replace(content.head, cluster_name=cluster_name)
                write_snapshot(
                    disk, path + NEW_SUFFIX, head, read_state(disk, path), content.manifest
                )
                disk.rename(path + NEW_SUFFIX, path)
    # Sync even if this call has renamed nothing: it may have removed a damaged snapshot, and an
    # earlier call may have been killed after its last rename.
    sync_directory(disk, place)
