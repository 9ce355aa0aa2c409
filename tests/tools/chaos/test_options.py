"""The options of a run, and its division into rounds."""

import msgspec
import pytest

from liferaft.errors import ConfigurationError
from tools.chaos.options import ROUND_SECONDS, ChaosOptions, checked, rounds_of


@pytest.mark.parametrize(
    ("change", "sentence"),
    [
        ({"nodes": 2}, "--nodes is 2: give 3 to 9"),
        ({"nodes": 10}, "--nodes is 10"),
        ({"seconds": -1.0}, "--seconds is -1"),
        ({"seconds": float("nan")}, "--seconds is nan"),
        ({"clients": 0}, "--clients is 0"),
    ],
)
def test_invalid_options_are_refused(change: dict[str, float], sentence: str) -> None:
    with pytest.raises(ConfigurationError, match=sentence):
        checked(msgspec.structs.replace(ChaosOptions(), **change))


def test_a_short_run_is_one_round() -> None:
    options = ChaosOptions(seconds=ROUND_SECONDS)

    assert (options,) == rounds_of(options)


def test_a_long_run_has_several_rounds_with_separate_seeds() -> None:
    rounds = rounds_of(ChaosOptions(seconds=2.5 * ROUND_SECONDS, seed=7))

    assert [7, 8, 9] == [each.seed for each in rounds]
    assert 2.5 * ROUND_SECONDS == pytest.approx(sum(each.seconds for each in rounds))


def test_a_run_of_zero_seconds_still_injects_each_fault_once() -> None:
    assert [0.0] == [each.seconds for each in rounds_of(ChaosOptions(seconds=0.0))]
