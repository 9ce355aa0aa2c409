"""`Room`: the bytes that a worker's commands may still add to the store.

The store never refuses a commit, because later commands of the turn have already used its state. So
the worker lets a command fail before it is reported.
"""

import threading
from collections.abc import Iterable

from liferaft.actors.mail import Done, Report, StoreRoom
from liferaft.recipes.quota import QuotaKind


class Room:
    """Invariant: the uncommitted commands of this worker fit into the store's last known room."""

    def __init__(self) -> None:
        self.free = StoreRoom(0, 0, 0)
        """The room that the store has reported last."""
        self._lock = threading.Lock()
        self._claims: dict[str, list[tuple[int, int]]] = {}
        self._memory_bytes = 0
        self._disk_bytes = 0

    def claim(self, call_id: str, memory_bytes: int, disk_bytes: int) -> QuotaKind | None:
        """Reserve room for a command until its commit, from any thread, or return the full quota.

        A command needs no room in a quota to which it adds nothing.
        """
        # Freed bytes count only after the commit, because the store may ignore the report.
        memory_bytes = max(memory_bytes, 0)
        disk_bytes = max(disk_bytes, 0)
        with self._lock:
            if memory_bytes and self._memory_bytes + memory_bytes > self.free.memory_bytes:
                return "memory"
            if disk_bytes and self._disk_bytes + disk_bytes > self.free.disk_bytes:
                return "disk"
            self._claims.setdefault(call_id, []).append((memory_bytes, disk_bytes))
            self._memory_bytes += memory_bytes
            self._disk_bytes += disk_bytes
            return None

    def note_commit(self, reports: Iterable[Report], free: StoreRoom) -> None:
        """End the claims of committed reports, which `free` now takes into account."""
        with self._lock:
            self.free = free
            for report in reports if self._claims else ():
                if isinstance(report, Done):
                    for memory_bytes, disk_bytes in self._claims.pop(report.call_id, ()):
                        self._memory_bytes -= memory_bytes
                        self._disk_bytes -= disk_bytes

    def clear(self) -> None:
        """End all claims, because their reports will never be committed."""
        with self._lock:
            self._claims.clear()
            self._memory_bytes = 0
            self._disk_bytes = 0
