"""`Headroom`: the bytes that a worker's commands may still add to the store.

The store never refuses a commit for lack of space, because later commands of the turn have already
built on the reported state. So the worker enforces the quotas: a command that does not fit fails,
and its state is never reported.
"""

import math
import threading
from collections.abc import Iterable
from typing import Final, Literal

from liferaft.actors.mail import Done, Report, StoreRoom
from liferaft.recipes.quota import MIB, QuotaKind

REPLACED_BYTES: Final = 32 * MIB
"""The extra bytes that commands may write to nearly full disks, to replace large values.

These bytes come from the space that the nodes keep in reserve. A replacement normally needs space
only until the next snapshots, when the old value is deleted. But a backup keeps the old value, and
a new value of the same length may compress worse. So replacements are limited, and the rest of the
reserve remains available for deletions.
"""


class Headroom:
    """Reserves space in the store for the commands that have run, but are not yet committed.

    Invariant: these commands together fit into the free space that the store has reported last.
    """

    def __init__(self) -> None:
        self.free = StoreRoom(0, 0, 0)
        """The headroom that the store has reported last."""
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
        """Reserve space for a command until it is committed. Any thread may call this.

        Returns None on success. Otherwise it returns the quota that is full, or "volume" if the
        disks of the nodes are full.

        A full quota does not stop a command that adds nothing to it. `memory_bytes`, `disk_bytes`
        and `volume_bytes` are the net growth. `written_bytes` is the whole size of the new large
        values, because the values that they replace stay on the disks for a while.
        """
        # Freed bytes count only after the commit, because the store may ignore the report.
        memory_bytes = max(memory_bytes, 0)
        disk_bytes = max(disk_bytes, 0)
        volume_bytes = max(volume_bytes, 0)
        with self._lock:
            headroom = math.inf if self.free.volume_bytes is None else self.free.volume_bytes
            if volume_bytes and self._volume_bytes + volume_bytes > headroom:
                return "volume"
            if written_bytes and self._written_bytes + written_bytes > headroom + REPLACED_BYTES:
                return "volume"
            if memory_bytes and self._memory_bytes + memory_bytes > self.free.memory_bytes:
                # The store also reports less free memory when the disks are full, to limit new
                # mail. In that case, name the disks as the cause.
                return "volume" if headroom <= 0 else "memory"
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
        """Release the space reserved for committed reports. `free` already accounts for them."""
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
        """Release all reserved space, because the waiting reports will never be committed."""
        with self._lock:
            self._claims.clear()
            self._memory_bytes = 0
            self._disk_bytes = 0
            self._volume_bytes = 0
            self._written_bytes = 0
