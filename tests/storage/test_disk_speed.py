"""The log writes on the event loop only while the disk is fast."""

from liferaft.storage.disk import DiskSpeed

FAST = [0.0002] * 100


def is_fast_after(*durations: float) -> bool:
    speed = DiskSpeed()
    for seconds in durations:
        speed.measured(seconds)
    return speed.is_fast


def test_a_disk_is_fast_only_after_several_fast_writes() -> None:
    assert not is_fast_after(*FAST[:3])
    assert is_fast_after(*FAST)


def test_a_single_slightly_slow_write_changes_nothing() -> None:
    assert is_fast_after(*FAST, 0.01)


def test_a_slow_disk_is_fast_again_after_enough_fast_writes() -> None:
    assert not is_fast_after(*FAST, 0.05)
    assert not is_fast_after(*FAST, *[0.005] * 10)
    assert is_fast_after(*[0.05] * 1_000, *FAST)


def test_a_disk_that_has_stalled_is_never_fast_again() -> None:
    assert not is_fast_after(*FAST, 2.0, *FAST * 100)
