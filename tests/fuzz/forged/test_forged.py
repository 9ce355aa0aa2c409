"""A short run with forged values and exceptions finds nothing, but finds each planted fault.

`.ci/run` repeats the tests with "exception" in their names on the newest Python, because older
versions trust fewer slots. `make soak` tries new seeds.
"""

import re
import subprocess
import sys

import pytest

from tests.fuzz.forged.planted import PLANTED
from tests.mutation.mutant import ROOT

pytestmark = [
    pytest.mark.slow,
    pytest.mark.processes,
    pytest.mark.linux("the limit on the address space"),
]


def forge(*arguments: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "tests.fuzz.forged", *arguments]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)


@pytest.mark.parametrize("kind", ["exception", "MessagePack", "JSON"])
def test_each_accepted_input_is_safe_to_keep(kind: str) -> None:
    done = forge("--only", f"^{kind} ")

    assert 0 == done.returncode, done.stdout + done.stderr
    (accepted,) = re.findall(r"([\d,]+) accepted", done.stdout)
    assert int(accepted.replace(",", "")) > 1000


def test_the_limits_do_not_excuse_harmless_values() -> None:
    command = [sys.executable, "-m", "pytest", "-q", "tests/fuzz/forged/check_limits.py"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)

    assert 0 == done.returncode, done.stdout + done.stderr


@pytest.mark.second_tier
@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, id=f"{each.batch}: {name}")
        for name, each in PLANTED.items()
        if sys.version_info.minor in each.versions
    ],
)
def test_a_planted_fault_is_found(name: str) -> None:
    planted = PLANTED[name]
    done = forge("--only", f"^{planted.batch}$", "--plant", name)

    assert 1 == done.returncode
    assert planted.finding in done.stdout, done.stdout + done.stderr
