"""The to-do list. The same class runs on one server and on three nodes.

The class is also the interface: `CalleeStub` and `CallerStubCreator` read its methods and their
annotations by reflection, so no code is generated.
"""

from dataclasses import dataclass

import liferaft


@dataclass
class Item:
    """One line of the list. The first item has the number 1."""

    number: int
    text: str
    is_done: bool = False


class NoSuchItem(LookupError):
    """The list has no item with this number."""


class TodoList:
    """A list that many clients share. It executes one call at a time, so it needs no lock."""

    def __init__(self) -> None:
        self._items: dict[int, Item] = {}

    def add(self, text: str) -> Item:
        """Add an item to the end of the list, and return it."""
        item = Item(len(self._items) + 1, text)
        self._items[item.number] = item
        return item

    @liferaft.raises(NoSuchItem)  # The client gets the same exception.
    def complete(self, number: int) -> Item:
        """Mark an item as done, and return it."""
        if number not in self._items:
            raise NoSuchItem(f"the list has no item {number}")
        item = self._items[number]
        item.is_done = True
        return item

    @liferaft.query  # The method changes nothing, so the nodes need not save its calls.
    def items(self) -> list[Item]:
        """Return all items, the oldest first."""
        return list(self._items.values())
