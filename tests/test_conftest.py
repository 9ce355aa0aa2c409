"""The options of the test suite."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

TESTS = Path(__file__).parent


@pytest.mark.slow
@pytest.mark.processes
@pytest.mark.parametrize(("options", "status"), [((), 0), (("--fail-on-skip",), 1)])
def test_a_skipped_test_fails_only_with_the_option(
    options: tuple[str, ...], status: int, tmp_path: Path
) -> None:
    shutil.copy(TESTS / "conftest.py", tmp_path)
    (tmp_path / "test_it.py").write_text("import pytest\ndef test_it(): pytest.skip()")
    command = [sys.executable, "-m", "pytest", "-n", "1", str(tmp_path), *options]

    done = subprocess.run(command, cwd=TESTS.parent, capture_output=True, text=True, check=False)

    assert (status, True) == (done.returncode, "1 skipped" in done.stdout), done.stdout
