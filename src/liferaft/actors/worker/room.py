"""`Room`: the bytes that a worker's commands may still add to the store.

The store never refuses a commit, because later commands of the turn have already used its state. So
the worker lets a command fail before it is reported.
"""

import math
import threading
from collections.abc import Iterable
from typing import Final, Literal

from liferaft.actors.mail import Done, Report, StoreRoom
from liferaft.recipes.quota import MIB, QuotaKind

REPLACED_BYTES: Final = 32 * MIB
"""The part of the volumes' reserve that new large values may use if they only replace others.

The old values normally leave with the next snapshots. But a backup keeps them, and a value of the
same length may compress worse. The rest of the reserve stays for deletions.
"""


class Room:
    """Invariant: the uncommitted commands of this worker fit into the store's last known room."""

    def __init__(self) -> None:
        self.free = StoreRoom(0, 0, 0)
        """The room that the store has reported last."""
        self._lock = threading.Lock()
        self._claims: dict[str, list[tuple[int, int, int, int]]] = {}
        self._memory_bytes = 0
        self._disk_bytes = 0
        self._volume_bytes = 0
        self._written_bytes = 0

    def claim(
        self,
        call_id: str,
        memory_bytes: int,
        disk_bytes: int,
        volume_bytes: int = 0,
        written_bytes: int = 0,
    ) -> QuotaKind | Literal["volume"] | None:
        """Reserve room for a command until its commit, from any thread, or return what is full.

        A command needs no room in a quota to which it adds nothing. `written_bytes` counts its new
        large values in full, because the replaced ones stay on the volumes for a while.
        """
        # Freed bytes count only after the commit, because the store may ignore the report.
        memory_bytes = max(memory_bytes, 0)
        disk_bytes = max(disk_bytes, 0)
        volume_bytes = max(volume_bytes, 0)
        with self._lock:
            room = math.inf if self.free.volume_bytes is None else self.free.volume_bytes
            if volume_bytes and self._volume_bytes + volume_bytes > room:
                return "volume"
            if written_bytes and self._written_bytes + written_bytes > room + REPLACED_BYTES:
                return "volume"
            if memory_bytes and self._memory_bytes + memory_bytes > self.free.memory_bytes:
                return "volume" if room <= 0 else "memory"  # Full volumes also limit the mail.
            if disk_bytes and self._disk_bytes + disk_bytes > self.free.disk_bytes:
                return "disk"
            claim = (memory_bytes, disk_bytes, volume_bytes, written_bytes)
            self._claims.setdefault(call_id, []).append(claim)
            self._memory_bytes += memory_bytes
            self._disk_bytes += disk_bytes
            self._volume_bytes += volume_bytes
            self._written_bytes += written_bytes
            return None

    def note_commit(self, reports: Iterable[Report], free: StoreRoom) -> None:
        """End the claims of committed reports, which `free` now takes into account."""
        with self._lock:
            self.free = free
            for report in reports if self._claims else ():
                if isinstance(report, Done):
                    claims = self._claims.pop(report.call_id, [])
                    for memory_bytes, disk_bytes, volume_bytes, written_bytes in claims:
                        self._memory_bytes -= memory_bytes
                        self._disk_bytes -= disk_bytes
                        self._volume_bytes -= volume_bytes
                        self._written_bytes -= written_bytes

    def clear(self) -> None:
        """End all claims, because their reports will never be committed."""
        with self._lock:
            self._claims.clear()
            self._memory_bytes = 0
            self._disk_bytes = 0
            self._volume_bytes = 0
            self._written_bytes = 0
