"""`Schedule`: each run time is claimed once, whatever the clocks and the definitions say."""

from liferaft.recipes.schedule import RUNS_KEPT, Definition, Run, Schedule, ScheduleStatus
from liferaft.testing.clock import ManualClock

YEAR = 365 * 24 * 3600


class Rig:
    """The schedule "s", which began with the definition "old" at the time 1000."""

    def __init__(self, worker_wall: float = 1000) -> None:
        self.clock = ManualClock(Schedule(), start_wall=1000)
        self.stub = self.clock.stub
        self.join("old", worker_wall)

    def join(self, key: str, worker_wall: float = YEAR) -> str:
        self.stub.join("s", Definition(key, "UTC", key), "w", worker_wall)
        return self.status.definition.key

    def claim(self, time_wall: int, worker: str = "w", key: str = "old") -> int:
        return self.stub.claim("s", key, Run(time_wall, worker, 0), time_wall + 60, []).token

    @property
    def status(self) -> ScheduleStatus:
        status = self.stub.status("s")
        assert status is not None
        return status

    @property
    def history(self) -> list[tuple[int, int, bool]]:
        return [(run.time_wall, run.until_wall, run.token > 0) for run in self.stub.runs("s")]


def skipped(*times: int) -> list[Run]:
    return [Run(each, "w", 0, "skipped: busy") for each in times]


def test_one_worker_gets_a_run_time_and_may_repeat_its_claim() -> None:
    rig = Rig()
    rig.clock.advance(60)

    assert [1, 0, 1] == [rig.claim(1060, worker) for worker in "aba"]
    assert 0 == rig.claim(1030, "b")


def test_a_worker_whose_clock_is_ahead_cannot_skip_the_coming_runs() -> None:
    rig = Rig(YEAR)
    rig.clock.advance(60)
    rig.stub.skip("s", "old", skipped(1060), 1120)
    rig.stub.note_skipped("s", "old", skipped(YEAR), YEAR + 60)

    assert (0, 1000, []) == (rig.claim(YEAR), rig.status.last_wall, rig.history)
    assert 1 == rig.claim(1060)


def test_only_the_last_runs_are_kept_with_their_results() -> None:
    rig = Rig(0)
    for time_wall in range(1, 50):
        rig.stub.finish("s", rig.claim(time_wall), "ok")

    assert ["ok"] * RUNS_KEPT == [run.result for run in rig.stub.runs("s")]
    assert [True, False] == [rig.stub.remove("s") for _ in range(2)]


def test_a_new_definition_begins_now_and_the_former_one_claims_nothing() -> None:
    rig = Rig()
    rig.stub.plan("s", "old", 1000, 1060)
    rig.clock.advance(100)

    assert "new" == rig.join("new")
    rig.clock.advance(60)
    assert [0, 0] == [rig.claim(1090, key="new"), rig.claim(1120, key="old")]
    assert [(1060, 1100, False)] == rig.history
    assert 1 == rig.claim(1150, key="new")


def test_an_older_definition_returns_only_if_the_newer_one_does_not_answer() -> None:
    rig = Rig()
    rig.join("new")
    for _ in range(3):
        assert ["new", "new"] == [rig.join("old"), rig.join("new")]
        rig.clock.advance(11)
    assert "new" == rig.join("old")
    rig.clock.advance(9)
    assert "new" == rig.join("old")
    rig.clock.advance(2)

    assert ("old", 1033) == (rig.join("old"), rig.status.last_wall)
    assert "new" == rig.join("new")


def test_the_question_of_a_worker_that_has_ended_is_forgotten() -> None:
    rig = Rig()
    rig.join("new")
    rig.join("old")
    rig.clock.advance(3600)

    assert "new" == rig.join("old")


def test_a_free_worker_can_claim_a_time_that_a_busy_one_has_noted() -> None:
    rig = Rig()
    rig.clock.advance(200)
    rig.stub.note_skipped("s", "old", skipped(1060, 1120), 1120 + 60)

    assert [] == rig.stub.note_skipped("s", "old", skipped(1060, 1120), 1120 + 60).skipped
    assert 1 == rig.claim(1120)
    assert [(1060, 0, False), (1120, 0, True)] == rig.history


def test_skipped_times_are_merged_and_push_no_run_out_of_the_history() -> None:
    rig = Rig(0)
    rig.claim(1)
    for time_wall in range(2, 100):
        rig.stub.note_skipped("s", "old", skipped(time_wall), time_wall + 60)

    assert [(1, 0, True), (2, 80, False), (81, 0, False)] == rig.history[:3]
    assert 21 == len(rig.history)


def test_a_schedule_is_overdue_until_a_free_worker_has_dealt_with_its_run_time() -> None:
    rig = Rig()
    rig.stub.plan("s", "old", 1000, 1060)
    rig.stub.plan("s", "old", 900, 960)
    rig.clock.advance(61)
    assert (1060, False) == (rig.status.next_wall, rig.status.is_overdue)
    rig.clock.advance(100)
    rig.stub.note_skipped("s", "old", skipped(1060), 1060 + 60)
    assert (1060, True) == (rig.status.next_wall, rig.status.is_overdue)
    rig.stub.skip("s", "old", skipped(1060), 5000)

    assert (5000, False, 0) == (rig.status.next_wall, rig.status.is_overdue, rig.claim(1060))


def test_a_change_of_the_definition_invents_no_run_time_after_the_skipped_ones() -> None:
    rig = Rig()
    rig.clock.advance(60)
    rig.claim(1060)
    rig.clock.advance(100)
    rig.stub.note_skipped("s", "old", skipped(1120), 1180)
    rig.join("new")

    assert [(1060, 0, True), (1120, 0, False)] == rig.history


def test_the_overdue_schedules_are_a_metric() -> None:
    rig = Rig()
    rig.clock.advance(60)
    rig.claim(1060)
    counts = []
    for seconds in (64, 2):
        rig.clock.advance(seconds)
        counts += [each.value for each in rig.clock.gauges()]

    assert [0, 1] == counts
