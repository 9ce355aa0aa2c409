"""`History`: a sequence that only grows at its end.

Its newest items, the *tail*, are in memory. In an actor, the older ones are in pages
(`actors.state.histories`). Everywhere else, the tail has all items.
"""

import operator
from bisect import bisect_left
from collections.abc import Iterable, Iterator
from copy import deepcopy
from typing import Any, Final, Generic, Protocol, SupportsIndex, TypeVar, final, overload

from msgspec import Struct

ItemT = TypeVar("ItemT")

_FIRST_INDEX_MAX: Final = 2**53
"""It leaves room for all later indexes in 64 bits."""


class ItemSource(Protocol):
    """The items of a history that are before its tail."""

    def check_may_block(self) -> None:
        """Raise `UsageError` if the running code must use `aread`."""

    def read(self, index: int, stop: int) -> dict[int, Any]:
        """Return new copies of the items in the page with `index`, by their indexes.

        The caller expects to need all items before `stop`.
        """

    async def aread(self, index: int, stop: int) -> dict[int, Any]:
        """See `read`."""


class HistoryContents(Struct):
    """Invariant: `pages` has the items from `first_index` to `tail_index`, where `tail` begins."""

    first_index: int
    tail_index: int
    tail: list[Any]
    pages: ItemSource | None = None


@final
class History(Generic[ItemT]):
    """An append-only sequence without a limit on its length, such as the messages of a chat.

    Declare it as an attribute: `self.messages: liferaft.History[Message] = liferaft.History()`. In
    an actor, only the newest items are part of the state, and older items are read from the cluster
    on demand. In a served or replicated object, all items are in memory.

    Indexes, slices, iteration and `reversed` return copies. An `async def` method of an actor must
    use `aread` instead, or it gets `UsageError`.

    `drop_before` drops old items, and the other items keep their indexes. Slices and iteration skip
    dropped items, and the index of a dropped item raises `IndexError`. `bool(history)` is false
    once all items have been dropped, although `len(history)` still counts them.

    Args:
        items: the first items, which are copied.
        first_index: the index of the first item. When you build a new history from the items of an
            old one, pass the old `first_index`, so that the items keep their indexes.
    """

    __slots__ = ("_contents",)

    def __init__(self, items: Iterable[ItemT] = (), *, first_index: int = 0) -> None:
        first_index = operator.index(first_index)
        if not 0 <= first_index <= _FIRST_INDEX_MAX:
            raise ValueError(f"first_index must be from 0 to {_FIRST_INDEX_MAX}, not {first_index}")
        self._contents = HistoryContents(first_index, first_index, [])
        self.extend(items)

    @property
    def first_index(self) -> int:
        """The index of the first kept item, which is the number of dropped items."""
        return self._contents.first_index

    def append(self, item: ItemT) -> None:
        """Add a copy of an item at the end."""
        self._contents.tail.append(deepcopy(item))

    def extend(self, items: Iterable[ItemT]) -> None:
        """Add a copy of each item at the end."""
        self._contents.tail.extend([deepcopy(each) for each in items])

    def drop_before(self, index: int) -> None:
        """Delete the present items whose index is lower. All others keep their indexes.

        A negative index drops nothing, so `drop_before(len(history) - 100)` keeps up to 100 items.
        """
        contents = self._contents
        index = min(operator.index(index), len(self))
        contents.first_index = max(contents.first_index, index)
        if index > contents.tail_index:
            del contents.tail[: index - contents.tail_index]
            contents.tail_index = index

    async def aread(self, start: int | None = None, stop: int | None = None) -> list[ItemT]:
        """Return `history[start:stop]` without blocking the event loop."""
        contents = self._contents
        indexes = self._kept(slice(start, stop))
        paged = range(indexes.start, min(indexes.stop, contents.tail_index))
        # Another task may change the tail while this one waits for a page.
        newest = list(self._items(indexes[len(paged) :]))
        older = []
        page: dict[int, ItemT] = {}
        for index in paged:
            if index not in page:
                assert contents.pages is not None
                page = await contents.pages.aread(index, paged.stop)
            older.append(page[index])
        return older + newest

    def __len__(self) -> int:
        return self._contents.tail_index + len(self._contents.tail)

    def __bool__(self) -> bool:
        return len(self) > self.first_index

    @overload
    def __getitem__(self, index: SupportsIndex) -> ItemT: ...

    @overload
    def __getitem__(self, index: slice) -> list[ItemT]: ...

    def __getitem__(self, index: SupportsIndex | slice) -> ItemT | list[ItemT]:
        if isinstance(index, slice):
            return list(self._read(index))
        place = operator.index(index)
        if place < 0:
            place += len(self)
        if not self.first_index <= place < len(self):
            raise IndexError(f"{self!r} has no item with the index {index}")
        return next(self._read(slice(place, place + 1)))

    def __iter__(self) -> Iterator[ItemT]:
        return self._read(slice(None))

    def __reversed__(self) -> Iterator[ItemT]:
        return self._read(slice(None, None, -1))

    def __repr__(self) -> str:
        dropped = f", dropped before {self.first_index}" if self.first_index else ""
        return f"<History of length {len(self)}{dropped}>"

    def __reduce__(self) -> tuple[object, ...]:
        # A copy has all items in memory, because pages belong to one history.
        return history_with, (HistoryContents(self.first_index, self.first_index, self[:]),)

    def _kept(self, wanted: slice) -> range:
        """Return the indexes of a slice, without the dropped ones."""
        indexes = range(len(self))[wanted]
        direction = 1 if indexes.step > 0 else -1
        rising = indexes[::direction]
        return rising[bisect_left(rising, self.first_index) :][::direction]

    def _read(self, wanted: slice) -> Iterator[ItemT]:
        # Also refuse a read of the tail. Otherwise the mistake would pass all tests with few items.
        if self._contents.pages is not None:
            self._contents.pages.check_may_block()
        return self._items(self._kept(wanted))

    def _items(self, indexes: range) -> Iterator[ItemT]:
        contents = self._contents
        page: dict[int, ItemT] = {}
        for index in indexes:
            if index >= contents.tail_index:
                yield deepcopy(contents.tail[index - contents.tail_index])
            elif index >= contents.first_index:  # The caller may drop items while it iterates.
                if index not in page:
                    assert contents.pages is not None
                    stop = indexes.stop if indexes.step == 1 else index + 1
                    page = contents.pages.read(index, stop)
                yield page[index]


def contents_of(history: History[Any]) -> HistoryContents:
    """Return the contents themselves, for the code that stores a history."""
    return history._contents  # noqa: SLF001 - the class of this module


def history_with(contents: HistoryContents) -> History[Any]:
    """Return a history that has these contents, without copying them."""
    history: History[Any] = History()
    history._contents = contents  # noqa: SLF001 - the class of this module
    return history
