"""Checks the blobs of each node against what its disk would have after a power failure.

The results of clients do not show a blob that is synced too late or deleted too early: the node
repairs it from another member. So `BlobChecker` reads the disks at each rename, deletion and start.
The numbers of the rules are those of docs/development/large-state.md.
"""

import asyncio
import re
from collections.abc import Callable, Iterable, Mapping
from functools import lru_cache, partial
from random import Random
from typing import Final

from liferaft.cluster.node import ClusterNode
from liferaft.cluster.status.observer import DriverCycle
from liferaft.errors import StorageError
from liferaft.raft.core import RaftCore
from liferaft.raft.types import NodeId
from liferaft.replicated.snapshot import read_sections
from liferaft.storage.blobs.store import BLOBS_DIRECTORY
from liferaft.storage.blobs.values import BlobId, verify
from liferaft.storage.snapshots.file import read_state, verify_snapshot
from liferaft.testing.sim.checks.violation import PropertyViolated
from liferaft.testing.sim.disk_damage import DiskDamage
from liferaft.testing.sim.environment.faulty_disk import FaultyDisk

BLOB_MARKS: Final = (
    "a query waits for a blob",
    "a query finds a blob on no member",
    "blobs are written before a snapshot",
    "applying pauses for unwritten blobs",
    "a snapshot with blobs is taken",
    "a snapshot with blobs is fetched",
    "an unused blob is deleted",
    "a follower finds a damaged blob",
    "a blob is repaired",
)

_ENCODED_BLOB: Final = re.compile(rb"\x91\xc4\x20(.{28}\x00\x00..)", re.DOTALL)
"""A `Blob` of less than 64 KiB in MessagePack. Nodes find their blobs in another way, by types."""

_BLOB_NAME: Final = re.compile(r"[0-9a-f]{64}")
_SNAPSHOT: Final = ".snapshot"
_COPY: Final = "/copy"


class BlobChecker:
    """Observes the nodes and their disks. Only the blobs in `damaged` may be missing."""

    def __init__(
        self,
        nodes: Mapping[NodeId, ClusterNode],
        disks: Mapping[NodeId, FaultyDisk],
        data: str,
        violate: Callable[[Exception], None],
        hit: Callable[[str], None],
        damage: DiskDamage,
    ) -> None:
        self._nodes = nodes
        self._disks = disks
        self._directory = f"{data}/{BLOBS_DIRECTORY}"
        self._violate = violate
        self._hit = hit
        self.damaged: Final[dict[BlobId, bytes]] = {}
        """The right content of each file that a fault has damaged. This excuses the blob on all
        nodes, because a follower installs a snapshot without the blobs that it cannot get."""
        self.reachable: Final[set[BlobId]] = set()
        """The damaged blobs that a query must get from another member."""
        self._returned = damage.returned_snapshots
        damage.snapshot_observers.append(self._excuse_snapshot)
        self.has_failed_query = False
        """Whether a query has found a blob on no member."""

    def path(self, blob: BlobId) -> str:
        """Return the path of a blob's file."""
        return f"{self._directory}/{blob.hex()}"

    def files(self, node_id: NodeId) -> list[BlobId]:
        """Return the blobs that have a file on a node."""
        names = self._disks[node_id].names(self._directory)
        return [bytes.fromhex(name) for name in names if _BLOB_NAME.fullmatch(name)]

    def is_durable(self, node_id: NodeId, blob: BlobId) -> bool:
        """Return whether a node has a blob now, and would have it after any power failure."""
        content = self._disks[node_id].volume.certain_content(self.path(blob))
        return content is not None and _is_right(blob, content)

    def holds(self, node_id: NodeId, blob: BlobId) -> bool:
        """Return whether a node has a blob on its disk, or has yet to write it."""
        node = self._nodes.get(node_id)
        is_unwritten = node is not None and blob in node.machine.blobs.unwritten
        return is_unwritten or self.is_durable(node_id, blob)

    def excuse(self, node_id: NodeId, blob: BlobId) -> None:
        """Note that a fault is about to damage a blob."""
        if self.is_durable(node_id, blob):
            self.damaged[blob] = self._disks[node_id].content(self.path(blob))

    def _excuse_snapshot(self, node_id: NodeId, path: str) -> None:
        # The node may delete the blobs of a damaged snapshot, and only the snapshot is put back.
        for blob in self.manifest(node_id, path):
            self.excuse(node_id, blob)

    def node_started(self, node_id: NodeId, core: RaftCore, now: Callable[[], float]) -> None:
        """Check the snapshots that a node has found, and observe it from now on."""
        del core, now
        self._disks[node_id].before_naming = partial(self._before_naming, node_id)
        for path in self._needed_snapshots(node_id):
            self._require_durable(node_id, path, "starts with")
        memory = self._nodes[node_id].machine.blobs
        memory.request = partial(self._request, memory.request)

    def _request(self, request: Callable[[BlobId], None], blob: BlobId) -> None:
        self._hit("a query waits for a blob")
        request(blob)

    def cycle(self, node_id: NodeId, now: float, cycle: DriverCycle) -> None:
        """Check that a fault explains each blob that a node misses."""
        del now
        node = self._nodes[node_id]
        memory = node.machine.blobs
        if memory.unwritten_bytes > memory.limits.unwritten_bytes:
            self._hit("blobs are written before a snapshot")
        if memory.unwritten_bytes > memory.limits.unwritten_bytes_max:
            self._hit("applying pauses for unwritten blobs")
        if missing := node.blobs.memory.missing.ids.keys():
            if cycle.core.role == "follower":
                self._hit("a follower finds a damaged blob")
            if not self._disks[node_id].failures:  # An unreadable blob also counts as missing.
                self._forbid("durable blobs", f"{node_id} misses", missing - self.damaged.keys())
        if memory.missing.failing:
            self.has_failed_query = True
            self._hit("a query finds a blob on no member")
        if failed := self.reachable & memory.missing.failing:
            # The others may have deleted a blob that the state has dropped meanwhile.
            failed.intersection_update(node.machine.live_blobs())
            detail = f"a query fails on {node_id}, although the other members have"
            self._forbid("available blobs", detail, failed)

    def _before_naming(self, node_id: NodeId, source: str, target: str | None) -> None:
        node = self._nodes.get(node_id)
        name = (target or source).rpartition("/")[2]
        if target is not None and target.endswith(_SNAPSHOT):
            self._check_new_snapshot(node_id, source)
        elif node is not None and _BLOB_NAME.fullmatch(name):
            if target is None:
                self._check_deletion(node_id, bytes.fromhex(name))
            elif source != target and bytes.fromhex(name) in node.blobs.memory.missing.ids:
                self._hit("a blob is repaired")

    def _check_new_snapshot(self, node_id: NodeId, path: str) -> None:
        """Check rules 4 and 5."""
        self._require_durable(node_id, path, "renames")
        content = self._disks[node_id].content(path)
        manifest = _manifest_in(content)
        named = _blobs_named_in(read_state(_disk_with(content), _COPY))
        self._forbid("manifest", f"{path} of {node_id} does not list", named - manifest)
        self._forbid("manifest", f"{path} of {node_id} needlessly lists", manifest - named)
        if manifest:
            origin = "fetched" if path.endswith(".fetched") else "taken"
            self._hit(f"a snapshot with blobs is {origin}")

    def _check_deletion(self, node_id: NodeId, blob: BlobId) -> None:
        """Check rule 6. The blobs of an incoming snapshot are checked when it is renamed."""
        self._hit("an unused blob is deleted")
        for path in self._needed_snapshots(node_id):
            if blob in self.manifest(node_id, path) and (node_id, path) not in self._returned:
                self._forbid("kept blobs", f"{node_id} keeps {path}, but deletes", [blob])
        machine = self._nodes[node_id].machine
        if blob not in machine.blobs.unwritten and blob in machine.live_blobs():
            self._forbid("kept blobs", f"{node_id} deletes from its state", [blob])

    async def check_end(self, seconds: float) -> None:
        """Check that all nodes repair their damage and delete their garbage within a time."""
        await self._wait_for_none("repaired blobs", self._damage_of, seconds)
        for node in self._nodes.values():
            await node.driver.take_snapshot()
        await self._wait_for_none("unused blobs", self._garbage_of, seconds)

    def _damage_of(self, node_id: NodeId) -> set[BlobId]:
        live = self._nodes[node_id].machine.live_blobs()
        return {each for each in live if not self.holds(node_id, each)}

    def _garbage_of(self, node_id: NodeId) -> set[BlobId]:
        paths = [each for each in self._disks[node_id].paths() if _SNAPSHOT in each]
        return set(self.files(node_id)).difference(*(self.manifest(node_id, p) for p in paths))

    async def _wait_for_none(
        self, name: str, find: Callable[[NodeId], set[BlobId]], seconds: float
    ) -> None:
        loop = asyncio.get_running_loop()
        end = loop.time() + seconds
        for node_id in list(self._nodes):
            while find(node_id) and loop.time() < end:  # noqa: ASYNC110 - in virtual time
                await asyncio.sleep(0.1)
            self._forbid(name, f"after {seconds:g} s, {node_id} has not handled", find(node_id))

    def manifest(self, node_id: NodeId, path: str) -> frozenset[BlobId]:
        """Return the blobs that a snapshot's file lists; none if it is damaged or incomplete."""
        return _manifest_in(self._disks[node_id].content(path))

    def _needed_snapshots(self, node_id: NodeId) -> list[str]:
        """Return the two files from which a node can start, and those that it offers to others."""
        store = self._nodes[node_id].store
        offered = set(map(store.path, vars(store)["_kept"]))
        paths = [each for each in self._disks[node_id].paths() if each.endswith(_SNAPSHOT)]
        return [each for each in paths if each in paths[-2:] or each in offered]

    def _require_durable(self, node_id: NodeId, path: str, action: str) -> None:
        needed = self.manifest(node_id, path) - self.damaged.keys()
        absent = [each for each in needed if not self.is_durable(node_id, each)]
        self._forbid("durable blobs", f"{node_id} {action} {path}, but its disk lacks", absent)

    def _forbid(self, name: str, detail: str, blobs: Iterable[BlobId]) -> None:
        if shown := ", ".join(each.hex()[:8] for each in sorted(blobs)):
            self._violate(PropertyViolated(name, f"{detail} the blobs {shown}"))


def _blobs_named_in(state: Iterable[bytes]) -> set[BlobId]:
    """Return the blobs that occur in the chunks of a snapshot's state.

    Only the bodies of the sections count, because a checksum in a header can look like a blob.
    """
    return {blob for _, body in read_sections(state) for blob in _ENCODED_BLOB.findall(body)}


@lru_cache(maxsize=1024)
def _is_right(blob: BlobId, content: bytes) -> bool:
    return blob in verify({blob: content})


@lru_cache(maxsize=64)
def _manifest_in(content: bytes) -> frozenset[BlobId]:
    try:
        return frozenset(verify_snapshot(_disk_with(content), _COPY).manifest)
    except StorageError:
        return frozenset()


def _disk_with(content: bytes) -> FaultyDisk:
    """Return a disk with one file. A read of the node's own disk would use up its faults."""
    disk = FaultyDisk(Random(0))
    disk.restore({_COPY: content})
    return disk
