"""Sorted tables for large replicated states: rows in the order of their `key`.

A table is a list of blocks, and a block is a short sorted list of rows. No block is empty.

A dict would have no order, and would stop the node for tens of milliseconds whenever it resizes at
a million items. A table is a plain list and not an instance of a class, because a snapshot stores a
list attribute in pieces. A `SortedDict` would be loaded in one piece, which takes longer than the
election timeout.
"""

from bisect import bisect_left
from collections.abc import Iterator
from operator import attrgetter
from typing import Any, Final, Protocol, TypeVar


class _Keyed(Protocol):
    @property
    def key(self) -> Any: ...


Row = TypeVar("Row", bound=_Keyed)

_BLOCK_ROWS_MAX: Final = 64
"""Small blocks keep the pieces of a snapshot small: each piece has 2,048 blocks."""

_key_of: Final = attrgetter("key")


def find(table: list[list[Row]], key: object) -> Row | None:
    """Return the row with this key, or None."""
    found = place_of(table, key)
    return None if found is None else found[0][found[1]]


def place_of(table: list[list[Row]], key: object) -> tuple[list[Row], int] | None:
    """Return the block and the position of a row, to read and replace it with one search."""
    number, place = _locate(table, key)
    if table and place < len(block := table[number]) and block[place].key == key:
        return block, place
    return None


def store(table: list[list[Row]], row: Row) -> None:
    """Insert a row, or replace the row with the same key."""
    if not table:
        table.append([row])
        return
    number, place = _locate(table, row.key)
    block = table[number]
    if place < len(block) and block[place].key == row.key:
        block[place] = row
        return
    block.insert(place, row)
    if len(block) > _BLOCK_ROWS_MAX:
        half = len(block) // 2
        table[number : number + 1] = block[:half], block[half:]


def remove(table: list[list[Row]], key: object) -> Row | None:
    """Remove the row with this key and return it, or return None."""
    number, place = _locate(table, key)
    if not (table and place < len(block := table[number]) and block[place].key == key):
        return None
    if len(block) == 1:
        del table[number]
    return block.pop(place)


def rows(table: list[list[Row]], start: object, end: Any = None) -> Iterator[Row]:
    """Yield the rows with `start <= key < end`. The table must not change meanwhile."""
    first, place = _locate(table, start)
    for number in range(first, len(table)):
        for row in table[number][place:]:
            if end is not None and row.key >= end:
                return
            yield row
        place = 0


def count(table: list[list[Row]], start: object, end: object = None) -> int:
    """Return the number of rows with `start <= key < end`, without visiting them."""
    first, before = _locate(table, start)
    last, within = (len(table), 0) if end is None else _locate(table, end)
    if (last, within) < (first, before):
        return 0
    return sum(map(len, table[first:last])) - before + within


def _locate(table: list[list[Row]], key: Any) -> tuple[int, int]:
    """Return the block in which the key belongs, and its position in that block."""
    if not table:
        return 0, 0
    number = bisect_left(table, key, 0, len(table) - 1, key=_last_key_of)
    return number, bisect_left(table[number], key, key=_key_of)


def _last_key_of(block: list[Row]) -> Any:
    return block[-1].key
