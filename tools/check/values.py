"""Converts arguments and results to immutable, hashable values that a model's state can hold."""

import enum
from collections.abc import Hashable, Iterator, Mapping
from typing import Final

from tools.check.history import HistoryError


class Truth(enum.Enum):
    """Booleans that, unlike Python's True and False, are not equal to 1 and 0."""

    TRUE = "true"
    FALSE = "false"

    def __repr__(self) -> str:
        return self.value

    def __bool__(self) -> bool:
        return self is Truth.TRUE


class FrozenMap(Mapping[str, object]):
    """An immutable dictionary."""

    __slots__ = ("_hash", "_items")

    def __init__(self, items: Mapping[str, object]) -> None:
        self._items: Final = dict(items)
        self._hash: Final = hash(frozenset(self._items.items()))

    def __getitem__(self, name: str) -> object:
        return self._items[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self._items)

    def __len__(self) -> int:
        return len(self._items)

    def __hash__(self) -> int:
        return self._hash

    def __eq__(self, other: object) -> bool:
        return isinstance(other, FrozenMap) and self._items == other._items

    def __repr__(self) -> str:
        return repr(self._items)


def frozen(value: object) -> object:
    """Return the value with tuples instead of lists, and `FrozenMap`s instead of dictionaries."""
    if isinstance(value, str | int | float):
        return value
    if isinstance(value, list | tuple):
        return tuple(frozen(part) for part in value)
    if isinstance(value, set | frozenset):
        return frozenset(frozen(part) for part in value)
    if isinstance(value, Mapping) and not isinstance(value, FrozenMap):
        return FrozenMap({str(name): frozen(part) for name, part in value.items()})
    return value


def exact(value: object) -> object:
    """Like `frozen`, but also replace booleans with `Truth`. 1 and 1.0 stay equal."""
    if isinstance(value, bool):
        return Truth.TRUE if value else Truth.FALSE
    if isinstance(value, str | int | float):
        return value
    if isinstance(value, list | tuple):
        return tuple(exact(part) for part in value)
    if isinstance(value, set | frozenset):
        return frozenset(exact(part) for part in value)
    if isinstance(value, Mapping) and not isinstance(value, FrozenMap):
        return FrozenMap({str(name): exact(part) for name, part in value.items()})
    return value


def truth_of(result: object) -> bool | None:
    """Return a boolean result, or None if the result is not a boolean."""
    return bool(result) if isinstance(result, bool | Truth) else None


def number(value: object, what: str, *, line: int | None = None) -> int | float:
    """Return the value; raises `HistoryError` if it is not a number."""
    if isinstance(value, bool | Truth) or not isinstance(value, int | float):
        raise HistoryError(f"{what} is {value!r}: it must be a number", line=line)
    return value


def elements(value: object, what: str, *, line: int | None = None) -> frozenset[Hashable]:
    """Return the elements of a list; raises `HistoryError` if it is not a list."""
    if not isinstance(value, list | tuple | set | frozenset):
        raise HistoryError(f"{what} is {value!r}: it must be a list", line=line)
    parts = exact(tuple(value))
    assert isinstance(parts, tuple)
    return frozenset(parts)


def typed(value: object) -> Hashable:
    """Return the value in a form that is equal only to values of the same type: True is not 1.

    Values that are not hashable are returned unchanged.
    """
    if isinstance(value, bool | float):
        return (type(value), value)
    if isinstance(value, tuple):
        return (tuple, *map(typed, value))
    return value
