"""`IdempotencyKeys`: remembers the keys of `send_once` for a day, as digests.

Ten keys per second add up to 864,000 in a day. With one Python object for each key, they would fill
the default quota. So the store concatenates many digests into one byte string.
"""

import hashlib
from collections.abc import Iterator
from typing import Final

from msgspec import Struct

from liferaft.actors.store.sweep import SLICE, Sweep, due_after
from liferaft.actors.store.usage import Usage
from liferaft.recipes import table
from liferaft.replicated.object_api import monotonic
from liferaft.replicated.state.parts import StatePart

KEY_SECONDS: Final = 24 * 3600.0

_DIGEST_BYTES: Final = 16
_BUCKETS: Final = 2**14
"""The buckets themselves need at most 2 MiB, which the quota does not count."""
_GROUP_SECONDS: Final = 1.0
"""Keys that arrive within this many seconds can share a group, and then expire together. So a key
is kept up to this much longer than `KEY_SECONDS`."""
_GROUP_BYTES: Final = 220

KEY_BYTES_MAX: Final = _GROUP_BYTES + 2 * _DIGEST_BYTES


class _Group(Struct, frozen=True, gc=False, array_like=True):
    """The digests that expire together at the log time `due`. Later groups have greater keys."""

    key: int
    due: float
    digests: bytes


def digest_of(actor: str, idempotency_key: str) -> bytes:
    """Return the digest of a key. Each actor has its own keys."""
    text = f"{len(actor)} {actor}{idempotency_key}"
    return hashlib.blake2b(text.encode(), digest_size=_DIGEST_BYTES).digest()


class IdempotencyKeys(StatePart):
    """Stores each digest twice: in a *bucket* to look it up, and in a *group* to expire it.

    Invariant: each digest is in exactly one bucket and one group, and both keep their digests
    oldest first. So the digest that expires next is always at the start of its bucket.
    """

    def __init__(self, usage: Usage, sweep: Sweep) -> None:
        self._usage = usage
        self._sweep = sweep
        self._buckets: dict[int, bytes] = {}
        self._groups: table.Table[_Group] = []
        self._newest_group: int = 0

    def __contains__(self, digest: bytes) -> bool:
        # This search could also match the end of one digest and the start of the next. That is as
        # unlikely as a hash collision, so it is ignored.
        return digest in self._buckets.get(_bucket_of(digest), b"")

    def add(self, digest: bytes) -> None:
        """Remember a new digest."""
        bucket = _bucket_of(digest)
        self._buckets[bucket] = self._buckets.get(bucket, b"") + digest
        group = table.find(self._groups, self._newest_group)
        is_full = group is not None and len(group.digests) >= SLICE * _DIGEST_BYTES
        if group is None or is_full or group.due < due_after(KEY_SECONDS):
            self._newest_group += 1
            group = _Group(self._newest_group, due_after(KEY_SECONDS + _GROUP_SECONDS), b"")
            self._usage.quota.used_bytes += _GROUP_BYTES
            self._sweep.plan(group.due)
        table.store(self._groups, _Group(group.key, group.due, group.digests + digest))
        self._usage.quota.used_bytes += 2 * _DIGEST_BYTES

    def sweep(self) -> None:
        """Forget a slice of the expired digests."""
        count = 0
        while group := next(table.rows(self._groups, 0), None):
            if group.due > monotonic() or count >= 4 * SLICE:
                self._sweep.plan(group.due)
                return
            table.remove(self._groups, group.key)
            self._usage.quota.used_bytes -= _group_bytes(group)
            for start in range(0, len(group.digests), _DIGEST_BYTES):
                bucket = _bucket_of(group.digests[start : start + _DIGEST_BYTES])
                if newer := self._buckets.pop(bucket)[_DIGEST_BYTES:]:
                    self._buckets[bucket] = newer
                count += 1

    def item_sizes(self) -> Iterator[int]:
        """Yield the sizes that this part counts for the quota."""
        return map(_group_bytes, table.rows(self._groups, 0))


def _bucket_of(digest: bytes) -> int:
    return int.from_bytes(digest[:2]) % _BUCKETS


def _group_bytes(group: _Group) -> int:
    return _GROUP_BYTES + 2 * len(group.digests)
