"""Running many seeds gives the results of the single seeds, with any number of processes.

Shrinking shortens a failing run that still violates the same property.
"""

from collections.abc import Iterator

import pytest

from liferaft.testing.sim.run import SimulationFailed
from liferaft.testing.sim.seeds import Outcome, SeedFailure, run_seeds, shrink, summarize
from tests.mutation.catalog import MUTANTS
from tests.mutation.mutant import applied
from tools.sim.options import OwnOptions
from tools.sim.run import simulate

SHORT = OwnOptions(seconds=1.0, profile="network")


@pytest.mark.slow
@pytest.mark.processes
def test_two_jobs_give_the_same_result_as_one() -> None:
    told: list[Outcome] = []
    alone = run_seeds(simulate, 0, 4, SHORT, on_seed=told.append)
    shared = run_seeds(simulate, 0, 4, SHORT, jobs=2)

    assert alone == shared
    assert [0, 1, 2, 3] == sorted(outcome.seed for outcome in told)
    assert alone.is_ok
    assert len(SHORT.known_marks) == len(alone.marks) + len(alone.never)


def test_a_failed_seed_is_reported_and_the_others_are_summarized() -> None:
    failure = SeedFailure(7, "kept promise", "kept promise: broken", "liferaft sim a:B --seed 7")
    summary = summarize(7, [failure])

    assert (1, False, (failure,)) == (summary.seeds, summary.is_ok, summary.failures)


@pytest.fixture
def votes_are_not_stored() -> Iterator[None]:
    with applied(MUTANTS["do_not_store_the_vote"]):
        yield


@pytest.mark.slow
@pytest.mark.usefixtures("votes_are_not_stored")
def test_shrinking_removes_most_faults() -> None:
    options = OwnOptions(seconds=6.0)
    with pytest.raises(SimulationFailed) as caught:
        simulate(0, options)
    tries: list[int] = []

    shorter, failure = shrink(
        simulate,
        0,
        options,
        caught.value,
        tries_max=40,
        on_try=lambda count, _: tries.append(count),
    )

    assert isinstance(shorter, OwnOptions)
    assert shorter.keep is not None
    assert len(shorter.keep) < len(caught.value.steps)
    assert failure.violated_property == caught.value.violated_property
    assert len(tries) <= 40
    with pytest.raises(SimulationFailed) as again:
        simulate(0, shorter)
    assert failure.violation == again.value.violation
