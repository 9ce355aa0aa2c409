"""The growth of each quantity in the second half of an age run, and whether it is allowed.

`python -m tests.age.growth DIRECTORY/samples.jsonl` judges a run that has ended early.
"""

import sys
from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path

import msgspec

BLOCKS = "live blocks"
GARBAGE = "garbage"
"""Unreachable objects. They count for nodes only, which rarely make a full collection."""
COMMANDS = "commands"
"""The commands that a node has committed as the leader. They measure the load."""
BLOCKS_PER_COMMAND_MAX = 0.5
"""A leak of one object for each command, such as 100 bytes, is twice this limit."""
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

    def is_leak(self, commands_per_minute: float) -> bool:
        if self.quantity == COMMANDS:
            return False
        if self.quantity in (BLOCKS, GARBAGE):
            return self.per_minute > BLOCKS_PER_COMMAND_MAX * commands_per_minute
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


def commands_per_minute_of(growths: Sequence[Growth]) -> float:
    return sum(each.per_minute for each in growths if each.quantity == COMMANDS)


def leaks_of(samples: Sequence[Sample], seconds: float) -> list[str]:
    """Return a sentence for each quantity that grows too much, or for what was not measured."""
    growths = growths_of(samples, seconds)
    commands_per_minute = commands_per_minute_of(growths)
    if commands_per_minute == 0:
        return ["the samples of the second half show no commands"]
    counted = {each.process for each in growths if each.quantity == BLOCKS}
    uncounted = sorted({each.process for each in samples} - counted)
    return [f"{process} has too few samples of its {BLOCKS}" for process in uncounted] + [
        f"{each.process} grows: {each.quantity} {each.per_minute:+.1f} a minute"
        for each in growths
        if each.is_leak(commands_per_minute)
    ]


def table_of(growths: Sequence[Growth]) -> str:
    lines = [f"{'process':10}{'quantity':14}{'lows of the second half':>27}{'per minute':>13}"]
    for each in growths:
        lows = "".join(f"{low:9}" for low in each.lows)
        lines.append(f"{each.process:10}{each.quantity:14}{lows}{each.per_minute:+13.1f}")
    commands = commands_per_minute_of(growths)
    limit = BLOCKS_PER_COMMAND_MAX * commands
    lines.append(f"at {commands:.0f} commands a minute, the limit is {limit:.0f} blocks a minute")
    return "\n".join(lines)


def read_samples(path: Path) -> list[Sample]:
    return msgspec.json.Decoder(Sample).decode_lines(path.read_bytes())


def judge(samples: Sequence[Sample], seconds: float, failures: Sequence[str] = ()) -> int:
    """Print the growths, the leaks and the other failures, and return the exit status."""
    report = [table_of(growths_of(samples, seconds))]
    if seconds < JUDGED_SECONDS_MIN:
        report.append(f"growth is not judged in less than {JUDGED_SECONDS_MIN} s")
    else:
        failures = [*failures, *leaks_of(samples, seconds)]
    report += [f"FAILED: {failure}" for failure in failures] or ["passed"]
    print("\n".join(report), flush=True)  # noqa: T201
    return 1 if failures else 0


if __name__ == "__main__":
    recorded = read_samples(Path(sys.argv[1]))
    sys.exit(judge(recorded, recorded[-1].seconds))
