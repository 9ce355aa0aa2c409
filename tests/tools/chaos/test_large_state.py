"""`python -m tools.chaos --state-mb` passes, and its check finds wrong actors."""

import json

import pytest

from liferaft.errors import InvariantViolated
from tests.tools.chaos.test_main import run
from tools.documents.actor import Document
from tools.documents.load import Documents


@pytest.mark.slow
@pytest.mark.processes
def test_actors_on_disk_survive_each_fault_and_a_restore() -> None:
    result = run("--state-mb", "10", "--json")

    assert 0 == result.returncode, result
    report = json.loads(result.stdout)
    assert [True] * 3 == [count > 0 for count in report["damaged"].values()]
    assert report["acknowledged"] > report["actors"] > 300


@pytest.mark.parametrize(
    ("numbers", "problem"), [([], "0 edits"), ([0, 0], "2 edits"), ([1], "a wrong text")]
)
def test_a_document_needs_exactly_its_own_edits(numbers: list[int], problem: str) -> None:
    documents = Documents(1)
    documents.edits_min = documents.edits_max = [1]
    document = Document()
    for number in numbers:
        document.edit(number)

    with pytest.raises(InvariantViolated, match=problem):
        documents.check(0, document.summary())
