"""The tests of this folder pass with the oldest pydantic that the guides allow."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

FOLDER = Path(__file__).parent
PACKAGES = Path(sys.prefix, "oldest-pydantic")


@pytest.mark.second_tier
@pytest.mark.processes
@pytest.mark.timeout(900)
@pytest.mark.skipif(not PACKAGES.exists(), reason="`make test-all` installs it, up to Python 3.13")
def test_the_other_tests_pass_with_pydantic_2_11():
    variables = os.environ | {"PYTHONPATH": str(PACKAGES)}
    program = "import pydantic; print(pydantic.VERSION)"
    version = subprocess.check_output([sys.executable, "-c", program], env=variables, text=True)
    assert version.startswith("2.11.")

    command = [sys.executable, "-m", "pytest", "-q", FOLDER, f"--ignore={__file__}"]
    subprocess.run(command, env=variables, check=True)
