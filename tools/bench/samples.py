"""The options and the results of a section of the benchmark."""

from collections.abc import AsyncIterator, Iterator, Sequence
from pathlib import Path
from statistics import median
from typing import Final, Self, TypeVar

import msgspec
from msgspec.structs import replace

from tools.bench.builds import WORKING_TREE, Build
from tools.bench.load import Measurement
from tools.bench.steal import exceeds_limit, watch_steal

Item = TypeVar("Item")

REPEATS_MAX: Final = 2
"""How often a round is repeated because of steal. A host can stay busy for hours."""


class Sample(msgspec.Struct, frozen=True):
    """The figures of one system in one round. A table has one row for each `case`.

    `steal` is the share of the CPU time that the host took meanwhile, or None if it is unknown.
    `run` is the number of the run, in a section that is run several times.
    """

    case: str
    system: str
    figures: dict[str, float]
    errors: int = 0
    steal: float | None = None
    run: int = 1

    @classmethod
    def of_load(cls, case: str, system: str, load: Measurement, **figures: float) -> Self:
        """Return a sample with the figures `rate`, `p50` and `p99`, the last two in ms."""
        figures["rate"] = load.calls_per_second
        if load.p50 is not None and load.p99 is not None:
            figures |= {"p50": load.p50 * 1e3, "p99": load.p99 * 1e3}
        return cls(case, system, figures, load.errors)


class Results(msgspec.Struct, frozen=True):
    """The samples of a section."""

    samples: list[Sample]

    def rounds(self, figure: str) -> dict[str, dict[str, list[float]]]:
        """Return the values of a figure in all rounds, by system and case."""
        found: dict[str, dict[str, list[float]]] = {}
        for sample in self.samples:
            if figure in sample.figures:
                cases = found.setdefault(sample.system, {})
                cases.setdefault(sample.case, []).append(sample.figures[figure])
        return found

    def runs(self) -> list[Self]:
        """Return the results of each run separately."""
        return [
            replace(self, samples=[each for each in self.samples if each.run == run])
            for run in sorted({each.run for each in self.samples})
        ]

    def values(self, figure: str) -> dict[str, dict[str, list[float]]]:
        """Return the same as `rounds`, but only the median of each run if there are several."""
        runs = self.runs()
        if len(runs) == 1:
            return self.rounds(figure)
        found: dict[str, dict[str, list[float]]] = {}
        for run in runs:
            for system, cases in run.rounds(figure).items():
                for case, rounds in cases.items():
                    found.setdefault(system, {}).setdefault(case, []).append(median(rounds))
        return found

    def paired_ratio(self, figure: str, case: str, system: str, reference: str) -> float | None:
        """Return the median over the runs of the median of the rounds' own ratios, or None.

        A change of the machine's speed affects both systems of a round, so it cancels out.
        """
        of_runs = []
        for run in self.runs():
            rounds = run.rounds(figure)
            own, other = (rounds.get(each, {}).get(case, []) for each in (system, reference))
            if ratios := [a / b for a, b in zip(own, other, strict=False) if b]:
                of_runs.append(median(ratios))
        return median(of_runs) if of_runs else None


class Recorder:
    """Collects the samples of a section with their steal, and repeats rounds with too much of it.

    `stat` is the path of /proc/stat. Without it, the steal is unknown and nothing is repeated.
    """

    def __init__(self, stat: Path | None = None) -> None:
        self._stat = stat
        self._samples: list[Sample] = []

    async def collect(self, section: AsyncIterator[Sample]) -> list[Sample]:
        """Run a section. A sample outside of `repeat` gets the steal of the whole section."""
        self._samples = []
        steal_so_far = watch_steal(self._stat)
        async for sample in section:
            self._samples.append(sample)
        steal = steal_so_far()
        return [
            replace(each, steal=steal) if each.steal is None else each for each in self._samples
        ]

    def repeat(self, item: Item) -> Iterator[Item]:
        """Yield `item` until the body of the section's loop has run without too much steal.

        Of the samples that the body yields, `collect` returns those with the least steal.
        """
        first = len(self._samples)
        attempts: list[tuple[float | None, list[Sample]]] = []
        for _ in range(1 + REPEATS_MAX):
            steal_so_far = watch_steal(self._stat)
            yield item
            steal = steal_so_far()
            attempts.append((steal, self._samples[first:]))
            del self._samples[first:]
            if not exceeds_limit(steal):
                break
        steal, kept = min(attempts, key=lambda attempt: attempt[0] or 0)
        self._samples += [replace(each, steal=steal) for each in kept]
        for _, samples in attempts:
            if samples is not kept:
                # Only the figures are dropped, because a repetition must not hide failed calls.
                self._samples += [
                    replace(each, figures={}, steal=steal) for each in samples if each.errors
                ]


class Options(msgspec.Struct, frozen=True):
    """The options of `python -m tools.bench compare`, whose help describes them.

    `cases` has the cases that a section must measure, or is None for all of them.
    """

    builds: tuple[Build, ...] = (WORKING_TREE,)
    without: tuple[str, ...] = ()
    rounds: int = 3
    seconds: float = 1.0
    in_flight: tuple[int, ...] = ()
    size_bytes: int = 256
    writes: int = 1_000_000
    profile: str = "default"
    recorder: Recorder = msgspec.field(default_factory=Recorder)
    cases: frozenset[str] | None = None

    def wants(self, case: str) -> bool:
        """Return whether a case is to be measured."""
        return self.cases is None or case in self.cases

    def interleaved(self, items: Sequence[Item]) -> Iterator[Item]:
        """Yield each item once per round as `interleave` does, and again after too much steal."""
        for item in interleave(items, self.rounds):
            yield from self.recorder.repeat(item)


def interleave(items: Sequence[Item], rounds: int) -> Iterator[Item]:
    """Yield each item once per round, because the speed of a machine varies over time.

    Every second round has the reverse order, so that no system always runs after the same one.
    """
    for number in range(rounds):
        yield from reversed(items) if number % 2 else items


def size_text(size_bytes: int) -> str:
    """Return a size as "16 B" or "4 KiB"."""
    return f"{size_bytes} B" if size_bytes % 1024 else f"{size_bytes // 1024} KiB"
