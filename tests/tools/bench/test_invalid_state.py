"""The estimate that limits the snapshot of an invalid state agrees with its real memory."""

import pytest

from tools.bench.invalid_state import MIB, largest_count, measure


@pytest.mark.slow
@pytest.mark.processes
@pytest.mark.parametrize("kind", ["records", "chain", "texts"])
def test_the_largest_invalid_state_needs_about_128_mib_more(kind: str) -> None:
    count = largest_count(kind)
    valid = measure(kind, count, is_valid=True)
    invalid = measure(kind, count, is_valid=False)

    for ordinary, cost in zip(valid, invalid, strict=True):
        assert cost.memory_bytes - ordinary.memory_bytes < 140 * MIB
