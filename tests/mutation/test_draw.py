"""The draw of random mutants tells those that tests detect from those that survive."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.mutation.mutant import ROOT

pytestmark = [pytest.mark.second_tier, pytest.mark.processes]

LIFT = """
class Lift:
    def __init__(self):
        self.people = []

    @property
    def is_full(self):
        return len(self.people) >= 2

    def enter(self, name):
        self.people.append(name)
"""
TEST = """
from house.lift import Lift

def test_full():
    lift = Lift()
    lift.enter("ann")
    lift.enter("bob")
    assert lift.is_full
"""


def draw(folder: Path, test: str) -> subprocess.CompletedProcess[str]:
    (folder / "house").mkdir()
    (folder / "house" / "lift.py").write_text(LIFT, encoding="utf-8")
    (folder / "test_lift.py").write_text(test, encoding="utf-8")
    options = ["lift.py", f"--package={folder / 'house'}", f"--tests={folder}", "-n2"]
    command = [sys.executable, "-m", "tests.mutation.draw", *options]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)


def test_only_the_mutant_that_no_test_detects_survives(tmp_path: Path) -> None:
    result = draw(tmp_path, TEST)

    assert 0 == result.returncode
    assert "1 of 4 survived:\nlift.py:8: 2 => 1\n" in result.stdout


def test_a_test_that_always_fails_does_not_count_as_a_detection(tmp_path: Path) -> None:
    result = draw(tmp_path, TEST.replace("assert", "assert not"))

    assert 0 != result.returncode
    assert "test_full fails without a mutant" in result.stdout
