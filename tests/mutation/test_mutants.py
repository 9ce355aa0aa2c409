"""A test or the simulator detects each mutant. Otherwise their passing would prove little."""

from collections.abc import Iterator

import pytest

from tests.mutation.catalog import ALL, MUTANTS
from tests.mutation.known_failures import KNOWN_FAILURES, TESTS_WITHOUT_A_MUTANT
from tests.mutation.mutant import Edit, Mutant, applied
from tests.mutation.runner import RunTests, pytest_id, runner
from tests.mutation.seeds import KNOWN, SIMULATED, first_failure, options_of
from tools.sim.options import OwnOptions
from tools.sim.run import simulate

PARTS = 4
"""All named tests together would be one test of minutes, which workers cannot share."""

KNOWN_RUNS = {(KNOWN.get(each.name, 0), options_of(each)): each.name for each in SIMULATED}


@pytest.fixture(scope="module")
def run_tests(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunTests]:
    with runner(tmp_path_factory.mktemp("mutation") / "output") as run:
        yield run


def test_every_known_failure_has_a_mutant_or_names_its_test() -> None:
    with_a_mutant = {number for mutant in ALL for number in mutant.failures}

    assert list(KNOWN_FAILURES) == sorted([*with_a_mutant, *TESTS_WITHOUT_A_MUTANT])
    for test in TESTS_WITHOUT_A_MUTANT.values():
        assert pytest_id(test)


@pytest.mark.parametrize("name", MUTANTS)
def test_the_edits_fit_the_source_and_the_named_tests_exist(name: str) -> None:
    mutant = MUTANTS[name]

    with applied(mutant):
        assert [pytest_id(test) for test in mutant.tests] or mutant in SIMULATED


@pytest.mark.second_tier
@pytest.mark.processes
@pytest.mark.parametrize("name", [mutant.name for mutant in ALL if mutant.tests])
def test_the_named_tests_fail_with_the_mutant(name: str, run_tests: RunTests) -> None:
    for test in MUTANTS[name].tests:
        status, output = run_tests(MUTANTS[name].edits, [test])

        assert pytest.ExitCode.TESTS_FAILED == status, output
        assert f"FAILED {pytest_id(test)}" in output
        assert "from pytest-timeout" not in output


@pytest.mark.second_tier
@pytest.mark.processes
@pytest.mark.parametrize("part", range(PARTS))
def test_the_named_tests_pass_if_the_edits_change_nothing(part: int, run_tests: RunTests) -> None:
    """Otherwise the failures above could be caused by the way in which the tests are run."""
    mutants = ALL[part * len(ALL) // PARTS : (part + 1) * len(ALL) // PARTS]
    edits = {edit._replace(new=edit.old) for mutant in mutants for edit in mutant.edits}
    tests = {test for mutant in mutants for test in mutant.tests}
    status, output = run_tests(sorted(edits), sorted(tests, key=pytest_id))

    assert pytest.ExitCode.OK == status, output


@pytest.mark.second_tier
@pytest.mark.processes
def test_a_misspelled_edit_does_not_count_as_detected(run_tests: RunTests) -> None:
    mutant = MUTANTS["commit_an_older_term_by_counting"]
    (edit,) = mutant.edits
    status, output = run_tests([Edit(edit.function, edit.old, "misspelled")], mutant.tests)

    assert pytest.ExitCode.INTERNAL_ERROR == status
    assert "InvalidMutant" in output


@pytest.mark.second_tier
@pytest.mark.timeout(900)  # a search without a valid known seed
@pytest.mark.parametrize("mutant", SIMULATED, ids=lambda mutant: mutant.name)
def test_the_simulator_detects_the_mutant(mutant: Mutant) -> None:
    failure = first_failure(mutant)

    if failure.seed != KNOWN.get(mutant.name):
        simulate(failure.seed, options_of(mutant))  # the next test does not cover this seed


@pytest.mark.second_tier
@pytest.mark.parametrize(("seed", "options"), list(KNOWN_RUNS), ids=KNOWN_RUNS.values())
def test_the_known_seeds_pass_without_mutants(seed: int, options: OwnOptions) -> None:
    """Otherwise the failures above could have another cause than the mutant."""
    simulate(seed, options)
