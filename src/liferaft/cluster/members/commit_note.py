"""Remembers across a restart which entries are committed, so that the node can defend them.

Raft forgets its commit index at a restart, and lets any leader overwrite the entries that the node
does not know as committed. That is safe only while no disk is set back (`raft.completeness`). So a
node notes its last committed entry in a small file, outside of the path of a write.

The note also has the checksum of the node's outcomes (`cluster.outcomes`), which costs no further
write on a busy node.

A note stays true for ever. So an old one is harmless, and a damaged one counts as none.
"""

import asyncio
import logging
from collections.abc import Callable
from functools import partial
from typing import Final

import msgspec

from liferaft.cluster.engine.driver import Driver
from liferaft.cluster.outcomes import OutcomeNote
from liferaft.raft.types import EntryId
from liferaft.storage.directory import COMMITTED_FILE
from liferaft.storage.disk import Disk
from liferaft.storage.line_files import overwrite_line, read_record

NOTE_INTERVAL: Final = 0.5
"""Seconds between two notes of a busy node. A crash forgets the commits of about this time."""

_log: Final = logging.getLogger("liferaft.cluster")


class Note(msgspec.Struct, frozen=True, omit_defaults=True):
    """In `current_term`, the node knew that `entry` is committed.

    The JSON must fit into the line of `overwrite_line`, whose length earlier releases rely on.
    """

    entry: EntryId
    current_term: int
    outcomes: OutcomeNote | None = None


def read_note(disk: Disk, directory: str, current_term: int, last_index: int) -> Note | None:
    """Return the note of a node that starts with this term and this end of its log; blocking."""
    note = read_record(disk, f"{directory}/{COMMITTED_FILE}", Note)
    # The crash may have lost the term of the note. A leader of an earlier term may lack the entry.
    if note is None or note.current_term > current_term:
        return None
    if note.outcomes is not None and note.outcomes.index > last_index:
        # After a repair of the log, the entry may never come, or be another one.
        return Note(note.entry, note.current_term)
    return note


class CommitNote:
    """Writes the note of one node.

    `call_index` returns the last applied entry with a call. `outcomes` returns what a replay must
    give. While it returns None, the note keeps the outcomes that it has, at first `noted`.
    """

    def __init__(
        self,
        disk: Disk,
        directory: str,
        driver: Driver,
        *,
        call_index: Callable[[], int],
        outcomes: Callable[[], OutcomeNote | None],
        noted: OutcomeNote | None,
    ) -> None:
        self._disk = disk
        self._path = f"{directory}/{COMMITTED_FILE}"
        self._driver = driver
        self._call_index = call_index
        self._outcomes = outcomes
        self._noted_outcomes = noted
        self._noted_index = driver.core.state.known_commit_index
        self._writing = asyncio.Lock()

    async def keep_writing(self) -> None:
        """Write the note regularly, until the driver stops."""
        while not self._driver.is_stopped:
            await asyncio.sleep(NOTE_INTERVAL)
            await self.write()

    async def write(self) -> None:
        """Write the note if a write was committed, or the user's code has run, since the last."""
        async with self._writing:
            state = self._driver.core.state
            index = min(state.commit_index, state.log.stable_index)
            # The entries of an idle cluster only advance log time, and must cost no further write.
            # A node that has stopped applying cannot tell them from calls.
            last_write = max(self._call_index(), state.configurations.latest_index)
            is_idle = last_write <= self._noted_index and self._driver.applied_index >= index
            outcomes = self._outcomes() or self._noted_outcomes
            is_new = outcomes != self._noted_outcomes or (index > self._noted_index and not is_idle)
            if not is_new or index < self._noted_index or self._driver.is_stopped:
                return
            note = Note(EntryId(state.log.term_at(index), index), state.current_term, outcomes)
            write = partial(overwrite_line, self._disk, self._path, msgspec.json.encode(note))
            try:
                await self._disk.run_concurrently(write)
            except OSError as error:
                # The next attempt writes the whole note again. The log reports a failing disk.
                _log.debug("%s could not be written: %s", self._path, error)
            else:
                self._noted_index = index
                self._noted_outcomes = outcomes
