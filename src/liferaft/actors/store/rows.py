"""`Rows`: the committed state and the timers of each actor."""

from collections.abc import Iterable, Iterator
from operator import attrgetter, itemgetter
from typing import Final

from msgspec import Struct

from liferaft.actors.mail import (
    LARGE_ACTOR_BYTES,
    Mail,
    class_of,
)
from liferaft.actors.store.alarms import Alarms, TimerAlarm
from liferaft.actors.store.clients import Clients
from liferaft.actors.store.usage import Space, Usage, mail_bytes
from liferaft.recipes import table
from liferaft.recipes.quota import text_bytes
from liferaft.replicated.blob import Blob
from liferaft.replicated.state.parts import StatePart

_ROW_BYTES: Final = 260
"""The memory of a row besides its key, its state and its timers."""

_TRACKED_BYTES: Final = LARGE_ACTOR_BYTES // 2
"""`Rows` tracks the size of an actor once its state or its timers have this many bytes. Each large
actor is tracked, because one of the two makes up at least half of its size. So if a command changes
only the state of an untracked actor, and that state stays below this size, the timers need not be
measured."""


class Row(Struct, frozen=True, gc=False, array_like=True):
    """The stored data of one actor, whose `key` is "Class/key".

    For an actor that does not exist, all other fields have their defaults. Each new state comes
    from `Usage.allocate`, and gets a new `revision`. To read the state, a worker needs at least
    this `version` of the class.
    """

    key: str
    state: bytes | Blob | None = None
    revision: int | None = None
    version: int = 0
    timers: tuple[Mail, ...] = ()

    @property
    def exists(self) -> bool:
        """Whether the row has anything to store."""
        return self.state is not None or bool(self.timers)

    def failed_timers(self) -> list[Mail]:
        """Return the timers that wait for a repetition."""
        return [each for each in self.timers if each.is_failing]


def in_order(timers: Iterable[Mail]) -> tuple[Mail, ...]:
    """Return timers as a row has them: the earliest first."""
    return tuple(sorted(timers, key=attrgetter("ready", "id")))


class Rows(StatePart):
    """The actors that exist, sorted by class and key.

    Invariant: the first timer of each row has an alarm, or it is due and its actor has a mailbox.
    `_sizes` has each actor whose state or whose timers have at least `_TRACKED_BYTES`.
    """

    def __init__(self, usage: Usage, alarms: Alarms, clients: Clients) -> None:
        self._usage = usage
        self._alarms = alarms
        self._clients = clients
        self._table: table.Table[Row] = []
        self._sizes: dict[str, int] = {}

    def read(self, actor: str, near: int | None = None) -> Row:
        """Return the row of an actor, or an empty row if the actor does not exist."""
        return table.find(self._table, actor, near) or Row(actor)

    def look_up(self, actor: str) -> tuple[Row, int]:
        """Return the row of an actor, and a hint for its position in the table.

        Passing the hint as `near` to `read` or `write` saves most of their search.
        """
        row, near = table.locate(self._table, actor)
        return row or Row(actor), near

    def write(self, new: Row, near: int | None) -> None:
        """Replace a row, reschedule its alarm, and notify the clients that wait for a new state.

        Call this only through `Mailboxes.write_row`, which also updates the actor's mailbox.
        """
        if new.state is not None or new.timers:
            old = table.store(self._table, new, near) or Row(new.key)
        else:
            old = table.remove(self._table, new.key) or Row(new.key)
        if old.state is not None and new.state is not None and old.timers is new.timers:
            # Most commands change only the state, and need not visit up to 1,000 timers.
            may_be_large = len(new.state) >= _TRACKED_BYTES
        else:
            self._note_change(old, new)
            may_be_large = bool(new.timers) or len(new.state or b"") >= _TRACKED_BYTES
        if may_be_large or new.key in self._sizes:
            self._track_size(new)
        if old.revision != new.revision:
            if old.state is not None:
                self._usage.release(new.key, old.state)
            self._clients.wake(new.key)

    def names_from(self, first: str) -> Iterator[str]:
        """Yield the names of the actors in order, from `first` on."""
        return (row.key for row in table.rows(self._table, first))

    def large(self) -> list[tuple[str, int]]:
        """Return the names and sizes of the actors near the size limit, the largest first."""
        found = [(actor, size) for actor, size in self._sizes.items() if size >= LARGE_ACTOR_BYTES]
        return sorted(found, key=itemgetter(1), reverse=True)

    def space(self, row: Row) -> Space:
        """Return the bytes that a row counts for the quotas, with its state and its timers."""
        return self._usage.space(row.key, _row_bytes(row) if row.exists else 0, row.state or b"")

    def spaces(self) -> Iterator[Space]:
        """Yield the space of each row, so that tests can check the totals in `Usage`."""
        return map(self.space, table.rows(self._table, ""))

    def _track_size(self, row: Row) -> None:
        state_bytes = len(row.state or b"")
        timer_bytes = sum(len(each.arguments) for each in row.timers) if row.timers else 0
        if max(state_bytes, timer_bytes) >= _TRACKED_BYTES:
            self._sizes[row.key] = state_bytes + timer_bytes
        else:
            self._sizes.pop(row.key, None)

    def _note_change(self, old: Row, new: Row) -> None:
        actor = new.key
        stats = self._usage.classes[class_of(actor)]
        if old.exists:
            stats.actors -= 1
            self._usage.count(actor, -_row_bytes(old))
        if new.exists:
            stats.actors += 1
            self._usage.count(actor, _row_bytes(new))
        if not (old.timers or new.timers):
            return
        if change := len(new.failed_timers()) - len(old.failed_timers()):
            stats.count_retrying(actor, change)
        if old.timers:
            self._alarms.cancel(TimerAlarm(old.timers[0].ready, actor))
        if new.timers:
            self._alarms.add(TimerAlarm(new.timers[0].ready, actor))


def _row_bytes(row: Row) -> int:
    timer_bytes = sum(map(mail_bytes, row.timers)) if row.timers else 0
    return _ROW_BYTES + text_bytes(row.key) + timer_bytes
