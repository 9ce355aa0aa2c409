"""Recovery of a cluster that lost the majority of its nodes for good.

One surviving node continues alone, as a cluster with a new name. An unknown number of committed
entries may have existed only on the failed nodes, and these entries are lost. So only an operator
can start a recovery (`liferaft recover`). Because of the new name, the old nodes cannot join the
new cluster if they return.
"""

from typing import Self

import msgspec

from liferaft.cluster.members.exclusion import Exclusion, delete_exclusion, stored_exclusion
from liferaft.cluster.members.revocation import with_revocations
from liferaft.errors import DataDirectoryError, DiskFailed, StorageError
from liferaft.raft.configuration import decoded, encoded, members
from liferaft.raft.types import CONFIGURATION, Configuration, Entry, EntryId, HardState
from liferaft.storage.directory import Identity, found_alone, lock_directory, read_identity
from liferaft.storage.disk import Disk
from liferaft.storage.snapshots.store import change_cluster, newest_valid
from liferaft.storage.wal.index import EMPTY
from liferaft.storage.wal.log import WriteAheadLog


class Survivor(msgspec.Struct, frozen=True):
    """A summary of a surviving node's disk. `last` identifies the last entry of its log.

    `others` are the other members in the last configuration on the disk. `exclusion` says why
    the old cluster no longer accepted this node, if the directory records that.
    """

    identity: Identity
    last: EntryId
    hard_state: HardState
    others: tuple[str, ...]
    exclusion: Exclusion | None


async def survey(disk: Disk, directory: str) -> Survivor:
    """Return a summary of a node's disk. This writes no more than a normal start would.

    Raises `DataDirectoryError` if this is not a data directory or if it is in use, `DamagedLog`,
    and `DiskFailed`.
    """
    async with _Locked(disk, directory) as locked:
        return locked.survivor


async def recover_alone(disk: Disk, directory: str, cluster_name: str) -> Survivor:
    """Make the node on this disk the only voter of a cluster with a new name.

    All entries in its log will be committed. Returns the node's identity, last entry id, hard state
    and peers from before the recovery. After an interruption, this function may be called again.
    Raises the errors of `survey`, and `DataDirectoryError` if the new name is that of the old
    cluster.
    """
    async with _Locked(disk, directory) as locked:
        survivor = locked.survivor
        if survivor.identity.cluster_name == cluster_name:
            raise DataDirectoryError(
                f"{directory} already belongs to cluster {cluster_name}: give the recovered cluster"
                " another name, so that nodes of the old one cannot join it"
            )
        await locked.append_configuration()
        try:
            await disk.run(lambda: change_cluster(disk, directory, cluster_name))
            await disk.run(lambda: found_alone(disk, directory, cluster_name))
            # Only now: after an interruption, the node must not start in its old cluster.
            await disk.run(lambda: delete_exclusion(disk, directory))
        except StorageError:
            raise
        except OSError as error:
            raise DiskFailed(f"{directory} could not be written: {error}") from error
        return survivor


class _Locked:
    """A locked data directory with its open log."""

    survivor: Survivor

    def __init__(self, disk: Disk, directory: str) -> None:
        self._disk = disk
        self._directory = directory

    async def __aenter__(self) -> Self:
        disk = self._disk
        self._identity, first = await disk.run(lambda: read_identity(disk, self._directory))
        self._unlock = await disk.run(lambda: lock_directory(disk, self._directory))
        try:
            await self._open(first)
        except BaseException:
            self._unlock()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._wal.close()
        self._unlock()

    async def _open(self, first: Configuration) -> None:
        disk = self._disk
        directory = self._directory
        newest = await disk.run(lambda: newest_valid(disk, directory))
        base = EMPTY if newest is None else EntryId(newest.head.term, newest.head.index)
        self._wal, recovered = await WriteAheadLog.open(disk, directory, base=base)
        configuration = first if newest is None else newest.head.configuration
        for entry in recovered.configurations:
            if entry.index > base.index:
                configuration = decoded(entry.data)
        self._configuration = configuration
        last_term = recovered.runs[-1].term if recovered.runs else recovered.prior_term
        self.survivor = Survivor(
            identity=self._identity,
            last=EntryId(last_term, recovered.last),
            hard_state=recovered.hard_state,
            others=tuple(n for n in members(configuration) if n != self._identity.node_id),
            exclusion=await disk.run(lambda: stored_exclusion(disk, directory)),
        )

    async def append_configuration(self) -> None:
        """Append a configuration with this node as the only voter, in a new term."""
        node_id = self._identity.node_id
        last = self.survivor.last
        term = self.survivor.hard_state.current_term + 1
        addresses = dict(self._configuration.addresses)
        alone = Configuration(
            voters=(node_id,),
            addresses=((node_id, addresses[node_id]),) if node_id in addresses else (),
            retired=self._configuration.retired,
            level=self._configuration.level,
        )
        alone = with_revocations(alone, self._configuration)
        entry = Entry(term, last.index + 1, CONFIGURATION, encoded(alone))
        failure: list[StorageError] = []
        self._wal.start(on_stored=lambda _: None, on_failure=failure.append)
        self._wal.append(1, HardState(term), (entry,))
        # `close` writes the queued entry, or reports the error.
        await self._wal.close()
        if failure or self._wal.last_written < entry.index:
            raise failure[0] if failure else DiskFailed(f"no space is left in {self._directory}")
