"""Sorted tables for large replicated states: rows in the order of their `key`.

A table is a list of blocks, and a block is a short sorted tuple of rows. No block is empty. With a
million rows, each simpler form would stop the node:

- A dict has no order, and takes tens of milliseconds to resize.
- A `SortedDict`, or a class of our own, would be loaded from a snapshot in one piece. A list
  attribute is loaded in many.
- The garbage collector would visit all rows if the blocks were lists. It skips a tuple of Structs
  with `gc=False`.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterator
from operator import attrgetter
from typing import Any, Final, Protocol, TypeAlias, TypeVar


class _Keyed(Protocol):
    @property
    def key(self) -> Any: ...


Row = TypeVar("Row", bound=_Keyed)

Table: TypeAlias = list[tuple[Row, ...]]

_BLOCK_ROWS_MAX: Final = 32
"""Each change copies a block."""

_key_of: Final = attrgetter("key")


def find(table: Table[Row], key: object, near: int | None = None) -> Row | None:
    """Return the row with this key, or None."""
    return _search(table, key, near)[2]


def locate(table: Table[Row], key: object) -> tuple[Row | None, int]:
    """Like `find`, but also return a value for `near`, which speeds up later searches for the key.

    An outdated value only costs time.
    """
    number, _, row = _search(table, key)
    return row, number


def store(table: Table[Row], row: Row, near: int | None = None) -> Row | None:
    """Insert a row, or replace the row with the same key and return the old one."""
    number, place, old = _search(table, row.key, near)
    _put(table, number, place, old, row)
    return old


def update(
    table: Table[Row], key: object, make: Callable[[Row | None], Row]
) -> tuple[Row | None, Row]:
    """Store `make(old)`, where `old` is the row with this key or None. Return both rows."""
    number, place, old = _search(table, key)
    new = make(old)
    _put(table, number, place, old, new)
    return old, new


def _put(table: Table[Row], number: int, place: int, old: Row | None, new: Row) -> None:
    block = list(table[number]) if table else []
    if old is not None:
        block[place] = new
    else:
        block.insert(place, new)
    if not table:
        table.append(tuple(block))
    elif len(block) <= _BLOCK_ROWS_MAX:
        table[number] = tuple(block)
    else:
        half = len(block) // 2
        table[number : number + 1] = tuple(block[:half]), tuple(block[half:])


def remove(table: Table[Row], key: object) -> Row | None:
    """Remove the row with this key and return it, or return None."""
    number, place, old = _search(table, key)
    if old is not None:
        block = table[number][:place] + table[number][place + 1 :]
        table[number : number + 1] = [block] if block else []
    return old


def rows(table: Table[Row], start: object, end: Any = None) -> Iterator[Row]:
    """Yield the rows with `start <= key < end`. The table must not change meanwhile."""
    first, place, _ = _search(table, start)
    for number in range(first, len(table)):
        for row in table[number][place:]:
            if end is not None and row.key >= end:
                return
            yield row
        place = 0


def count(table: Table[Row], start: object, end: object = None) -> int:
    """Return the number of rows with `start <= key < end`, without visiting them."""
    first, before, _ = _search(table, start)
    last, within = (len(table), 0) if end is None else _search(table, end)[:2]
    if (last, within) < (first, before):
        return 0
    return sum(map(len, table[first:last])) - before + within


def _search(table: Table[Row], key: Any, near: int | None = None) -> tuple[int, int, Row | None]:
    """Return the number of the key's block, the key's position in it, and its row if it has one."""
    if not table:
        return 0, 0, None
    last = len(table) - 1
    if (
        near is not None
        and near <= last
        and (near == 0 or table[near - 1][-1].key < key)
        and (near == last or key <= table[near][-1].key)
    ):
        number = near
    else:
        # The search omits the last block, so that a key after all others belongs to that block.
        number = bisect_left(table, key, 0, last, key=_last_key_of)
    block = table[number]
    place = bisect_left(block, key, key=_key_of)
    return number, place, block[place] if place < len(block) and block[place].key == key else None


def _last_key_of(block: tuple[Row, ...]) -> Any:
    return block[-1].key
