"""`Counter`: named integers. `Counters` is its helper for clients.

The class needs no protection against resent calls, because the cluster recognizes them. A caller's
own retry counts again.
"""

from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from liferaft.errors import BadInput, QuotaExceeded
from liferaft.recipes import table
from liferaft.recipes.errors import check_name, check_range
from liferaft.recipes.quota import MIB, Quota, text_bytes
from liferaft.replicated.object_api import Gauge, changed, depends_on, query
from liferaft.rpc.schema.decorators import raises, role

QUOTA_BYTES: Final = 16 * MIB
_COUNT_BYTES: Final = 150
"""The measured memory of a counter besides the characters of its name."""


class _Count(Struct, frozen=True, gc=False, array_like=True):
    key: str
    value: int


class Counter:
    """Integers of 64 bits. Each begins at 0, and a counter at 0 needs no memory."""

    liferaft_version = 1

    def __init__(self) -> None:
        self._counts: table.Table[_Count] = []
        self._quota: Quota = Quota(QUOTA_BYTES)

    @raises(BadInput, QuotaExceeded)
    def add(self, name: str, amount: int = 1) -> int:
        """Add to a counter, and return its new value."""
        value = self.get(name) + amount
        self.set(name, value)
        return value

    @raises(BadInput, QuotaExceeded)
    def set(self, name: str, value: int) -> int:
        """Set a counter, and return its previous value."""
        previous = self.get(name)
        check_range("the new value of the counter", value, -(2**63), 2**63 - 1)
        size_bytes = count_bytes(name)
        added_bytes = (size_bytes if value else 0) - (size_bytes if previous else 0)
        self._quota.check("Counter", added_bytes)
        self._quota.used_bytes += added_bytes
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

    @query
    def quota(self) -> Quota:
        """Return the memory that the counters may use, and the memory that they use."""
        return replace(self._quota)

    @role("admin")
    @raises(BadInput)
    def set_quota(self, limit_bytes: int) -> None:
        """Change the quota. A limit below the present use deletes nothing."""
        self._quota.set_limit(limit_bytes)

    def liferaft_metrics(self) -> list[Gauge]:
        """Report the quota."""
        return self._quota.gauges()


def count_bytes(name: str) -> int:
    """Return the memory that a counter counts for the quota."""
    return _COUNT_BYTES + text_bytes(name)
