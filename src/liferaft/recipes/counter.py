"""`Counter`: named integers. `Counters` is its helper for clients.

The class needs no protection against repeated calls, because a cluster executes each command
exactly once.
"""

from msgspec import Struct

from liferaft import changed, depends_on, query, raises
from liferaft.recipes import table
from liferaft.recipes.errors import BadInput, check_name, check_range


class _Count(Struct, frozen=True, gc=False, array_like=True):
    key: str
    value: int


class Counter:
    """Integers of 64 bits. Each begins at 0, and a counter at 0 needs no memory."""

    liferaft_version = 1

    def __init__(self) -> None:
        self._counts: table.Table[_Count] = []

    @raises(BadInput)
    def add(self, name: str, amount: int = 1) -> int:
        """Add to a counter, and return its new value."""
        value = self.get(name) + amount
        self.set(name, value)
        return value

    @raises(BadInput)
    def set(self, name: str, value: int) -> int:
        """Set a counter, and return its previous value."""
        previous = self.get(name)
        check_range("the new value of the counter", value, -(2**63), 2**63 - 1)
        if value:
            table.store(self._counts, _Count(name, value))
        else:
            table.remove(self._counts, name)
        changed(name)
        return previous

    @query
    @raises(BadInput)
    def get(self, name: str) -> int:
        """Return the value of a counter."""
        check_name("the counter's name", name)
        depends_on(name)
        found = table.find(self._counts, name)
        return 0 if found is None else found.value
