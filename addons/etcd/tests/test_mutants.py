"""A test detects each deliberate bug in the limits of the API; see `tests.mutation.mutant`."""

from collections.abc import Iterator

import pytest

from addons.etcd.tests.harness import ADDON
from tests.mutation.mutant import Edit, Mutant
from tests.mutation.runner import RunTests, runner

pytestmark = [pytest.mark.slow, pytest.mark.processes]

MUTANTS = (
    Mutant(
        "repeat_the_items_of_a_failed_joined_call",
        Edit("Joiner._execute", "[error] * len(batch)", "[]"),
        test="test_the_items_of_a_call_that_may_have_been_executed_are_not_repeated",
    ),
    Mutant(
        "run_all_calls_of_a_grpc_connection_at_once",
        Edit("GrpcConnection._begin_queued", "self._running_count < RUNNING_MAX", "True"),
        test="test_resets_are_no_way_around_the_limit_of_running_calls",
    ),
    Mutant(
        "grant_each_large_request_at_once",
        Edit("GrpcConnection._open_window", "self._granted_bytes > GRANTED_BYTES_MAX", "False"),
        test="test_large_requests_are_completed_a_few_at_a_time",
    ),
    Mutant(
        "parse_a_flood_in_one_step",
        Edit("GrpcConnection._parse", "time.perf_counter() > end", "False"),
        test="test_a_flood_is_parsed_in_slices_or_ends_its_connection",
    ),
)


@pytest.fixture(scope="module")
def run_tests(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunTests]:
    output = tmp_path_factory.mktemp("mutation") / "output"
    with runner(output, ADDON / "src" / "liferaft_etcd", ADDON / "tests") as run:
        yield run


@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_the_named_test_fails_with_the_mutant(mutant: Mutant, run_tests: RunTests) -> None:
    status, output = run_tests(mutant.edits, mutant.tests)

    assert pytest.ExitCode.TESTS_FAILED == status, output
    assert "from pytest-timeout" not in output


def test_the_named_tests_pass_if_the_edits_change_nothing(run_tests: RunTests) -> None:
    """Otherwise the failures above could be caused by the way in which the tests are run."""
    edits = [edit._replace(new=edit.old) for mutant in MUTANTS for edit in mutant.edits]
    status, output = run_tests(edits, [test for mutant in MUTANTS for test in mutant.tests])

    assert pytest.ExitCode.OK == status, output
