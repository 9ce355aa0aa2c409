"""Finds quickly that many values equal their copies.

Comparing a large value part by part takes far longer than encoding it. So `round_trip` and
`encoding_check` first try `are_alike`, which works on *columns*: the same field of many
records, or the items of many containers. Its loops run in C. It can only say yes. In any other
case, the caller compares part by part, and words the error.
"""

import contextlib
import enum
import functools
import inspect
from collections import abc, defaultdict, deque
from collections.abc import Callable, Iterable
from itertools import chain
from operator import attrgetter, itemgetter
from typing import Any, Final, TypeAlias

from liferaft.serialization.records.classes import field_names

address_of: Final = object.__hash__
"""Tells living objects apart, as `id` does. Python reports each call of `id` to the audit hooks of
the process, and a node has one (`replicated.io_guard`)."""

_CONTAINERS: Final = (dict, list, tuple, deque)

_LEVELS_MAX: Final = 32
"""The depth at which `are_alike` gives up. It has no recursion, so it would otherwise accept a
value that is too deep for the code that walks through it later."""


class Likeness(enum.Enum):
    """The result of judging a column of values and their copies."""

    EQUAL = enum.auto()
    AS_THEIR_PARTS = enum.auto()
    """They are equal if their items or fields are. Only a class that `has_columns` may get this."""
    UNKNOWN = enum.auto()


Column: TypeAlias = list[Any]
Judge: TypeAlias = Callable[[type, Column, Column], Likeness]
"""Gets a class, values of exactly that class, and their copies."""


def are_alike(values: Iterable[Any], copies: Iterable[Any], judge: Judge) -> bool:
    """Return True if `judge` finds each part of the values equal to the same part of the copies."""
    pending = [(list(values), list(copies), 0)]
    seen: set[int] = set()
    # An exception, such as that for an attribute that only some records have, means "unknown". If
    # it matters, the comparison part by part raises it again.
    with contextlib.suppress(Exception):
        while pending:
            ones, others, level = pending.pop()
            if len(set(map(type, ones))) != 1:
                pending += [(*pair, level) for pair in _grouped_by_class(ones, others)]
                continue
            likeness = judge(type(ones[0]), ones, others)
            if likeness is Likeness.EQUAL:
                continue
            if likeness is Likeness.UNKNOWN or level == _LEVELS_MAX or _has_repeat(others, seen):
                return False
            shape, parts = _split(ones)
            other_shape, other_parts = _split(others)
            if shape != other_shape:
                return False
            for part, other_part in zip(parts, other_parts, strict=True):
                pending.append((list(part), list(other_part), level + 1))
        return True
    return False


def has_columns(cls: Any) -> bool:
    """Return whether `are_alike` can compare the items or the fields of a class."""
    return issubclass(cls, _CONTAINERS) or bool(_column_fields(cls))


@functools.lru_cache
def _column_fields(cls: type) -> tuple[str, ...]:
    """Return the fields of a record class, or `()` if its instances need a closer look."""
    if issubclass(cls, abc.Collection):
        return ()  # Its items count, and not its fields.
    names = field_names(cls)
    members = (inspect.getattr_static(cls, name, None) for name in names)
    # A property or a slot may have another value than the entry of that name in `__dict__`.
    return () if cls.__dictoffset__ and any(map(inspect.isdatadescriptor, members)) else names


def _grouped_by_class(values: Column, copies: Column) -> Iterable[tuple[Column, Column]]:
    groups: dict[type, tuple[Column, Column]] = defaultdict(lambda: ([], []))
    for value, copy in zip(values, copies, strict=True):
        ones, others = groups[type(value)]
        ones.append(value)
        others.append(copy)
    return groups.values()


def _has_repeat(copies: Column, seen: set[int]) -> bool:
    """Add the ids of the copies to `seen`, and return whether one of them was there already.

    A hook can make a cycle, as in `child.parent = self`. The columns would then fill the memory.
    """
    if isinstance(copies[0], tuple):
        return False  # Python shares `()`, and a cycle cannot consist only of tuples.
    count = len(seen) + len(copies)
    seen.update(map(address_of, copies))
    return len(seen) < count


def _split(values: Column) -> tuple[object, list[Iterable[Any]]]:
    """Return the shape and the columns of values; raises `ValueError` unless they have one class.

    If two lists of values have the same shape, their columns match item by item.
    """
    cls: Any
    (cls,) = set(map(type, values))
    if issubclass(cls, _CONTAINERS):
        columns: list[Iterable[Any]] = [chain.from_iterable(values)]
        if issubclass(cls, dict):
            columns.append(chain.from_iterable(map(cls.values, values)))
        return (len(columns), list(map(len, values))), columns
    attributes = list(map(vars, values)) if cls.__dictoffset__ else []
    names = sorted(set().union(*attributes))
    columns = [map(itemgetter(name), attributes) for name in names]
    columns += [map(attrgetter(name), values) for name in _column_fields(cls) if name not in names]
    return (cls, names), columns
