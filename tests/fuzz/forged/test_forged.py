"""A short run with forged values and exceptions finds nothing, but finds each planted fault.

`.ci/run` repeats the tests with "exception" in their names on the newest Python, because older
versions trust fewer slots. `make soak` tries new seeds.
"""

import re
import subprocess
import sys
from collections import Counter
from decimal import Decimal
from typing import Any

import numpy as np
import pytest

from tests.fuzz.forged.planted import PLANTED
from tests.fuzz.forged.samples import Money
from tests.fuzz.forged.values import MESSAGEPACK, ValueBatch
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


def test_a_value_that_is_too_deep_for_a_frame_does_not_count_as_accepted() -> None:
    batch = ValueBatch(Any, MESSAGEPACK, [])

    assert batch.decode(b"\x91" * 200 + b"\x01")
    assert not batch.decode(b"\x91" * 529 + b"\x01")


def test_only_a_counter_that_python_cannot_sort_may_fail_to_print() -> None:
    batch = ValueBatch(Any, MESSAGEPACK, [])

    assert batch.limit_for("print", [Counter({"a": np.zeros(2), "b": 1})])
    assert batch.limit_for("print", Counter({"a": Decimal("NaN"), "b": 1}))
    assert not batch.limit_for("print", Counter({"a": "text", "b": 1}))
    assert not batch.limit_for("print", Counter({"a": 2, "b": 1}))


def test_an_object_without_equality_may_fail_to_be_stored_only_in_a_set() -> None:
    batch = ValueBatch(Any, MESSAGEPACK, [])

    assert batch.limit_for("actor's state", {Money(5)})
    assert not batch.limit_for("actor's state", [Money(5)])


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
