"""The options of the test suite."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[1]
SLOW = "slow and not sample and not second_tier"


@pytest.mark.second_tier
@pytest.mark.processes
@pytest.mark.parametrize(("options", "status"), [((), 0), (("--fail-on-skip",), 1)])
def test_a_skipped_test_fails_only_with_the_option(
    options: tuple[str, ...], status: int, tmp_path: Path
) -> None:
    shutil.copy(ROOT / "conftest.py", tmp_path)
    (tmp_path / "test_it.py").write_text("import pytest\ndef test_it(): pytest.skip()")
    command = [sys.executable, "-m", "pytest", "-n", "1", str(tmp_path), *options]

    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)

    assert status == done.returncode, done.stdout
    assert "1 skipped" in done.stdout


def collect(
    project: Path, folder: str, source: str, marks: str
) -> subprocess.CompletedProcess[str]:
    """Collect the tests of a project that has one test file, and the settings of this one."""
    for name in ("conftest.py", "pyproject.toml"):
        shutil.copy(ROOT / name, project)
    (project / folder).mkdir(parents=True)
    (project / folder / "test_it.py").write_text(source)
    command = [sys.executable, "-m", "pytest", "--collect-only", "-q", "-m", marks]
    environment = os.environ | {"PYTHONPATH": str(ROOT)}
    return subprocess.run(
        command, cwd=project, env=environment, capture_output=True, text=True, check=False
    )


@pytest.mark.second_tier
@pytest.mark.processes
def test_make_test_does_not_import_the_tests_of_an_add_on(tmp_path: Path) -> None:
    done = collect(tmp_path, "addons/shop/tests", "import not_installed", "not slow or sample")

    assert pytest.ExitCode.NO_TESTS_COLLECTED == done.returncode, done.stdout


@pytest.mark.second_tier
@pytest.mark.processes
@pytest.mark.parametrize("folder", ["addons/shop/tests", "tests/tools"])
@pytest.mark.parametrize(("marks", "test"), [(SLOW, "kept"), ("second_tier", "plain")])
def test_the_tests_of_add_ons_and_tools_are_in_the_second_tier_without_a_mark(
    folder: str, marks: str, test: str, tmp_path: Path
) -> None:
    source = "import pytest\ndef test_plain(): pass\n@pytest.mark.first_tier\ndef test_kept(): pass"

    done = collect(tmp_path, folder, source, marks)

    assert [test] == re.findall(r"::test_(\w+)", done.stdout)


@pytest.mark.second_tier
@pytest.mark.processes
def test_make_test_leaves_out_the_second_tier(tmp_path: Path) -> None:
    source = "import pytest\n@pytest.mark.second_tier\ndef test_it(): pass"

    done = collect(tmp_path, "tests/rpc", source, "not slow or sample")

    assert pytest.ExitCode.NO_TESTS_COLLECTED == done.returncode, done.stdout


@pytest.mark.second_tier
@pytest.mark.processes
@pytest.mark.parametrize(
    ("marks", "seeds"), [("not slow or sample", ["0", "1"]), (SLOW, ["2", "3"])]
)
def test_the_later_seeds_of_a_test_are_slow(marks: str, seeds: list[str], tmp_path: Path) -> None:
    source = "import pytest\n@pytest.mark.parametrize('seed', range(4))\ndef test_it(seed): pass"

    done = collect(tmp_path, "tests/rpc", source, marks)

    assert seeds == re.findall(r"test_it\[(\d)\]", done.stdout)


@pytest.mark.second_tier
@pytest.mark.processes
def test_a_sample_that_neither_target_would_run_is_refused(tmp_path: Path) -> None:
    source = "import pytest\n@pytest.mark.sample\ndef test_it(): pass"

    done = collect(tmp_path, "addons/shop/tests", source, SLOW)

    assert "remove the mark sample" in done.stderr
