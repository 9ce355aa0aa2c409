"""`Pages`: the older items of the actors' histories."""

from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Final, TypeAlias

from msgspec import Struct

from liferaft.actors.mail import BATCH_ITEMS_MAX, HistoryId, MailEffects, Page, page_row_bytes
from liferaft.actors.store.sweep import SLICE, Sweep
from liferaft.actors.store.usage import Space, Usage
from liferaft.errors import BadInput, InvalidState, NotYet
from liferaft.recipes import table
from liferaft.replicated.blob import Blob, BlobMissing, load_blob
from liferaft.replicated.state.parts import StatePart

READ_BYTES: Final = 256 * 1024
"""A read adds no further page once it has this many bytes. Its last page may exceed the limit."""

_Key: TypeAlias = tuple[str, HistoryId, int]
"""The key of a page: its actor, its history, and the index of its last item. With the last index in
the key, a search that starts at the index of an item finds that item's page first. The pages that
end before an index also form one range of keys."""


class PageRow(Struct, frozen=True, gc=False, array_like=True):
    """A stored `Page`. Its `body` comes from `Usage.allocate`, which makes a large one a `Blob`."""

    actor: str
    history: HistoryId
    first: int
    last: int
    body: bytes | Blob

    @property
    def key(self) -> _Key:
        """The key in the table."""
        return self.actor, self.history, self.last


class Pages(StatePart):
    """The pages of all histories, and the ranges of them that the sweep has to delete.

    Invariant: the pages of a history do not overlap. The actor of each page has a state, unless the
    page is in a range of `_dropped`.
    """

    def __init__(self, usage: Usage, sweep: Sweep) -> None:
        self._usage = usage
        self._sweep = sweep
        self._table: table.Table[PageRow] = []
        # The ranges of keys that the sweep still has to delete, as a map from start to end.
        self._dropped: dict[_Key, _Key] = {}

    def check_new(self, actor: str, pages: Iterable[Page]) -> None:
        """Raise `BadInput` unless each page follows all earlier ones of its history."""
        ends: dict[HistoryId, int] = {}
        for page in pages:
            is_taken = any(self._rows_from(actor, page.history, page.first))
            if is_taken or page.first < ends.get(page.history, 0):
                raise BadInput("a page is not at the end of its history")
            ends[page.history] = page.last + 1

    def commit(self, actor: str, effects: MailEffects) -> None:
        """Add and drop the pages of a command."""
        if effects.is_deleted:
            self.drop_all(actor)
            return
        for page in effects.pages:
            body = self._usage.allocate(actor, page.body)
            row = PageRow(actor, page.history, page.first, page.last, body)
            table.store(self._table, row)
            self._usage.add_to_sum(self._space(row), 1)
            self._usage.count(actor, page_row_bytes(actor))
        for drop in effects.drops:
            self._drop((actor, drop.history, 0), (actor, drop.history, drop.before))

    def drop_all(self, actor: str) -> None:
        """Drop the pages of a deleted actor."""
        # The actor may be created again before the sweep has finished. Its new pages are outside of
        # this range, because the id of a history begins with the number of a turn, and later turns
        # have greater numbers.
        self._drop((actor, (0, 0), 0), (actor, (self._usage.last_id + 1, 0), 0))

    def sweep(self) -> None:
        """Delete a slice of the dropped pages."""
        work = 0
        while self._dropped and work < SLICE:
            start, end = self._dropped.popitem()
            rows = list(islice(table.rows(self._table, start, end), SLICE - work))
            for row in rows:
                table.remove(self._table, row.key)
                self._usage.add_to_sum(self._space(row), -1)
                self._usage.release(row.actor, row.body)
                self._usage.count(row.actor, -page_row_bytes(row.actor))
            self._drop(start, end)
            work += 1 + len(rows)
        if self._dropped:
            self._sweep.plan_now()

    def read(self, actor: str, history: HistoryId, start: int, stop: int) -> list[Page]:
        """Return the page that contains the item `start`, and some following pages.

        The result is empty if no page contains that item. Raises `NotYet` while the node reads
        pages from its disk, and `InvalidState` if no reachable node has an intact copy of the first
        page.
        """
        pages = []
        is_cold = False
        for place, row in enumerate(self._batch(actor, history, start, stop)):
            try:
                pages.append(Page(history, row.first, row.last, load_blob(row.body)))
            except NotYet:
                is_cold = True  # Continue, so that the node reads all of them together.
            except BlobMissing as error:
                if place:
                    break  # The method may never need this page.
                raise InvalidState(
                    f"the items {row.first} to {row.last} of a history are damaged or missing on"
                    " each node that can be reached. Start the nodes that are down, or see Large"
                    " values are missing in docs/guides/operations/troubleshooting.md"
                ) from error
        if is_cold:
            raise NotYet
        return pages

    def spaces(self) -> Iterator[Space]:
        """Yield the space of each page, so that tests can check the totals in `Usage`."""
        return map(self._space, table.rows(self._table, ()))

    def _space(self, row: PageRow) -> Space:
        return self._usage.space(row.actor, page_row_bytes(row.actor), row.body)

    def _batch(self, actor: str, history: HistoryId, start: int, stop: int) -> Iterator[PageRow]:
        size_bytes = 0
        for row in islice(self._rows_from(actor, history, start), BATCH_ITEMS_MAX):
            if not row.first <= start < stop or size_bytes >= READ_BYTES:
                return
            yield row
            start = row.last + 1
            size_bytes += len(row.body)

    def _rows_from(self, actor: str, history: HistoryId, index: int) -> Iterator[PageRow]:
        turn, number = history
        return table.rows(self._table, (actor, history, index), (actor, (turn, number + 1)))

    def _drop(self, start: _Key, end: _Key) -> None:
        if any(table.rows(self._table, start, end)):
            self._dropped[start] = max(end, self._dropped.get(start, end))
            self._sweep.plan_now()
