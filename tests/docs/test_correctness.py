"""Guards against known failures of Raft implementations: docs/explanation/reliability.md."""

import ast
import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest

from tests.docs.guard import ROOT, SOURCE, Guard, RunWithout, guard_runner
from tests.docs.guards_around_the_core import GUARDS as AROUND_THE_CORE
from tests.docs.guards_of_the_core import GUARDS as OF_THE_CORE

GUARDS = (*OF_THE_CORE, *AROUND_THE_CORE)
FAILURES = (ROOT / "docs" / "explanation" / "reliability.md").read_text(encoding="utf-8")
SCENARIOS = (ROOT / "tests" / "scenarios" / "README.md").read_text(encoding="utf-8")


@cache
def names_in(file: Path) -> frozenset[str]:
    """Return the functions of a file, methods as Class.method."""
    tree = ast.parse(file.read_text(encoding="utf-8"))
    functions = (ast.FunctionDef, ast.AsyncFunctionDef)
    names = {node.name for node in tree.body if isinstance(node, functions)}
    for node in tree.body:
        if isinstance(node, ast.ClassDef):
            names |= {
                f"{node.name}.{each.name}" for each in node.body if isinstance(each, functions)
            }
    return frozenset(names)


def test_every_failure_on_the_page_has_a_guard() -> None:
    numbers = [int(number) for number in re.findall(r"^\| (\d+) \|", FAILURES, flags=re.MULTILINE)]

    assert numbers == sorted({guard.trap for guard in GUARDS})


@pytest.mark.parametrize(
    "test",
    sorted({guard.test for guard in GUARDS} | set(re.findall(r"`(tests/.+?::\w+)`", SCENARIOS))),
)
def test_every_test_that_is_named_exists(test: str) -> None:
    file, _, name = test.partition("::")

    assert name in names_in(ROOT / file)


@pytest.mark.parametrize("guard", GUARDS, ids=lambda guard: f"{guard.trap}-{guard.where}")
def test_every_guard_is_in_the_source_once(guard: Guard) -> None:
    """After a change of guarded code, correct tests/docs/guards_*.py, and run the test below."""
    _, name = guard.where.split(":")
    file = SOURCE / guard.path

    assert name in names_in(file)
    assert 1 == file.read_text(encoding="utf-8").count(guard.text)


@pytest.fixture(scope="module")
def run_without(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunWithout]:
    with guard_runner(tmp_path_factory.mktemp("guards")) as run:
        yield run


@pytest.mark.slow
@pytest.mark.processes
@pytest.mark.parametrize("guard", GUARDS, ids=lambda guard: f"{guard.trap}-{guard.where}")
def test_without_the_guard_its_test_fails(guard: Guard, run_without: RunWithout) -> None:
    status, output = run_without(guard)

    assert pytest.ExitCode.TESTS_FAILED == status, output
    assert f"FAILED {guard.test}" in output


@pytest.mark.slow
@pytest.mark.processes
@pytest.mark.parametrize("guard", [OF_THE_CORE[0], AROUND_THE_CORE[0]], ids=["core", "node"])
def test_with_the_guard_back_its_test_passes(guard: Guard, run_without: RunWithout) -> None:
    """Otherwise the failures above could be caused by the way in which the tests are run."""
    run_without(guard)
    status, output = run_without(guard._replace(without=guard.text))

    assert pytest.ExitCode.OK == status, output
