"""Takes a backup of a simulated cluster, and replaces the cluster with one restored from it."""

import asyncio
import math

from liferaft.cluster.admin.backup import copy_backup
from liferaft.cluster.admin.service import AdminService
from liferaft.raft.types import Configuration
from liferaft.storage.directory import Identity
from liferaft.storage.snapshots.restore import restore_backup
from liferaft.testing.sim.environment.faulty_disk import FaultyDisk
from liferaft.testing.sim.world import DATA, World
from tools.sim.world import OwnWorld


def can_restore(world: OwnWorld) -> bool:
    """Return whether the checks of this world can follow a restore: only its state has changed."""
    members = world.members
    has_first_nodes = all(
        core.configuration.voters == members.first.voters == tuple(sorted(world.machines))
        for core in world.cores().values()
    )
    return has_first_nodes and members.are_settled and world.releases is None


async def take_backup(world: World) -> bytes:
    """Return a backup with all writes that were acknowledged so far. All nodes must run."""
    node, index = world.nodes[world.node_ids[0]], world.safety.committed_index
    while node.driver.applied_index <= index:  # noqa: ASYNC110 - in virtual time
        await asyncio.sleep(0.05)
    taken = await node.driver.take_snapshot()
    disk = FaultyDisk(world.random("disk of the backup"))
    disk.make_directory("/backup")
    disk.open("/backup/file", create=True).close()
    admin = AdminService(node, connect=node.connect_admin)
    copy = copy_backup(admin, taken, disk, "/backup/file", bytes_per_second=math.inf)
    # The node may ask other members for values, which only a task of its machine can do.
    await asyncio.create_task(copy, context=world.machines[world.node_ids[0]].context)
    return disk.content("/backup/file")


async def restore(world: World, backup: bytes) -> None:
    """Kill all nodes, and start them from the backup at their old addresses."""
    world.counts["restore from a backup"] += 1
    names = world.members.names
    members = Configuration(voters=names, addresses=tuple((n, f"memory:{n}") for n in names))
    for node_id in names:
        world.crash(node_id, is_power_cut=False)
    await world.stop()
    for node_id in names:
        disk, identity = world.disks[node_id], Identity("liferaft", node_id)
        disk.restore({})
        disk.make_directory("/backup")
        disk.open("/backup/file", create=True).write(0, backup)
        disk_id = world.random(f"restored disk of {node_id}").randbytes(16).hex()
        restored = restore_backup(disk, "/backup/file", DATA, identity, members, disk_id=disk_id)
    world.safety.cluster_restored(restored.backup.head.index, members)
    for node_id in names:
        await world.start(node_id)
