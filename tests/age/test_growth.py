"""Which samples fail an age run."""

from collections.abc import Callable

import pytest

from tests.age.growth import MEMORY, MEMORY_ALLOWANCE, Sample, leaks_of

COUNTS = ("descriptors", "threads", "files", "metric series")


def leaks(quantity: str, value_at: Callable[[int], float], minutes: int = 60) -> list[str]:
    """Judge a run in which n1 is constant and n2 has the given value in each minute."""
    samples = []
    for minute in range(minutes):
        samples.append(Sample(60 * minute, "n1", {quantity: 7}))
        samples.append(Sample(60 * minute, "n2", {quantity: int(value_at(minute))}))
    return leaks_of(samples, 60 * minutes)


@pytest.mark.parametrize("quantity", COUNTS)
def test_a_count_that_keeps_growing_fails(quantity: str) -> None:
    assert [f"n2 grows: {quantity} +0.2 a minute"] == leaks(quantity, lambda minute: minute / 5)


def test_memory_fails_only_above_the_allowance() -> None:
    assert [] == leaks(MEMORY, lambda minute: minute * MEMORY_ALLOWANCE * 0.9)
    assert 1 == len(leaks(MEMORY, lambda minute: minute * MEMORY_ALLOWANCE * 1.1))


@pytest.mark.parametrize("quantity", [MEMORY, *COUNTS])
def test_a_sawtooth_passes_unless_it_rises(quantity: str) -> None:
    assert [] == leaks(quantity, lambda minute: minute % 7 * 1e6)
    assert 1 == len(leaks(quantity, lambda minute: minute % 7 * 1e6 + minute * 1e5))


@pytest.mark.parametrize("quantity", [MEMORY, *COUNTS])
def test_growth_that_ends_in_the_first_half_passes(quantity: str) -> None:
    assert [] == leaks(quantity, lambda minute: min(minute, 30) * 1e6)


def test_a_pool_may_grow_once_or_by_two() -> None:
    assert [] == leaks("threads", lambda minute: 4 if minute < 45 else 12)
    assert [] == leaks("threads", lambda minute: minute // 10)


def test_a_short_run_is_not_judged() -> None:
    assert [] == leaks(MEMORY, lambda minute: minute * 1e6, minutes=6)


def test_a_long_run_without_samples_fails() -> None:
    assert ["the second half has too few samples"] == leaks_of([], 3600)
