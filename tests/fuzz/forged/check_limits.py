"""The limits excuse the values of earlier findings, but not similar values that must pass.

`test_forged.py` runs these tests in a child process. The samples register a codec named `Money`,
which would clash with that of other tests.
"""

from typing import Any

import pytest

from tests.fuzz.forged.limits import LIMITS
from tests.fuzz.forged.samples import Money
from tests.fuzz.forged.values import MESSAGEPACK, ValueBatch


def test_a_value_that_is_too_deep_for_a_frame_does_not_count_as_accepted() -> None:
    batch = ValueBatch(Any, MESSAGEPACK, [])

    assert batch.decode(b"\x91" * 200 + b"\x01")
    assert not batch.decode(b"\x91" * 529 + b"\x01")


def test_an_object_without_equality_may_fail_to_be_stored_only_with_a_set() -> None:
    batch = ValueBatch(Any, MESSAGEPACK, [])

    assert batch.limit_for("actor's state", {Money(5)})
    assert not batch.limit_for("actor's state", [Money(5)])
    assert not batch.limit_for("actor's state", {5})


@pytest.mark.parametrize("step", sorted({step for limit in LIMITS for step in limit.steps}))
def test_no_limit_excuses_a_plain_value(step: str) -> None:
    assert not ValueBatch(int, MESSAGEPACK, []).limit_for(step, 5)
