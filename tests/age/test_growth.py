"""Which samples fail an age run."""

from collections.abc import Callable

import pytest

from tests.age.growth import BLOCKS, COMMANDS, GARBAGE, Sample, judge, leaks_of

COUNTS = ("descriptors", "threads", "files", "metric series")


def samples_of(quantity: str, value_at: Callable[[int], float]) -> list[Sample]:
    """Return an hour in which n1 commits 1,000 commands a minute, and n2 has the given values."""
    samples = []
    for minute in range(60):
        samples.append(Sample(60 * minute, "n1", {BLOCKS: 7, COMMANDS: 1000 * minute}))
        samples.append(Sample(60 * minute, "n2", {BLOCKS: 7} | {quantity: int(value_at(minute))}))
    return samples


def leaks(quantity: str, value_at: Callable[[int], float]) -> list[str]:
    return leaks_of(samples_of(quantity, value_at), 3600)


@pytest.mark.parametrize("quantity", COUNTS)
def test_a_count_that_keeps_growing_fails(quantity: str) -> None:
    assert [f"n2 grows: {quantity} +0.2 a minute"] == leaks(quantity, lambda minute: minute / 5)


@pytest.mark.parametrize("quantity", [BLOCKS, GARBAGE])
def test_memory_fails_above_one_block_for_two_commands(quantity: str) -> None:
    assert [] == leaks(quantity, lambda minute: minute * 490)
    assert 1 == len(leaks(quantity, lambda minute: minute * 510))


@pytest.mark.parametrize("quantity", [BLOCKS, *COUNTS])
def test_a_sawtooth_passes_unless_it_rises(quantity: str) -> None:
    assert [] == leaks(quantity, lambda minute: minute % 7 * 1e6)
    assert 1 == len(leaks(quantity, lambda minute: minute % 7 * 1e6 + minute * 1e5))


@pytest.mark.parametrize("quantity", [BLOCKS, *COUNTS])
def test_growth_that_ends_in_the_first_half_passes(quantity: str) -> None:
    assert [] == leaks(quantity, lambda minute: min(minute, 30) * 1e6)


def test_a_pool_may_grow_once_or_by_two() -> None:
    assert [] == leaks("threads", lambda minute: 4 if minute < 45 else 12)
    assert [] == leaks("threads", lambda minute: minute // 10)


def test_only_a_long_run_is_judged() -> None:
    samples = samples_of(BLOCKS, lambda minute: minute * 1e6)
    assert 0 == judge(samples, 360)
    assert 1 == judge(samples, 3600)


def test_a_run_without_commands_fails() -> None:
    assert ["the samples of the second half show no commands"] == leaks_of([], 3600)


def test_a_process_that_does_not_count_its_blocks_fails() -> None:
    samples = [*samples_of(BLOCKS, lambda _: 7), Sample(0, "gateway", {"threads": 1})]
    assert ["gateway has too few samples of its live blocks"] == leaks_of(samples, 3600)
