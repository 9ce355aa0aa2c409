"""The options and the results of a section of the benchmark."""

from collections.abc import Iterator, Sequence
from typing import Final, Self, TypeVar

import msgspec

from tools.bench.builds import WORKING_TREE, Build
from tools.bench.load import Measurement

Item = TypeVar("Item")

COUNT: Final = "count"
"""The name of a figure that is shown as a whole number."""


class Options(msgspec.Struct, frozen=True):
    """The options of `python -m tools.bench compare`, whose help describes them."""

    builds: tuple[Build, ...] = (WORKING_TREE,)
    without: tuple[str, ...] = ()
    rounds: int = 5
    seconds: float = 1.0
    in_flight: tuple[int, ...] = ()
    size_bytes: int = 256
    writes: int = 1_000_000
    profile: str = "default"
    state_bytes: int = 2 * 10**9
    nodes: int = 3


class Sample(msgspec.Struct, frozen=True):
    """The figures of one system in one round. A table has one row for each `case`."""

    case: str
    system: str
    figures: dict[str, float]
    errors: int = 0

    @classmethod
    def of_load(cls, case: str, system: str, load: Measurement, **figures: float) -> Self:
        """Return a sample with the figures `rate`, `p50` and `p99`, the last two in ms."""
        figures["rate"] = load.calls_per_second
        if load.p50 is not None and load.p99 is not None:
            figures |= {"p50": load.p50 * 1e3, "p99": load.p99 * 1e3}
        return cls(case, system, figures, load.errors)


class Results(msgspec.Struct, frozen=True):
    """The samples of one run of a section. `origin` names the command, machine and versions."""

    origin: str
    samples: list[Sample]

    def rounds(self, figure: str) -> dict[str, dict[str, list[float]]]:
        """Return the values of a figure in all rounds, by system and case."""
        found: dict[str, dict[str, list[float]]] = {}
        for sample in self.samples:
            if figure in sample.figures:
                cases = found.setdefault(sample.system, {})
                cases.setdefault(sample.case, []).append(sample.figures[figure])
        return found


def in_turns(items: Sequence[Item], rounds: int) -> Iterator[Item]:
    """Yield each item once per round, because the speed of a machine varies over time.

    Every second round has the reverse order, so that no system always runs after the same one.
    """
    for number in range(rounds):
        yield from reversed(items) if number % 2 else items


def size_text(size_bytes: int) -> str:
    """Return a size as "16 B" or "4 KiB"."""
    return f"{size_bytes} B" if size_bytes % 1024 else f"{size_bytes // 1024} KiB"
