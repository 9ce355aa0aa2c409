"""`RateLimiter`: a sliding window in log time."""

import pytest

from liferaft.errors import BadInput, LimitReached
from liferaft.recipes import limiter as module
from liferaft.recipes.limiter import RateLimiter, Share
from liferaft.testing.clock import ManualClock
from tests.recipes.harness import BAD_SECONDS, refused


def test_permits_count_for_their_time_of_use_and_one_period_and_are_then_forgotten() -> None:
    limiter = RateLimiter()
    clock = ManualClock(limiter)
    assert 4 == clock.stub.take("api", 5, 10, wanted=4, within=1).permits
    clock.advance(3)
    assert 1 == clock.stub.take("api", 5, 10, wanted=4).permits
    assert Share(0, 8) == clock.stub.take("api", 5, 10)
    assert Share(0, 10) == clock.stub.take("api", 1, 10)
    clock.advance(8)
    assert 4 == clock.stub.take("api", 5, 10, wanted=9).permits
    clock.advance(100)

    assert ({}, 0) == (limiter._windows, limiter._slot_count)


def test_unused_permits_are_free_at_once_but_not_after_their_slot_has_ended() -> None:
    clock = ManualClock(RateLimiter())
    first = clock.stub.take("api", 5, 10, wanted=5)
    clock.advance(5)
    assert 2 == clock.stub.take("api", 5, 10, 5, unused=Share(2, slot=first.slot)).permits
    clock.advance(6)

    assert 3 == clock.stub.take("api", 5, 10, 5, unused=Share(1, slot=first.slot)).permits


def test_the_state_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    limiter = RateLimiter()
    clock = ManualClock(limiter)
    for _ in range(500):
        assert clock.stub.take("api", 1000, 1).permits
        clock.advance(0.003)
    assert limiter._slot_count <= 52

    monkeypatch.setattr(module, "SLOTS_MAX", 10)
    with refused(limiter, LimitReached):
        clock.stub.take("other", 1, 1)


@pytest.mark.parametrize("seconds", BAD_SECONDS)
def test_a_bad_time_is_refused(seconds: float) -> None:
    limiter = RateLimiter()
    with refused(limiter, BadInput):
        ManualClock(limiter).stub.take("api", 5, seconds)
    with refused(limiter, BadInput):
        ManualClock(limiter).stub.take("api", 5, 1, within=seconds)


def test_a_corrected_period_applies_at_once() -> None:
    clock = ManualClock(RateLimiter())
    clock.stub.take("api", 1, 86_400)

    assert 10 == clock.stub.take("api", 10, 1, wanted=10).permits
