"""Splits a long list of rows into *columns*, and joins these again.

A step in Python for each cell costs far more than encoding it. The classes of a column are checked
by a loop in C, and most columns then need no conversion. For the others, the converter maps the
function that it has for one value. So the bytes and the values are the same as row by row.

Columns never run user code, whose order they would change. They cannot word an error either, so
after one, `attempt` leaves the list to the conversion row by row.
"""

from collections.abc import Callable, Collection, Iterable, Sequence
from itertools import chain, repeat
from operator import countOf, itemgetter
from typing import Any, Final, NamedTuple, TypeVar

ResultT = TypeVar("ResultT")

ROWS_MIN: Final = 16
"""A shorter list is converted faster row by row."""


class Columns(NamedTuple):
    """The cells of rows that have one shape."""

    keys: list[str] | None
    """The keys of dicts, or None for other rows."""
    cells: list[list[Any]]


def attempt(convert: Callable[[list[Any]], ResultT | None], rows: Iterable[Any]) -> ResultT | None:
    """Return the result of a conversion by columns, or None if it declines or fails."""
    try:
        return convert(list(rows))  # It gets a copy, because another thread may change the list.
    except (TypeError, ValueError, LookupError, ArithmeticError, RuntimeError):
        return None


def have_class(values: Collection[Any], cls: type) -> bool:
    """Return whether all values have exactly this class."""
    return countOf(map(type, values), cls) == len(values)


def split(rows: list[Any], sequence: type) -> Columns | None:
    """Return the columns of dicts, or of rows of the class `sequence`; None if the rows differ."""
    cls = type(rows[0])
    if cls not in (dict, sequence) or not have_class(rows, cls):
        return None
    width = len(rows[0])
    if not width or countOf(map(len, rows), width) != len(rows):
        return None
    keys = list(rows[0]) if cls is dict else None
    if keys is not None:
        all_keys = list(chain.from_iterable(rows))
        if not have_class(all_keys, str) or all_keys != keys * len(rows):
            return None
    return Columns(keys, [list(map(itemgetter(place), rows)) for place in keys or range(width)])


def join(keys: Sequence[str] | None, cells: Iterable[Iterable[Any]]) -> Iterable[Any]:
    """Return the rows of columns: dicts with these keys, or tuples."""
    rows = zip(*cells, strict=True)
    return rows if keys is None else map(dict, map(zip, repeat(keys), rows))
