"""Stops a running node if its data directory or its log is deleted, replaced or moved away.

Writes to a deleted file succeed. So without this check, the node would acknowledge entries that are
lost at its next start. The same check measures the free space, for the node's status.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from liferaft.cluster.engine.driver import Driver
from liferaft.cluster.members.bootstrap import replacement_advice
from liferaft.cluster.startup import RecoveredNode
from liferaft.cluster.upgrades.own_state import OwnStates
from liferaft.errors import DataDirectoryError, DiskFailed
from liferaft.raft.configuration import members
from liferaft.storage.directory import is_in_place, rejoin_advice
from liferaft.storage.disk import NO_DESCRIPTOR, Disk

WATCH_INTERVAL: Final = 0.5
"""Seconds between two checks that the data directory is still in place."""


async def watch_disk(
    disk: Disk,
    node: RecoveredNode,
    driver: Driver,
    store_state: Callable[[], Awaitable[None]],
    note_free: Callable[[int], None],
    own_states: OwnStates,
) -> None:
    """Check the node's files until the driver stops.

    `store_state` takes a last snapshot. `note_free` gets the free bytes of the disk.
    """
    while not driver.is_stopped:
        await asyncio.sleep(WATCH_INTERVAL)
        try:
            note_free(await _check_files(disk, node, driver, store_state))
            if own_states.paths:
                await own_states.refresh()
        except DataDirectoryError as error:
            driver.fail(error)
        except OSError as error:
            if error.errno not in NO_DESCRIPTOR:
                driver.fail(DiskFailed(f"{node.directory.path} cannot be read any more: {error}"))


async def _check_files(
    disk: Disk, node: RecoveredNode, driver: Driver, store_state: Callable[[], Awaitable[None]]
) -> int:
    """Return the free bytes of the disk; raises `DataDirectoryError` if files are missing."""
    own = node.member_table.node_id
    path = node.directory.path
    free_bytes = await disk.run_concurrently(
        lambda: disk.free_bytes(path) if is_in_place(disk, node.directory) else None
    )
    if free_bytes is None:
        raise DataDirectoryError(
            f"{path} was deleted, replaced or moved away while node {own} was running, so nothing"
            " more can be stored in it. Put the directory back and start the node again, or"
            f" {replacement_advice(own)}"
        )
    if not await node.wal.is_in_place():
        if members(driver.core.configuration) == (own,):
            # This node is the only member, so its memory holds the last copy of the data.
            await store_state()
        raise DataDirectoryError(
            f"files *.log in {path} were deleted or overwritten while node {own} was running. They"
            " contain its data: exclude them from log rotation and cleanup jobs."
            f" {rejoin_advice(path)}"
        )
    # A halted node must not take a replacement snapshot, because its state may be incomplete.
    if driver.halt is None:
        await node.store.replace_deleted()
        await node.store.drop_expired()
    return free_bytes
