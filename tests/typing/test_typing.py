"""Type checkers accept correct user code without an ignore, and reject wrong code."""

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.docs.pages import PAGES, blocks_of

HERE = Path(__file__).parent
PASSING = sorted((HERE / "must_pass").glob("*.py"))
FAILING = sorted((HERE / "must_fail").glob("*.py"))

pytestmark = pytest.mark.slow


def faults_in(path: Path) -> dict[int, str]:
    """Return a part of mypy's message for each line that must fail."""
    lines = enumerate(path.read_text().splitlines(), start=1)
    return {at: line.split("# error: ")[1] for at, line in lines if "# error: " in line}


def check_with_mypy(path: Path, work: Path, *options: str) -> str:
    """Run mypy as a user would, without this project's settings. By default it is strict."""
    command = [
        sys.executable,
        "-m",
        "mypy",
        *(options or ["--strict"]),
        "--config-file",
        os.devnull,
    ]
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


@pytest.mark.parametrize(
    "page", [name for name in PAGES if name.startswith(("README", "docs/tutorial/"))]
)
def test_mypy_accepts_the_programs_of_the_first_pages(page: str, tmp_path: Path) -> None:
    """They are not checked in strict mode, because short examples omit annotations."""
    programs = [block.text for block in blocks_of(PAGES[page]) if block.language == "python"]
    for number, program in enumerate(programs):
        named = re.match(r"# (\w+\.py)", program)
        file = tmp_path / (named[1] if named else f"program_{number}.py")
        # A page may show a later version of a file. Both versions are checked.
        if file.exists():
            file.rename(file.with_stem(f"{file.stem}_before_{number}"))
        file.write_text(program, encoding="utf-8")

    assert programs
    assert check_with_mypy(tmp_path, tmp_path, "--check-untyped-defs").startswith("Success")


def test_basedpyright_agrees() -> None:
    """One run checks all files: it must accept must_pass and reject must_fail."""
    program = Path(sys.executable).with_name("basedpyright")
    command = [str(program), "--outputjson", "--level", "error", *map(str, PASSING + FAILING)]
    done = subprocess.run(command, capture_output=True, text=True, check=False, cwd=HERE)
    found = json.loads(done.stdout)["generalDiagnostics"]
    faulted = {(item["file"], item["range"]["start"]["line"] + 1) for item in found}

    assert {(str(path), number) for path in FAILING for number in faults_in(path)} == faulted
