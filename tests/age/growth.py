"""The growth of each quantity in the second half of an age run, and whether it is allowed."""

from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path

import msgspec

MEMORY = "memory KiB"
MEMORY_ALLOWANCE = 1000
"""KiB a minute for each process. It covers the tables that fill for hours."""
COUNT_ALLOWANCE = 2
"""A pool of threads or connections may grow by this number in the second half."""
JUDGED_SECONDS_MIN = 1200
"""In a shorter run, caches still fill, and a window has too few snapshots."""


class Sample(msgspec.Struct, frozen=True):
    seconds: float
    process: str
    values: dict[str, int]


class Growth(msgspec.Struct, frozen=True):
    """The lowest values of a quantity in three equal windows of the second half.

    A leak raises the lowest value. Calls in flight and garbage that is collected later do not.
    """

    process: str
    quantity: str
    lows: tuple[int, ...]
    window_seconds: float

    @property
    def per_minute(self) -> float:
        return (self.lows[-1] - self.lows[0]) / (2 * self.window_seconds / 60)

    @property
    def is_leak(self) -> bool:
        if self.quantity == MEMORY:
            return self.per_minute > MEMORY_ALLOWANCE
        first, middle, last = self.lows
        return first < middle < last and last - first > COUNT_ALLOWANCE


def growths_of(samples: Sequence[Sample], seconds: float) -> list[Growth]:
    """Return the growth of each quantity that has a sample in each window."""
    window_seconds = seconds / 6
    series = defaultdict[tuple[str, str], list[list[int]]](lambda: [[], [], []])
    for sample in samples:
        window = int((sample.seconds - seconds / 2) // window_seconds)
        if 0 <= window < 3:
            for quantity, value in sample.values.items():
                series[sample.process, quantity][window].append(value)
    return [
        Growth(process, quantity, tuple(map(min, windows)), window_seconds)
        for (process, quantity), windows in series.items()
        if all(windows)
    ]


def leaks_of(samples: Sequence[Sample], seconds: float) -> list[str]:
    """Return a sentence for each quantity that grows too much; none for a short run."""
    if seconds < JUDGED_SECONDS_MIN:
        return []
    growths = growths_of(samples, seconds)
    if not growths:
        return ["the second half has too few samples"]
    return [
        f"{each.process} grows: {each.quantity} {each.per_minute:+.1f} a minute"
        for each in growths
        if each.is_leak
    ]


def table_of(growths: Sequence[Growth]) -> str:
    lines = [f"{'process':10}{'quantity':14}{'lows of the second half':>27}{'per minute':>13}"]
    for each in growths:
        lows = "".join(f"{low:9}" for low in each.lows)
        lines.append(f"{each.process:10}{each.quantity:14}{lows}{each.per_minute:+13.1f}")
    return "\n".join(lines)


def plot_memory(samples: Sequence[Sample], seconds: float, path: Path) -> None:
    from matplotlib.figure import Figure  # `make test` does not install it.

    figure = Figure(figsize=(8, 4.5), layout="tight")
    axes = figure.subplots()
    for process in dict.fromkeys(each.process for each in samples):
        own = [each for each in samples if each.process == process]
        minutes = [each.seconds / 60 for each in own]
        axes.plot(minutes, [each.values[MEMORY] / 1024 for each in own], label=process)
    axes.axvspan(seconds / 120, seconds / 60, color="whitesmoke", label="second half")
    axes.set(xlabel="minutes", ylabel="resident memory, MiB", xlim=(0, seconds / 60))
    axes.set_title("Memory with a constant live state")
    axes.legend(loc="upper left", bbox_to_anchor=(1, 1))
    figure.savefig(path)
