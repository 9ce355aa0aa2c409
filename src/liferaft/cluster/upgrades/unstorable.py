"""Refuses to start changed code while the old code cannot store its state.

Changed code executes no old entries, so it can only continue from a snapshot that the old code has
taken. If a command has made the state impossible to store, there is no such snapshot, and a rolling
restart would leave the cluster without a node that can execute commands. So a node records the
failed snapshot in its data directory, and the deployment stops at its first node.
"""

import logging
from functools import partial
from typing import Final

import msgspec

from liferaft.cluster.upgrades.active_code import ActiveCode, HostedCode
from liferaft.errors import ConfigurationError, DiskFailed
from liferaft.storage.directory import UNSTORABLE_FILE
from liferaft.storage.disk import Disk, sync_directory
from liferaft.storage.line_files import read_line, write_line

_log: Final = logging.getLogger("liferaft.cluster")


class _Record(msgspec.Struct, frozen=True):
    """The active `code` could not store the state after the entry `index`.

    A snapshot at this index or a later one makes the record obsolete.
    """

    index: int
    reason: str
    code: ActiveCode


async def record_unstorable(
    disk: Disk, directory: str, code: HostedCode, index: int, error: ConfigurationError
) -> None:
    """Record that the state after the entry `index` cannot be stored."""
    line = msgspec.json.encode(_Record(index, str(error), code.active)) + b"\n"
    try:
        await disk.run(partial(write_line, disk, directory, UNSTORABLE_FILE, line))
    except OSError as failure:
        # Without the record, a deployment can interrupt the service, but loses no data.
        _log.warning("%s/%s could not be written: %s", directory, UNSTORABLE_FILE, failure)


async def check_code_has_snapshot(
    disk: Disk, directory: str, code: HostedCode, snapshot_index: int, *, is_accepted: bool
) -> str | None:
    """Raise `ConfigurationError` if the code has changed since a snapshot failed.

    `snapshot_index` belongs to the node's newest snapshot. With `is_accepted`, the operator allows
    the changed code. If the code is the same, this returns why its last snapshot has failed, or
    None if none has. Raises `DiskFailed` too.
    """
    path = f"{directory}/{UNSTORABLE_FILE}"
    try:
        line = await disk.run(partial(read_line, disk, path)) if disk.exists(path) else None
        record = None if line is None else msgspec.json.decode(line, type=_Record)
        if record is None or record.index <= snapshot_index:
            return None
        if not code.difference(record.code):
            return record.reason
        if is_accepted:
            # The node may be restarted before it has copied the new state, and must not refuse
            # then.
            await disk.run(partial(disk.remove, path))
            await disk.run(partial(sync_directory, disk, directory))
            return None
    except OSError as error:
        raise DiskFailed(f"{path} could not be read or deleted: {error}") from error
    raise ConfigurationError(
        "the code or its environment has changed, but the old code could not store the state:"
        f" {record.reason}. The node did not start, and its data is unchanged. Start it with the"
        " old code, and restart no other node. If no command can replace the value, see"
        " --accept-changed-code in docs/guides/operations/stuck-commands.md, which can lose calls"
    )
