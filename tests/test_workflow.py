"""The workflow for GitHub is valid, and names only tests that exist."""

import re
import shutil
import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[1]
WORKFLOW = ROOT / ".github" / "workflows" / "ci.yml"


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("actionlint"), reason="conda-forge has actionlint")
def test_actionlint_accepts_the_workflow() -> None:
    subprocess.run(["actionlint", WORKFLOW], check=True)


def test_the_tests_that_the_workflow_names_exist() -> None:
    paths = re.findall(r"tests/[\w/.]+", WORKFLOW.read_text(encoding="utf-8"))

    assert paths
    assert [] == [path for path in paths if not (ROOT / path).exists()]
