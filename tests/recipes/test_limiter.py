"""`RateLimiter`: a token bucket in log time."""

import pytest

from liferaft.recipes import BadInput, RateLimiter
from liferaft.recipes.limiter import Share
from liferaft.testing.clock import ManualClock
from tests.recipes.harness import BAD_SECONDS, refused


def test_a_bucket_gives_its_burst_then_its_rate_and_is_forgotten_when_full() -> None:
    limiter = RateLimiter()
    clock = ManualClock(limiter)
    assert [Share(4, 0), Share(1, 0.5), Share(0, 0.5)] == [
        clock.stub.take("api", 2, 5, wanted=4) for _ in range(3)
    ]
    clock.advance(1)
    assert 2 == clock.stub.take("api", 2, 5, wanted=4).permits
    clock.advance(100)

    assert {} == limiter._full_at
    assert 5 == clock.stub.take("api", 2, 5, wanted=9).permits


@pytest.mark.parametrize("rate", [0.0, 1e-30, *BAD_SECONDS])
def test_a_bad_rate_is_refused(rate: float) -> None:
    limiter = RateLimiter()
    with refused(limiter, BadInput):
        ManualClock(limiter).stub.take("api", rate, 5)


def test_a_corrected_rate_applies_at_once() -> None:
    clock = ManualClock(RateLimiter())
    clock.stub.take("api", 1 / 86_400, 1)
    clock.stub.take("api", 10, 10)
    clock.advance(1)

    assert 10 == clock.stub.take("api", 10, 10, wanted=10).permits
