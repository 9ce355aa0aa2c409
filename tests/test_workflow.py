"""CI begins as a user does. Its workflow for GitHub is valid, and names only tests that exist."""

import os
import re
import shutil
import subprocess
import tomllib
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[1]
WORKFLOW = ROOT / ".github" / "workflows" / "ci.yml"


@pytest.mark.processes
def test_ci_begins_with_the_demo_and_the_tests_on_the_default_python(tmp_path: Path) -> None:
    make = tmp_path / "make"
    make.write_text('#!/bin/sh\necho "$* ${PYTHON-default} $ARGS"\n[ "$1" = demo ]\n')
    make.chmod(0o755)
    variables = {"PATH": f"{tmp_path}:{os.defpath}", "PYTHON": "another"}

    done = subprocess.run(
        [ROOT / ".ci" / "run"], env=variables, capture_output=True, text=True, check=False
    )

    assert "demo default --fail-on-skip\ntest default --fail-on-skip\n" == done.stdout
    assert 1 == done.returncode


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("actionlint"), reason="conda-forge has actionlint")
def test_actionlint_accepts_the_workflow() -> None:
    subprocess.run(["actionlint", WORKFLOW], check=True)


def test_the_tests_that_the_workflow_names_exist() -> None:
    paths = re.findall(r"tests/[\w/.]+", WORKFLOW.read_text(encoding="utf-8"))

    assert paths
    assert [] == [path for path in paths if not (ROOT / path).exists()]


def test_the_workflow_tests_each_python_of_the_classifiers() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    supported = re.findall(r"Python :: (3\.\d+)", " ".join(project["classifiers"]))
    workflow = WORKFLOW.read_text(encoding="utf-8")
    (all_tests,) = re.findall(r"image: python:([\d.]+)", workflow)
    (matrix,) = re.findall(r"python: \[(.*)\]", workflow)

    assert supported == [all_tests, *re.findall(r"[\d.]+", matrix)]
