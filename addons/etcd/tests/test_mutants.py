"""A test detects a deliberate bug that executes a write twice; see `tests.mutation.mutant`."""

from collections.abc import Iterator

import pytest

from addons.etcd.tests.harness import ADDON
from tests.mutation.mutant import Edit, Mutant
from tests.mutation.runner import RunTests, runner

pytestmark = [pytest.mark.slow, pytest.mark.processes]

MUTANT = Mutant(
    "repeat_the_items_of_a_failed_joined_call",
    Edit("Joiner._execute", "[error] * len(batch)", "[]"),
    test="test_the_items_of_a_call_that_may_have_been_executed_are_not_repeated",
)


@pytest.fixture(scope="module")
def run_tests(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunTests]:
    output = tmp_path_factory.mktemp("mutation") / "output"
    with runner(output, ADDON / "src" / "liferaft_etcd", ADDON / "tests") as run:
        yield run


def test_the_named_test_fails_with_the_mutant(run_tests: RunTests) -> None:
    status, output = run_tests(MUTANT.edits, MUTANT.tests)

    assert pytest.ExitCode.TESTS_FAILED == status, output
    assert "from pytest-timeout" not in output


def test_the_named_test_passes_if_the_edits_change_nothing(run_tests: RunTests) -> None:
    """Otherwise the failure above could be caused by the way in which the test is run."""
    edits = [edit._replace(new=edit.old) for edit in MUTANT.edits]
    status, output = run_tests(edits, MUTANT.tests)

    assert pytest.ExitCode.OK == status, output
