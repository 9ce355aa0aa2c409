"""Backups of a `NodeCluster` whose state has blobs."""

import math
from random import Random

from liferaft.cluster.admin.backup import copy_backup
from liferaft.cluster.admin.service import AdminService
from liferaft.cluster.node import ClusterNode
from liferaft.storage.snapshots.backup_file import open_backup
from liferaft.testing.sim.environment.faulty_disk import FaultyDisk
from tests.cluster.harness import NodeCluster

VALUES = [b"blob:a:apple", b"blob:b:banana", b"blob:c:cherry"]


async def start_with_values(size: int, values: list[bytes] = VALUES) -> NodeCluster:
    """Return a running cluster whose nodes have the values on their disks."""
    cluster = NodeCluster(size)
    await cluster.start()
    for value in values:
        await cluster.write(1, data=value)
    await cluster.wait_equal()
    for node in cluster.nodes.values():
        await node.driver.take_snapshot()
    return cluster


def disk_with_backup(content: bytes) -> FaultyDisk:
    disk = FaultyDisk(Random(0))
    disk.restore({"/backup": content})
    return disk


async def backup_of(node: ClusterNode, bytes_per_second: float = math.inf) -> bytes:
    """Return the bytes of a backup that survive a power failure."""
    disk = disk_with_backup(b"")
    admin = AdminService(node, connect=node.connect_admin)
    taken = await node.driver.take_snapshot()
    await copy_backup(admin, taken, disk, "/backup", bytes_per_second=bytes_per_second)
    disk.crash()
    return disk.content("/backup")


def values_in(content: bytes) -> set[bytes | None]:
    """Verify a backup and return its values, with None for lost ones."""
    with open_backup(disk_with_backup(content), "/backup") as backup:
        backup.verify()
        return set(map(backup.value, backup.content.manifest))
