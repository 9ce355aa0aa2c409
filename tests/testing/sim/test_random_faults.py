"""Simulations of whole clusters under random faults.

Raft's safety properties are checked after every cycle of every node. Exactly-once execution,
linearizability and progress are checked at the end. A failure prints the command that repeats it.
"""

import itertools
from collections.abc import Sequence

import pytest

from liferaft.testing.sim.checks.coverage import MARKS
from liferaft.testing.sim.checks.membership import MEMBER_MARKS, UPGRADE_MARKS
from liferaft.testing.sim.faults import membership, upgrades
from liferaft.testing.sim.faults.schedule import KINDS
from liferaft.testing.sim.options import FaultStep
from liferaft.testing.sim.run import SimulationResult
from tools.sim.builtin import BuiltinWorkload
from tools.sim.options import OwnOptions
from tools.sim.run import OwnSimulation, simulate

SEEDS = 50
"""`make soak` runs more seeds."""

MARKED = 30
"""The number of seeds with drawn faults that the test of faults and coverage marks begins with."""

SAMPLES = 3
"""The number of seeds that `make test` runs."""

RARE = frozenset(
    {
        "entries are overwritten while they are read back",
        "a read waits for the state machine",
        "a call's outcome is unknown",
        "a session expires",
        "an offered snapshot is no longer needed",
        "a snapshot could not be fetched",
        "a snapshot is installed, and the log after it is kept",
        "a removed node knows no current member",
        "a client knows only removed nodes",
    }
)
"""Coverage marks that need hundreds or thousands of seeds.

Unit tests cover the first two. The next two need a session that expires while its client still
waits. The snapshot marks need a follower that receives the log while it fetches a snapshot. The
last two need the removal of all voters that an absent node or client knows, which happens in one of
sixty runs with many membership changes.
"""

CAUSES = {
    "a candidate follows a new leader": ("storm", "storm", "crash of all"),
    "a joint phase survives its leader's crash": ("crash in a joint phase",),
    "a leader crashes in a joint phase": ("crash in a joint phase",),
    "a leader removes itself": ("remove the leader",),
    "a leadership transfer fails": ("pause", "transfer"),
    "a membership change is rolled back": ("split joint phase",),
    "a node detects that its disk is outdated, and ends": ("lost disk",),
    "a node starts after its disk was lost": ("lost disk",),
    "a node with an outdated disk refuses to start again": ("lost disk",),
    "a protocol level comes into use": ("rolling upgrade",),
    "a removed node never restarts": ("replace a dead node",),
    "a removed node restarts, and is notified": ("replace a dead node",),
    "a write completes for entries that were overwritten since": ("overwritten write",),
    "two program versions run in one cluster": ("rolling upgrade",),
}
"""Coverage marks that few drawn schedules hit, and the simultaneous faults that often do."""


def run(seed: int) -> SimulationResult:
    sizes = (3, 3, 5, 3, 4)
    return simulate(seed, OwnOptions(nodes=sizes[seed % len(sizes)], seconds=6.0))


@pytest.mark.slow
@pytest.mark.parametrize(
    "seeds",
    [
        pytest.param(range(MARKED, MARKED + SAMPLES), marks=pytest.mark.sample),
        range(MARKED + SAMPLES, SEEDS),
    ],
    ids=["sample", "rest"],
)
def test_a_cluster_stays_correct_under_random_faults(seeds: range) -> None:
    results = [run(seed) for seed in seeds]

    assert all(result.outcomes["acknowledged"] > 0 for result in results)
    assert 0 < sum(result.outcomes["reads"] for result in results)


def run_with(kinds: Sequence[str], seed: int) -> SimulationResult:
    """Inject these faults together, four times, instead of the drawn ones."""
    moments = itertools.product((1.0, 2.0, 3.0, 4.0), kinds)
    steps = tuple(FaultStep(number, at, kind) for number, (at, kind) in enumerate(moments))
    options = OwnOptions(
        nodes=(3, 5)[seed % 2], seconds=5.0, changes="no", commands_per_second=20.0, burst=1
    )
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("liferaft.testing.sim.run.draw_schedule", lambda *_, **__: steps)
        return simulate(seed, options)


def seen_in(result: SimulationResult) -> set[str]:
    return {name for name, times in (*result.faults.items(), *result.marks.items()) if times}


def test_the_schedules_have_every_kind_of_fault() -> None:
    options = OwnOptions()
    drawn = {
        step.kind
        for seed in range(200)
        for step in OwnSimulation(seed, options, BuiltinWorkload()).schedule
    }

    assert set() == {*KINDS, *membership.KINDS, *upgrades.KINDS} - drawn


@pytest.mark.second_tier
@pytest.mark.timeout(900)
def test_every_kind_of_fault_is_injected_and_nearly_every_mark_is_hit() -> None:
    """A run proves nothing about faults that never occur or branches that are never taken."""
    kinds = (*KINDS, *membership.KINDS, *upgrades.KINDS)
    missing = {*kinds, *MARKS, *MEMBER_MARKS, *UPGRADE_MARKS} - RARE
    for result in map(run, range(MARKED)):
        assert result.outcomes["acknowledged"] > 0
        missing -= seen_in(result)
    # Any change of the code changes the runs, and drawn schedules would need hundreds of seeds for
    # the rest. Only a mark without a known cause waits for these.
    causes = {kind: (kind,) for kind in kinds} | CAUSES
    for name in sorted(missing, key=lambda name: (name not in causes, name)):
        seeds = iter(range(MARKED, MARKED + 400))
        while name in missing and (seed := next(seeds, None)) is not None:
            missing -= seen_in(run_with(causes[name], seed) if name in causes else run(seed))

        assert name not in missing


@pytest.mark.slow
def test_only_segments_whose_end_the_next_segment_confirms_are_damaged() -> None:
    """On a full disk the next segment may be empty, and must not count as a complete one."""
    simulate(9319, OwnOptions(nodes=5))
