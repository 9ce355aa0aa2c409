"""A shared to-do list, the example of the documentation.

`Todo` is the interface for clients, `TodoList` the class that implements it. The same class can be
served by one process or replicated on several nodes. To stay short, it has no limit on its size;
`counter` shows how to add one.
"""

from dataclasses import dataclass, replace
from typing import Protocol

from liferaft.replicated.object_api import now, query
from liferaft.rpc.schema.decorators import raises


@dataclass(frozen=True)
class Item:
    """An item. `added_wall` is in seconds since 1970; `done_by` is "" until the item is done."""

    id: int
    text: str
    added_by: str
    added_wall: float
    done_by: str = ""


class NoSuchItem(LookupError):
    """The list has no item with this number."""

    item_id: int

    def __init__(self, item_id: int) -> None:
        super().__init__(f"the list has no item {item_id}")
        self.item_id = item_id


class Todo(Protocol):
    """The interface for clients."""

    def add(self, text: str, *, by: str = "") -> Item:
        """Add an item to the end of the list and return it."""

    @raises(NoSuchItem)
    def complete(self, item_id: int, *, by: str = "") -> Item:
        """Mark an item as done and return it. If it is already done, nothing changes."""

    def items(self) -> list[Item]:
        """Return all items, the oldest first."""


class TodoList:
    """The object that is served or replicated."""

    liferaft_version = 1

    def __init__(self) -> None:
        self._items: dict[int, Item] = {}

    def add(self, text: str, *, by: str = "") -> Item:
        """Add an item to the end of the list and return it."""
        item = Item(id=len(self._items) + 1, text=text, added_by=by, added_wall=now())
        self._items[item.id] = item
        return item

    @raises(NoSuchItem)
    def complete(self, item_id: int, *, by: str = "") -> Item:
        """Mark an item as done and return it. If it is already done, nothing changes."""
        item = self._items.get(item_id)
        if item is None:
            raise NoSuchItem(item_id)
        if not item.done_by:
            item = replace(item, done_by=by or "somebody")
            self._items[item_id] = item
        return item

    @query
    def items(self) -> list[Item]:
        """Return all items, the oldest first."""
        return list(self._items.values())
