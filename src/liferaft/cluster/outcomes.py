"""A checksum of the outcomes of the user's commands, at which a replay must arrive again.

No check of the code can find every reason why a command acts differently in a replay. So a node
notes this checksum on its disk (`members.commit_note`), and halts if its replay gives another one.
The checksum is local: no snapshot or message contains it, and the nodes do not compare it.

It is a sum over the entries, so that the part before a snapshot can be subtracted. A snapshot is
stored some time after it was begun, and the note must refer to the previous one until then.
"""

from typing import Final
from zlib import crc32

import msgspec

from liferaft.raft.types import Entry, EntryId

_encode: Final = msgspec.msgpack.Encoder().encode


class OutcomeNote(msgspec.Struct, frozen=True, array_like=True):
    """The `checksum` of the outcomes after a snapshot, through the entry `index`.

    `key` stands for that snapshot, the term of the entry, and the program. A note with another key
    says nothing about a replay.
    """

    index: int
    key: int
    checksum: int


class Outcomes:
    """The outcomes of the user's commands, timers and migrations on one node.

    The state machine appends each to `of_entry`, and then calls `finish_entry`.
    """

    def __init__(self) -> None:
        self.of_entry: Final[list[bool | int]] = []
        """The outcomes of the present entry: the checksum of a result, or whether it succeeded."""
        self.expected: OutcomeNote | None = None
        """The note of the node's previous run, until the replay has arrived at it."""
        self.differs = False
        """Whether the replay has arrived at another checksum, and the node is still halted."""
        self.last = EntryId(0, 0)
        """The last entry that has had an outcome."""
        self.program: object = None
        """Describes all software that may encode an equal result differently when it changes."""
        self._total = 0
        self._totals = {0: 0}  # by the index of a snapshot

    @property
    def is_unverified(self) -> bool:
        """Whether the state includes replayed commands that have not been found to be right."""
        return self.expected is not None and self.last.index > 0

    def begin(self, index: int, expected: OutcomeNote | None = None) -> None:
        """Start from the snapshot at `index`, which the state machine has loaded."""
        self.of_entry.clear()
        self.expected = expected if expected is not None and expected.index > index else None
        self.differs = False
        self._totals = {index: self._total}

    def mark(self, index: int, stored_index: int) -> None:
        """Record that a snapshot begins at `index`, while the newest is at `stored_index`."""
        self._totals = {at: total for at, total in self._totals.items() if at == stored_index}
        self._totals[index] = self._total

    def finish_entry(self, entry: Entry) -> None:
        """Add up the outcomes of an entry. If the expected note ends with it, set `differs`."""
        if self.of_entry:
            self._total += crc32(_encode((entry.index, self.of_entry)))
            self.of_entry.clear()
            self.last = EntryId(entry.term, entry.index)
        expected = self.expected
        if expected is not None and entry.index >= expected.index:
            (base,) = self._totals  # No snapshot is taken while a note is expected.
            found = self._note(base, EntryId(entry.term, entry.index))
            is_comparable = (found.index, found.key) == (expected.index, expected.key)
            self.differs = is_comparable and found.checksum != expected.checksum
            if not self.differs:
                self.expected = None

    def note(self, stored_index: int) -> OutcomeNote | None:
        """Return what a replay from the snapshot at `stored_index` must give, if that is known."""
        # A fetched snapshot is stored before it is loaded, and the log may overtake it meanwhile.
        is_known = self.expected is None and stored_index in self._totals
        has_outcomes = self.last.index > stored_index
        return self._note(stored_index, self.last) if is_known and has_outcomes else None

    def _note(self, base: int, last: EntryId) -> OutcomeNote:
        key = crc32(_encode((base, last.term, self.program)))
        return OutcomeNote(last.index, key, (self._total - self._totals[base]) % 2**32)
