"""Type checkers accept correct user code without an ignore, and reject wrong code."""

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

HERE = Path(__file__).parent
PASSING = sorted((HERE / "must_pass").glob("*.py"))
FAILING = sorted((HERE / "must_fail").glob("*.py"))

pytestmark = pytest.mark.slow


def faults_in(path: Path) -> dict[int, str]:
    """Return a part of mypy's message for each line that must fail."""
    lines = enumerate(path.read_text().splitlines(), start=1)
    return {at: line.split("# error: ")[1] for at, line in lines if "# error: " in line}


def check_with_mypy(path: Path, work: Path) -> str:
    """Run mypy as a user would: strict, without this project's settings."""
    command = [sys.executable, "-m", "mypy", "--strict", "--config-file", os.devnull]
    command += ["--cache-dir", str(work.parent / "mypy"), str(path)]
    done = subprocess.run(command, capture_output=True, text=True, check=False, cwd=work)
    return done.stdout + done.stderr


@pytest.mark.parametrize("path", PASSING, ids=lambda path: path.stem)
def test_mypy_accepts(path: Path, tmp_path: Path) -> None:
    assert check_with_mypy(path, tmp_path).startswith("Success")


@pytest.mark.parametrize("path", FAILING, ids=lambda path: path.stem)
def test_mypy_finds_each_fault_in_its_line(path: Path, tmp_path: Path) -> None:
    faults, said = faults_in(path), check_with_mypy(path, tmp_path)

    for number, fault in faults.items():
        assert re.search(f"{path.name}:{number}: error: .*{re.escape(fault)}", said), said
    assert f"Found {len(faults)} error" in said


def test_basedpyright_agrees() -> None:
    """One run checks all files: it must accept must_pass and reject must_fail."""
    program = Path(sys.executable).with_name("basedpyright")
    command = [str(program), "--outputjson", "--level", "error", *map(str, PASSING + FAILING)]
    done = subprocess.run(command, capture_output=True, text=True, check=False, cwd=HERE)
    found = json.loads(done.stdout)["generalDiagnostics"]
    faulted = {(item["file"], item["range"]["start"]["line"] + 1) for item in found}

    assert {(str(path), number) for path in FAILING for number in faults_in(path)} == faulted
