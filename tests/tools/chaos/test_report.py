"""The report of a run, as data and as text."""

import msgspec

from tools.chaos.options import ChaosOptions
from tools.chaos.power import PowerOptions, PowerReport
from tools.chaos.report import RoundReport, SoakReport, doubts_of, sentences, summed
from tools.chaos.sweep import SweepReport

ROUND = RoundReport(
    options=ChaosOptions(seed=7),
    problems=(),
    doubts=(),
    faults={"kill": 2, "power": 0},
    skipped={"full": "mounting file systems needs root"},
    operations={"add": 10, "without an answer": 1},
    longest_gap=1.234,
    terms=3,
    items=10,
    digests={"n1": "d"},
    seconds=60.0,
    line_commands=4,
)
BROKEN = msgspec.structs.replace(
    ROUND, options=ChaosOptions(seed=8), problems=("n1 lost it",), longest_gap=4.0
)
SWEEP = SweepReport(
    is_ok=True,
    problems=(),
    operations=500,
    calls={"fsync": 20, "fdatasync": 524},
    points=544,
    kills=543,
    second_kills=12,
    power_cuts=0,
    acknowledged=9,
    seconds=100.0,
)
POWER = PowerReport(
    is_ok=False,
    problems=("after cut 3: it is gone",),
    options=PowerOptions(cuts=5, all_nodes=True),
    cuts=3,
    acknowledged=90,
    unknown=2,
    torn=1,
    seconds=7.0,
)


def test_rounds_are_summed_and_a_violation_names_its_seed() -> None:
    report = summed([ROUND, BROKEN])

    assert not report.is_ok
    assert ("seed 8: n1 lost it",) == report.problems
    assert {"kill": 4, "power": 0} == report.faults
    assert {"add": 20, "without an answer": 2} == report.operations
    assert 4.0 == report.longest_gap


def test_the_report_of_a_round_lists_injected_and_skipped_faults() -> None:
    assert (
        "Faults survived: 2 (2 kill, 0 power).",
        "Not tried: full, because mounting file systems needs root.",
        "Operations: 11 (10 add, 1 without an answer).",
        "Commands on lines: 4.",
        "Longest time with a running majority and no write: 1.23 s.",
        "Violations: 0, in 60 s.",
    ) == sentences(summed([ROUND]))


def test_a_violation_is_reported_with_the_seed_of_its_round() -> None:
    assert "VIOLATION: seed 8: n1 lost it" in sentences(summed([ROUND, BROKEN]))


def test_an_inconclusive_check_is_reported_but_is_not_a_violation() -> None:
    doubtful = summed([msgspec.structs.replace(ROUND, doubts=("whether it was",))])

    assert (True, ("seed 7: whether it was",)) == (doubtful.is_ok, doubts_of(doubtful))
    assert "UNDECIDED: seed 7: whether it was" in sentences(doubtful)
    assert () == doubts_of(SWEEP)


def test_a_sweep_is_reported() -> None:
    assert (
        "A script of 500 operations makes these calls: 524 fdatasync, 20 fsync.",
        "Killed at 543 of 544 points; power cuts: 0.",
        "Killed again while it recovered: 12 times.",
        "Acknowledged and verified: 9 operations.",
        "Violations: 0, in 100 s.",
    ) == sentences(SWEEP)


def test_power_cuts_are_reported() -> None:
    assert (
        "Power cuts of all nodes at once: 3; torn tails found: 1.",
        "Acknowledged and verified: 90 writes.",
        "Writes without an answer: 2.",
        "VIOLATION: after cut 3: it is gone",
        "Violations: 1, in 7 s.",
    ) == sentences(POWER)


def test_a_soak_is_reported_part_by_part() -> None:
    soak = SoakReport(
        is_ok=False,
        rounds=summed([ROUND]),
        sweeps=(SWEEP,),
        power=(POWER,),
        skipped={"the sweep with power cuts": "no root"},
    )

    assert (
        *sentences(summed([ROUND])),
        *sentences(SWEEP),
        *sentences(POWER),
        "Not tried: the sweep with power cuts: no root.",
    ) == sentences(soak)
