"""Simulations of whole clusters under random faults.

Raft's safety properties are checked after every turn of every node. Exactly-once execution,
linearizability and progress are checked at the end. A failure prints the command that repeats it.
"""

import itertools

import pytest

from liferaft.sim.checks.coverage import MARKS
from liferaft.sim.checks.membership import MEMBER_MARKS, UPGRADE_MARKS
from liferaft.sim.faults import membership, upgrades
from liferaft.sim.faults.schedule import KINDS
from liferaft.sim.options import SimulationOptions
from liferaft.sim.run import SimulationResult, simulate

SEEDS = 140
"""`make soak` runs more seeds."""

MARKED = 120
"""The number of seeds that together must inject every fault and hit nearly every coverage mark."""

BATCH = 10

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


def run(seed: int) -> SimulationResult:
    sizes = (3, 3, 5, 3, 4)
    return simulate(seed, SimulationOptions(nodes=sizes[seed % len(sizes)], seconds=6.0))


@pytest.mark.slow
@pytest.mark.parametrize(
    "first", [pytest.param(MARKED, marks=pytest.mark.sample), *range(MARKED + BATCH, SEEDS, BATCH)]
)
def test_a_cluster_stays_correct_under_random_faults(first: int) -> None:
    results = [run(seed) for seed in range(first, first + BATCH)]

    assert all(result.outcomes["acknowledged"] > 0 for result in results)
    assert 0 < sum(result.outcomes["reads"] for result in results)


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_every_kind_of_fault_is_injected_and_nearly_every_mark_is_hit() -> None:
    """A run proves nothing about faults that never occur or branches that are never taken."""
    kinds = (*KINDS, *membership.KINDS, *upgrades.KINDS)
    missing = {*kinds, *MARKS, *MEMBER_MARKS, *UPGRADE_MARKS} - RARE
    # A lost disk or an old copy is possible in few runs, in more of those that are about disks.
    # Any change of the code changes the runs, so these continue until nothing is missing.
    options = SimulationOptions(profile="disk", seconds=6.0)
    about_disks = (simulate(seed, options) for seed in range(1_000, 1_400))
    for count, result in enumerate(itertools.chain(map(run, range(MARKED)), about_disks), start=1):
        assert result.outcomes["acknowledged"] > 0
        missing -= {
            name for name, times in (*result.faults.items(), *result.marks.items()) if times
        }
        if count >= MARKED and not missing:
            break

    assert set() == missing


@pytest.mark.slow
def test_only_segments_whose_end_the_next_segment_confirms_are_damaged() -> None:
    """On a full disk the next segment may be empty; this seed once took it for a complete one."""
    simulate(9319, SimulationOptions(nodes=5))
