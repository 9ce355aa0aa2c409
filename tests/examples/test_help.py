"""Each program in examples/ explains its options."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.docs.pages import ROOT

PROGRAMS = [file for file in sorted(ROOT.glob("examples/*/*.py")) if "__main__" in file.read_text()]


def test_each_example_has_a_readme() -> None:
    assert all((program.parent / "README.md").exists() for program in PROGRAMS)


@pytest.mark.slow
@pytest.mark.processes
@pytest.mark.parametrize("program", PROGRAMS, ids=lambda program: program.name)
def test_help_prints_the_usage(program: Path) -> None:
    output = subprocess.check_output([sys.executable, program, "--help"], text=True)

    assert output.startswith(f"usage: {program.name}")
