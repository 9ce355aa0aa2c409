"""`KeyRanges` finds the watchers whose ranges contain a key, without visiting the others."""

from collections.abc import Hashable
from typing import Final, Generic, TypeAlias, TypeVar

ItemT = TypeVar("ItemT", bound=Hashable)

KeyRange: TypeAlias = tuple[bytes, bytes | None]
"""`start` and `limit`, with `start <= key < limit`. A `limit` of None means that there is none."""


class KeyRanges(Generic[ItemT]):
    """Items that each have a range of keys.

    All keys of a range begin with the prefix that its two ends share. So a search needs one lookup
    for each length that such a prefix has.
    """

    def __init__(self) -> None:
        self.items: Final[dict[KeyRange, dict[ItemT, None]]] = {}
        """The items of each range that has any. Only `add` and `discard` change it."""
        self._by_length: dict[int, dict[bytes, dict[KeyRange, None]]] = {}

    def add(self, keys: KeyRange, item: ItemT) -> None:
        """Add an item, unless the range has it."""
        self.items.setdefault(keys, {})[item] = None
        prefix = _prefix_of(keys)
        self._by_length.setdefault(len(prefix), {}).setdefault(prefix, {})[keys] = None

    def discard(self, keys: KeyRange, item: ItemT) -> None:
        """Remove an item, if the range has it."""
        if item not in self.items.get(keys, ()):
            return
        del self.items[keys][item]
        if self.items[keys]:
            return
        del self.items[keys]
        prefix = _prefix_of(keys)
        prefixes = self._by_length[len(prefix)]
        del prefixes[prefix][keys]
        if not prefixes[prefix]:
            del prefixes[prefix]
        if not prefixes:
            del self._by_length[len(prefix)]

    def containing(self, key: bytes) -> list[KeyRange]:
        """Return the ranges that contain a key."""
        return [
            (start, limit)
            for length, prefixes in self._by_length.items()
            for start, limit in prefixes.get(key[:length], ())
            if start <= key and (limit is None or key < limit)
        ]


def limit_of(start: bytes, end: bytes | None) -> bytes | None:
    """Return the first key after a range of `KeyValue`, or None if the range has no end."""
    return start + b"\0" if end is None else end or None


def shared_bits(left: bytes, right: bytes) -> int:
    """Return the length of the common prefix of two keys, in bits."""
    length = min(len(left), len(right))
    difference = int.from_bytes(left[:length]) ^ int.from_bytes(right[:length])
    return 8 * length - difference.bit_length()


def _prefix_of(keys: KeyRange) -> bytes:
    start, limit = keys
    return start[: shared_bits(start, limit or b"") // 8]
