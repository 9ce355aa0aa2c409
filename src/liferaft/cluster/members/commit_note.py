"""Remembers across a restart which entries are committed, so that the node can defend them.

Raft forgets its commit index at a restart, and lets any leader overwrite the entries that the node
does not know as committed. That is safe only while no disk is set back (`raft.completeness`). So a
node notes its last committed entry in a small file, outside of the path of a write.

A note stays true for ever. So an old one is harmless, and a damaged one counts as none.
"""

import asyncio
import logging
from collections.abc import Callable
from functools import partial
from typing import Final

import msgspec

from liferaft.cluster.engine.driver import Driver
from liferaft.raft.types import EntryId
from liferaft.storage.directory import COMMITTED_FILE
from liferaft.storage.disk import Disk
from liferaft.storage.line_files import overwrite_line, read_record

NOTE_INTERVAL: Final = 0.5
"""Seconds between two notes of a busy node. A crash forgets the commits of about this time."""

_log: Final = logging.getLogger("liferaft.cluster")


class _Note(msgspec.Struct, frozen=True):
    """In `current_term`, the node knew that `entry` is committed."""

    entry: EntryId
    current_term: int


def read_committed(disk: Disk, directory: str, current_term: int) -> EntryId | None:
    """Return the noted entry of a node that starts in `current_term`; blocking."""
    note = read_record(disk, f"{directory}/{COMMITTED_FILE}", _Note)
    # The crash may have lost the term of the note. A leader of an earlier term may lack the entry.
    return note.entry if note is not None and note.current_term <= current_term else None


class CommitNote:
    """Writes the note of one node. `call_index` returns the last applied entry with a call."""

    def __init__(
        self, disk: Disk, directory: str, driver: Driver, call_index: Callable[[], int]
    ) -> None:
        self._disk = disk
        self._path = f"{directory}/{COMMITTED_FILE}"
        self._driver = driver
        self._call_index = call_index
        self._noted_index = driver.core.state.known_commit_index
        self._writing = asyncio.Lock()

    async def keep_writing(self) -> None:
        """Write the note regularly, until the driver stops."""
        while not self._driver.is_stopped:
            await asyncio.sleep(NOTE_INTERVAL)
            await self.write()

    async def write(self) -> None:
        """Write the note if a client's write has been committed since the last one."""
        async with self._writing:
            state = self._driver.core.state
            index = min(state.commit_index, state.log.stable_index)
            # The entries of an idle cluster only advance log time, and must cost no further write.
            # A node that has stopped applying cannot tell them from calls.
            last_write = max(self._call_index(), state.configurations.latest_index)
            is_idle = last_write <= self._noted_index and self._driver.applied_index >= index
            if is_idle or index <= self._noted_index or self._driver.is_stopped:
                return
            note = _Note(EntryId(state.log.term_at(index), index), state.current_term)
            write = partial(overwrite_line, self._disk, self._path, msgspec.json.encode(note))
            try:
                await self._disk.run_concurrently(write)
            except OSError as error:
                # The next attempt writes the whole note again. The log reports a failing disk.
                _log.debug("%s could not be written: %s", self._path, error)
            else:
                self._noted_index = index
