"""`Schedule`: each run time is claimed once, whatever the clocks say."""

from liferaft.recipes import Schedule
from liferaft.recipes.schedule import RUNS_KEPT
from liferaft.testing.clock import ManualClock

YEAR = 365 * 24 * 3600


def test_one_worker_gets_a_run_time_and_may_repeat_its_claim() -> None:
    clock = ManualClock(Schedule(), start_wall=1000)
    clock.stub.join("s", 1000)
    clock.advance(60)

    assert [1, 0, 1] == [clock.stub.claim("s", 1060, worker).token for worker in "aba"]
    assert 0 == clock.stub.claim("s", 1030, "b").token


def test_a_worker_whose_clock_is_ahead_cannot_skip_the_coming_runs() -> None:
    clock = ManualClock(Schedule(), start_wall=1000)

    assert 1000 == clock.stub.join("s", YEAR)
    assert 0 == clock.stub.claim("s", YEAR, "ahead").token
    clock.advance(60)
    assert 1 == clock.stub.claim("s", 1060, "right").token


def test_only_the_last_runs_are_kept_with_their_results() -> None:
    clock = ManualClock(Schedule(), start_wall=1000)
    clock.stub.join("s", 0)
    for time_wall in range(1, 50):
        clock.stub.finish("s", clock.stub.claim("s", time_wall, "a").token, "ok")

    assert ["ok"] * RUNS_KEPT == [run.result for run in clock.stub.runs("s")]
    assert [True, False] == [clock.stub.remove("s") for _ in range(2)]
