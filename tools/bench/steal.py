"""Measures steal: the share of the CPU time that the host of a virtual machine takes from it."""

from collections.abc import Callable
from pathlib import Path
from typing import Final

PROC_STAT: Final = Path("/proc/stat")

STEAL_MAX: Final = 0.1
"""A round with more steal is repeated. Runs on a quiet machine differ by about that much."""

_STEAL_COLUMN: Final = 7


def watch_steal(stat: Path | None) -> Callable[[], float | None]:
    """Return a function that returns the steal since now, from 0 to 1, or None if it is unknown.

    `stat` has the format of Linux's /proc/stat.
    """
    before = _ticks(stat)

    def steal() -> float | None:
        after = _ticks(stat)
        if before is None or after is None or sum(after) <= sum(before):
            return None
        return (after[_STEAL_COLUMN] - before[_STEAL_COLUMN]) / (sum(after) - sum(before))

    return steal


def exceeds_limit(steal: float | None) -> bool:
    """Return whether the steal is known and too high."""
    return steal is not None and steal > STEAL_MAX


def _ticks(stat: Path | None) -> list[int] | None:
    if stat is None or not stat.exists():
        return None
    _name, *columns = stat.read_text(encoding="ascii").partition("\n")[0].split()
    if len(columns) <= _STEAL_COLUMN:
        return None
    # The later columns are the time of guests, which the first two columns already include.
    return [int(each) for each in columns[: _STEAL_COLUMN + 1]]
