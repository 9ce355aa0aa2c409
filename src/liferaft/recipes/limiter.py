"""`RateLimiter`: sliding windows that many processes share. `RateLimit` is its helper.

A client uses a permit some time after the cluster has granted it: the reply takes time, and a busy
client takes a *share* of several permits, because a write to the log for each request would be too
slow. So the client promises to use its permits within some seconds, and they count for these
seconds and one period more. Then no period has more uses than the limit.

A window stores its permits in *slots*, by the log time until which they count. So no wall clock can
free or block them. An empty window is not stored.
"""

from typing import Final

from msgspec import Struct

from liferaft.errors import BadInput, LimitReached
from liferaft.recipes.errors import check_limit, check_name, check_range, check_seconds
from liferaft.replicated.object_api import after, monotonic
from liferaft.rpc.schema.decorators import raises

WINDOWS_MAX: Final = 100_000
"""The windows that are not empty."""

SLOTS_PER_PERIOD: Final = 50
"""With a higher limit, permits share slots, and count for up to a fiftieth of a period longer."""

SLOTS_MAX: Final = 500_000
"""The slots of all windows, which need about 50 MB."""

LIMIT_MAX: Final = 10**12


class Share(Struct, frozen=True):
    """The granted permits and their slot. Without permits, `wait` is the seconds until the next."""

    permits: int
    wait: float = 0.0
    slot: float = 0.0


class _Slot(Struct, gc=False):
    ends: float
    permits: int


class RateLimiter:
    """Named sliding windows."""

    liferaft_version = 1

    def __init__(self) -> None:
        self._windows: dict[str, list[_Slot]] = {}
        self._slot_count: int = 0

    @raises(BadInput, LimitReached)
    def take(
        self,
        name: str,
        limit: int,
        per: float,
        wanted: int = 1,
        within: float = 0.0,
        unused: Share | None = None,
    ) -> Share:
        """Take up to `wanted` permits of a window that has `limit` in `per` seconds.

        The client must use them `within` seconds after it began this call. `unused` gives back the
        rest of an earlier share. The same name with another period is another window.
        """
        check_name("the name of the limit", name)
        check_window(limit, per)
        check_range("wanted", wanted, 1, LIMIT_MAX)
        check_seconds("within", within)
        if unused is not None:
            check_range("the number of unused permits", unused.permits, 0, LIMIT_MAX)
        key = f"{float(per)} {name}"
        now = monotonic()
        if key not in self._windows:
            check_limit("keys of rate limits", len(self._windows), WINDOWS_MAX)
        old = self._windows.get(key, [])
        slots = _counting(old, now, unused)
        free = limit - sum(slot.permits for slot in slots)
        if free > 0:
            spread = per / SLOTS_PER_PERIOD if limit > SLOTS_PER_PERIOD else 0.0
            share = _add(slots, min(wanted, free), now + within + per, spread)
        else:
            share = Share(0, _free_at(slots, limit) - now)
        if len(slots) > len(old):
            check_limit("recent grants of rate limits", self._slot_count, SLOTS_MAX)
        # An empty window equals a new one, so names that are no longer used cost no memory.
        after(slots[-1].ends - now, self._forget, key)
        self._slot_count += len(slots) - len(old)
        self._windows[key] = slots
        return share

    def _forget(self, key: str) -> None:
        self._slot_count -= len(self._windows.pop(key))


def check_window(limit: int, per: float) -> None:
    """Raise `BadInput` unless a window can have this limit and this period."""
    check_range("limit", limit, 1, LIMIT_MAX)
    check_seconds("per", per, 0.001)


def _counting(slots: list[_Slot], now: float, unused: Share | None) -> list[_Slot]:
    """Return copies of the slots that still count, without the unused permits."""
    copies = [_Slot(slot.ends, slot.permits) for slot in slots if slot.ends > now]
    for slot in copies:
        if unused is not None and slot.ends == unused.slot:
            slot.permits -= unused.permits
    return [slot for slot in copies if slot.permits > 0]


def _add(slots: list[_Slot], permits: int, ends: float, spread: float) -> Share:
    """Count permits until `ends`, or up to `spread` seconds longer."""
    slot = next((each for each in slots if ends <= each.ends <= ends + spread), None)
    if slot is None:
        slots.append(slot := _Slot(ends + spread, 0))
        slots.sort(key=lambda each: each.ends)
    slot.permits += permits
    return Share(permits, slot=slot.ends)


def _free_at(slots: list[_Slot], limit: int) -> float:
    """Return the time at which a full window has a permit. Its limit may have been lowered."""
    later = 0
    for slot in reversed(slots):
        later += slot.permits
        if later >= limit:
            return slot.ends
    raise AssertionError("the window is full")
