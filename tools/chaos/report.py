"""The results of a run, as data for `--json` and as text."""

from collections import Counter
from collections.abc import Iterable, Sequence

import msgspec

from liferaft.raft.types import NodeId
from tools.chaos.actors import ActorsReport
from tools.chaos.large_state import LargeStateReport
from tools.chaos.options import ChaosOptions
from tools.chaos.power import PowerReport
from tools.chaos.sweep import SweepReport


class RoundReport(msgspec.Struct, frozen=True):
    """The result of one round; times in seconds.

    `doubts` are checks that reached their time or memory limit. `faults` counts the faults of each
    kind that took effect, and `skipped` has the reason for each kind that was skipped. `operations`
    counts the calls by function, and those "without an answer". `longest_gap` is the longest time
    without an acknowledged write, less the part of it in which no majority ran. `line_commands`
    counts the commands whose replies came on a line.
    """

    options: ChaosOptions
    problems: tuple[str, ...]
    doubts: tuple[str, ...]
    faults: dict[str, int]
    skipped: dict[str, str]
    operations: dict[str, int]
    longest_gap: float
    terms: int
    items: int
    digests: dict[NodeId, str]
    seconds: float
    line_commands: int


class ChaosReport(msgspec.Struct, frozen=True):
    """The combined result of all rounds."""

    is_ok: bool
    problems: tuple[str, ...]
    doubts: tuple[str, ...]
    faults: dict[str, int]
    skipped: dict[str, str]
    operations: dict[str, int]
    longest_gap: float
    rounds: tuple[RoundReport, ...]


def summed(rounds: Sequence[RoundReport]) -> ChaosReport:
    """Combine the reports of the rounds; each problem names the seed of its round."""
    problems = _of_all((each.options.seed, each.problems) for each in rounds)
    return ChaosReport(
        is_ok=not problems,
        problems=problems,
        doubts=_of_all((each.options.seed, each.doubts) for each in rounds),
        faults=_total(each.faults for each in rounds),
        skipped={name: reason for each in rounds for name, reason in each.skipped.items()},
        operations=_total(each.operations for each in rounds),
        longest_gap=max((each.longest_gap for each in rounds), default=0.0),
        rounds=tuple(rounds),
    )


class SoakReport(msgspec.Struct, frozen=True):
    """The result of a soak run. `skipped` has the reason for each part that was skipped."""

    is_ok: bool
    rounds: ChaosReport
    sweeps: tuple[SweepReport, ...]
    power: tuple[PowerReport, ...]
    skipped: dict[str, str]


Report = ChaosReport | SweepReport | PowerReport | SoakReport | ActorsReport | LargeStateReport


def doubts_of(report: Report) -> tuple[str, ...]:
    """Return the checks that could not be decided."""
    if isinstance(report, SoakReport):
        report = report.rounds
    return report.doubts if isinstance(report, ChaosReport) else ()


def sentences(report: Report) -> tuple[str, ...]:
    """Return the report as readable sentences."""
    match report:
        case ChaosReport():
            return _round_sentences(report)
        case SweepReport():
            return _sweep_sentences(report)
        case PowerReport():
            return _power_sentences(report)
        case ActorsReport():
            return _actors_sentences(report)
        case LargeStateReport():
            return _large_state_sentences(report)
        case SoakReport():
            parts: tuple[Report, ...] = (report.rounds, *report.sweeps, *report.power)
            skipped = (f"Not tried: {name}: {why}." for name, why in report.skipped.items())
            return (*(line for part in parts for line in sentences(part)), *skipped)


def _sweep_sentences(report: SweepReport) -> tuple[str, ...]:
    calls = ", ".join(f"{count} {call}" for call, count in sorted(report.calls.items()))
    return (
        f"A script of {report.operations} operations makes these calls: {calls}.",
        f"Killed at {report.kills} of {report.points} points; power cuts: {report.power_cuts}.",
        f"Killed again while it recovered: {report.second_kills} times.",
        f"Acknowledged and verified: {report.acknowledged} operations.",
        *_end(report.problems, report.seconds),
    )


def _power_sentences(report: PowerReport) -> tuple[str, ...]:
    whose = "all nodes at once" if report.options.all_nodes else "the only up-to-date node"
    return (
        f"Power cuts of {whose}: {report.cuts}; torn tails found: {report.torn}.",
        f"Acknowledged and verified: {report.acknowledged} writes.",
        f"Writes without an answer: {report.unknown}.",
        *_end(report.problems, report.seconds),
    )


def _actors_sentences(report: ActorsReport) -> tuple[str, ...]:
    steps = ", ".join(f"{count} {name}" for name, count in sorted(report.steps.items()))
    transfers = ", ".join(f"{count} {name}" for name, count in sorted(report.transfers.items()))
    return (
        f"Steps: {steps}.",
        f"Transfers: {transfers}. The longest call took {report.longest_call:.2f} s.",
        f"Methods that ran again: {report.repeated}.",
        *(
            [f"Blobs read after power cuts: {report.checked_blobs}."]
            if report.checked_blobs
            else []
        ),
        *_end(report.problems, report.seconds),
    )


def _large_state_sentences(report: LargeStateReport) -> tuple[str, ...]:
    damaged = ", ".join(f"{count:,} by {name}" for name, count in report.damaged.items())
    return (
        f"Actors: {report.actors:,}. Acknowledged writes: {report.acknowledged:,}.",
        f"Writes failed {report.interruptions} times, and took up to {report.longest_call:.1f} s.",
        f"Values that a node lost: {damaged or 'none'}.",
        *(f"Not tried: {name}, because {reason}." for name, reason in report.skipped.items()),
        *_end(report.problems, report.seconds),
    )


def _end(problems: Sequence[str], seconds: float) -> tuple[str, ...]:
    return (
        *(f"VIOLATION: {problem}" for problem in problems),
        f"Violations: {len(problems)}, in {seconds:.0f} s.",
    )


def _round_sentences(report: ChaosReport) -> tuple[str, ...]:
    """Return the report as readable sentences."""
    faults = ", ".join(f"{count} {name}" for name, count in report.faults.items())
    operations = ", ".join(f"{count} {name}" for name, count in report.operations.items())
    return (
        f"Faults survived: {sum(report.faults.values())} ({faults}).",
        *(f"Not tried: {name}, because {reason}." for name, reason in report.skipped.items()),
        f"Operations: {sum(report.operations.values())} ({operations}).",
        f"Commands on lines: {sum(each.line_commands for each in report.rounds)}.",
        f"Longest time with a running majority and no write: {report.longest_gap:.2f} s.",
        *(f"UNDECIDED: {doubt}" for doubt in report.doubts),
        *_end(report.problems, sum(each.seconds for each in report.rounds)),
    )


def _of_all(rounds: Iterable[tuple[int, Sequence[str]]]) -> tuple[str, ...]:
    return tuple(f"seed {seed}: {sentence}" for seed, found in rounds for sentence in found)


def _total(counts: Iterable[dict[str, int]]) -> dict[str, int]:
    total: Counter[str] = Counter()
    for each in counts:
        total.update(each)
    return dict(total)
