"""`Room`: the bytes that a worker's commands may still add to the store.

The store never refuses a commit, because later commands of the turn have already used its state. So
the worker lets a command fail before it is reported.
"""

import threading
from collections.abc import Iterable

from liferaft.actors.mail import Done, Report


class Room:
    """Invariant: the uncommitted commands of this worker fit into the store's last known room."""

    def __init__(self) -> None:
        self.free_bytes = 0
        """The room that the store has reported last. It is negative beyond the limit."""
        self._lock = threading.Lock()
        self._claims: dict[str, int] = {}
        self._claimed_bytes = 0

    def claim(self, call_id: str, size_bytes: int) -> bool:
        """Reserve room for a command until its commit, from any thread. Return whether it fits."""
        with self._lock:
            if self._claimed_bytes + size_bytes > self.free_bytes:
                return False
            self._claims[call_id] = self._claims.get(call_id, 0) + size_bytes
            self._claimed_bytes += size_bytes
            return True

    def note_commit(self, reports: Iterable[Report], free_bytes: int) -> None:
        """End the claims of committed reports, which `free_bytes` now takes into account."""
        with self._lock:
            self.free_bytes = free_bytes
            for report in reports if self._claims else ():
                if isinstance(report, Done):
                    self._claimed_bytes -= self._claims.pop(report.call_id, 0)

    def clear(self) -> None:
        """End all claims, because their reports will never be committed."""
        with self._lock:
            self._claims.clear()
            self._claimed_bytes = 0
