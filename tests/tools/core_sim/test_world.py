"""Random runs of Raft cores, each reproducible from its seed. `make soak` runs more seeds."""

import subprocess
import sys
from collections import Counter

import msgspec
import pytest

from tools.core_sim.coverage import CHANGE_MARKS, CORE_MARKS
from tools.core_sim.faults.schedule import CHANGES, KINDS
from tools.core_sim.options import CoreOptions
from tools.core_sim.world import CoreWorld, simulate_core

SEEDS = 1_400
MARKED = 200
"""This many seeds must inject every fault or change, and hit nearly every coverage mark."""

BATCH = 100
SECONDS = 2.5
"""Virtual time per run. One seed takes about 50 ms of CPU time."""

SIZES = (3, 5, 3, 7)

SHORT = CoreOptions(nodes=5, seconds=1.0)

NEVER_IN_A_FEW_SEEDS = frozenset({"entries to read were gone", "a read waited for a write"})
"""Marks that take more seeds than these: both need a truncation while the disk is being read."""

NEVER_IN_A_FEW_CHANGES = frozenset({"snapshot installed, log kept"})
"""It needs entries that arrive, uncommitted, while the snapshot that covers them is fetched."""


def test_the_same_seed_gives_the_same_run() -> None:
    one, again = simulate_core(3, SHORT), simulate_core(3, SHORT)

    assert one == again


def test_another_seed_gives_another_run() -> None:
    one, other = simulate_core(3, SHORT), simulate_core(4, SHORT)

    assert one.digest != other.digest


@pytest.mark.slow
@pytest.mark.processes
def test_the_order_of_hashes_changes_nothing() -> None:
    """Each process hashes strings differently, so this detects iteration over a set."""
    program = (
        "from tools.core_sim.world import simulate_core\n"
        "from tools.core_sim.options import CoreOptions\n"
        "options = CoreOptions(nodes=5, seconds=3.0, changes='all')\n"
        "print(simulate_core(3, options).digest)"
    )
    digests = {
        subprocess.run(
            [sys.executable, "-c", program],
            env={"PYTHONHASHSEED": hash_seed, "PYTHONPATH": ":".join(sys.path)},
            capture_output=True,
            text=True,
            check=True,
        ).stdout
        for hash_seed in ("1", "2")
    }

    options = msgspec.structs.replace(SHORT, seconds=3.0, changes="all")
    assert {f"{simulate_core(3, options).digest}\n"} == digests


def test_without_faults_one_leader_serves_all_clients() -> None:
    calm = CoreOptions(profile="calm", seconds=1.0)
    result = simulate_core(1, calm)

    assert (1, {}) == (result.elections, result.faults)
    assert 0 < result.acknowledged
    assert 0 < result.outcomes["reads"]


@pytest.mark.slow
@pytest.mark.parametrize("first", range(2 * MARKED, SEEDS, BATCH))
def test_the_guarantees_hold_under_random_faults(first: int) -> None:
    """Checks safety after every turn, and also linearizability, exactly once and progress."""
    results = [
        simulate_core(
            seed,
            CoreOptions(nodes=SIZES[seed % len(SIZES)], seconds=SECONDS),
        )
        for seed in range(first, first + BATCH)
    ]

    assert all(result.acknowledged > 0 for result in results)
    assert BATCH < sum(result.elections for result in results), "faults bring new leaders"


@pytest.mark.slow
def test_every_kind_of_fault_is_made_and_every_mark_is_hit() -> None:
    """A run proves nothing about faults that never occur or branches that are never taken."""
    made: Counter[str] = Counter()
    hit: Counter[str] = Counter()
    for seed in range(MARKED):
        options = CoreOptions(nodes=5, seconds=5.0, changes="no")
        result = simulate_core(seed, options)
        made.update(result.faults)
        hit.update(result.marks)

    assert [] == [kind for kind in KINDS if not made[kind]]
    assert [] == [mark for mark in CORE_MARKS if not hit[mark] and mark not in NEVER_IN_A_FEW_SEEDS]


@pytest.mark.slow
def test_every_kind_of_change_is_made_and_every_mark_of_it_is_hit() -> None:
    made: Counter[str] = Counter()
    hit: Counter[str] = Counter()
    for seed in range(MARKED, 2 * MARKED):
        options = CoreOptions(nodes=5, seconds=5.0, changes="all")
        result = simulate_core(seed, options)
        made.update(result.faults)
        hit.update(result.marks)

    rare = NEVER_IN_A_FEW_CHANGES
    assert [] == [kind for kind in CHANGES if not made[kind]]
    assert [] == [mark for mark in CHANGE_MARKS if not hit[mark] and mark not in rare]


def test_a_seed_that_draws_no_changes_runs_as_with_changes_disabled() -> None:
    """If "some" draws no changes, the run has the same digest as with "no"."""
    same = []
    for seed in range(12):
        one, other = (
            simulate_core(seed, msgspec.structs.replace(SHORT, changes=changes))
            for changes in ("no", "some")
        )
        same.append(one.digest == other.digest)

    assert {True, False} == set(same)


def test_membership_changes_do_not_alter_the_other_faults() -> None:
    """Changes are numbered after the faults, and drawn from a separate random generator."""
    without = CoreWorld(3, msgspec.structs.replace(SHORT, changes="no")).schedule
    with_operator = CoreWorld(3, msgspec.structs.replace(SHORT, changes="all")).schedule

    assert with_operator[: len(without)] == without
    assert {step.kind for step in with_operator[len(without) :]} <= set(CHANGES)


def test_members_also_change_in_runs_without_faults() -> None:
    calm = CoreOptions(profile="calm", seconds=4.0, changes="all")
    hit: Counter[str] = Counter()
    for seed in range(4):
        hit.update(simulate_core(seed, calm).marks)

    for mark in ("change committed", "snapshot taken", "snapshot installed", "log compacted"):
        assert hit[mark], mark
