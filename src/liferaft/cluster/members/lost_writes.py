"""Tells the operator that the cluster has lost acknowledged writes, and which node still has them.

If `stale_disk` misses an older copy of a disk, that node can help to elect a leader that lacks
committed entries. A node that has these entries finds this out (`raft.completeness`), and ends
before it changes its log. `exclusion` keeps it from starting again.

A node that has ended answers no status. So it tells the other members, and again at each refused
start. They store its name, and report the loss until that node is no longer a member.
"""

import asyncio
import logging
from collections.abc import Callable, Collection, Iterable
from contextlib import AbstractAsyncContextManager
from functools import partial
from typing import Final, Protocol

import msgspec

from liferaft.cluster.questions import QUESTION_TIMEOUT
from liferaft.errors import DataDirectoryError, LiferaftError
from liferaft.raft.types import NodeId
from liferaft.rpc.context.deadline import deadline
from liferaft.rpc.schema.decorators import role
from liferaft.storage.directory import LOST_WRITES_FILE
from liferaft.storage.disk import Disk
from liferaft.storage.line_files import read_record, write_line

LOSS_OBJECT: Final = "_losses"
"""The name of every node's `LossListener`."""

_log: Final = logging.getLogger("liferaft.cluster")


class ForkedDirectory(DataDirectoryError):
    """The data directory has acknowledged writes that its cluster has lost."""


def forked_error(path: str, node_id: NodeId, finding: str) -> ForkedDirectory:
    """Return the error of a node that has writes which its cluster has lost."""
    return ForkedDirectory(
        f"the cluster has lost acknowledged writes, and node {node_id} still has them ({finding})."
        f" Another node was probably started from an older copy of its disk. Keep {path}, which is"
        f" unchanged and may be their only copy. To read them, run `liferaft recover` on a copy of"
        " it, and start that copy on an address that no client knows. Then either replace"
        f" {node_id}, or continue with its data and without the later writes."
        " See Lost writes in docs/guides/operations/recovery-and-repair.md"
    )


@role("peer")
class LossListener(Protocol):
    """The remote object through which a node tells the members that they have lost writes."""

    async def note_keeper(self, cluster: str, node_id: NodeId) -> None:
        """Remember that the member `node_id` has ended, because it has lost writes."""


async def tell_members(
    connect: Callable[[str], AbstractAsyncContextManager[LossListener]],
    addresses: Iterable[str],
    cluster: str,
    node_id: NodeId,
) -> None:
    """Tell the nodes at these addresses that this node has the writes which they have lost."""

    async def tell(address: str) -> None:
        try:
            with deadline(QUESTION_TIMEOUT):
                async with connect(address) as listener:
                    await listener.note_keeper(cluster, node_id)
        except (LiferaftError, OSError) as error:
            _log.warning("node %s could not tell %s of the loss: %s", node_id, address, error)

    await asyncio.gather(*map(tell, addresses))


class _Record(msgspec.Struct, frozen=True):
    """The members of a cluster that have ended with lost writes."""

    cluster: str = ""
    keepers: tuple[NodeId, ...] = ()


class LostWrites:
    """The members that have reported lost writes to this node; implements `LossListener`.

    `cluster` returns the identity of the node's cluster, and `members` its present members.
    """

    def __init__(
        self,
        disk: Disk,
        directory: str,
        cluster: Callable[[], str],
        members: Callable[[], Collection[NodeId]],
    ) -> None:
        self._disk = disk
        self._directory = directory
        self._cluster = cluster
        self._members = members
        self._record = _Record()

    async def load(self) -> None:
        """Read the reports from before this start."""
        path = f"{self._directory}/{LOST_WRITES_FILE}"
        found = await self._disk.run(partial(read_record, self._disk, path, _Record))
        self._record = found or _Record()

    @property
    def keepers(self) -> list[NodeId]:
        """The members that have writes which this node lacks."""
        # After `liferaft recover`, the directory belongs to another cluster.
        names = self._record.keepers if self._record.cluster == self._cluster() else ()
        return [each for each in names if each in self._members()]

    async def note_keeper(self, cluster: str, node_id: NodeId) -> None:
        """See `LossListener`. Raises `OSError`."""
        if cluster != self._cluster() or node_id not in self._members():
            return
        _log.critical("the cluster has lost acknowledged writes; node %s still has them", node_id)
        self._record = _Record(cluster, tuple(sorted({*self.keepers, node_id})))
        line = msgspec.json.encode(self._record) + b"\n"
        write = partial(write_line, self._disk, self._directory, LOST_WRITES_FILE, line)
        await self._disk.run(write)
