"""`JobQueue`: order, attempts, dead letters, keys and tickets."""

from typing import Any

import pytest

import liferaft
from liferaft.errors import BadInput
from liferaft.levels import FIRST_LEVEL, NEXT_JOB_LEVEL, STRICT_LEVEL
from liferaft.recipes import JobLost
from liferaft.recipes.queue import DEAD_SECONDS, KEY_SECONDS, Job, JobQueue
from liferaft.replicated.state.digest import encoded_state
from liferaft.testing.clock import ManualClock
from tests.recipes.harness import BAD_SECONDS, refused


class Lab:
    def __init__(self) -> None:
        self.object = JobQueue()
        self.clock = ManualClock(self.object)
        self.stub = self.clock.stub

    def take(self) -> Job:
        job = self.stub.take("q", 10)
        assert isinstance(job, Job)
        return job

    def use_rules(self, level: int) -> None:
        self.clock._commands.rules = self.clock._queries.rules = level

    def ticket(self) -> int:
        ticket = self.stub.take("q", 10, wait=30)
        assert isinstance(ticket, int)
        return ticket

    def is_called(self, ticket: int) -> bool:
        try:
            self.stub.called("q", ticket)
        except liferaft.NotYet:
            return False
        return True


@pytest.fixture
def lab() -> Lab:
    return Lab()


def test_jobs_are_taken_by_priority_then_by_age_and_not_before_their_delay(lab: Lab) -> None:
    lab.stub.put("other", b"x", priority=9)
    lab.stub.put("q", b"late", priority=9, delay=5)
    for body, priority in (("a", 0), ("b", -1), ("c", 1), ("d", 0)):
        lab.stub.put("q", body.encode(), priority)
    assert b"cadb" == b"".join(lab.take().data for _ in range(4))
    lab.clock.advance(4.9)
    assert 0 == lab.stub.take("q", 10)
    lab.clock.advance(0.1)

    assert b"late" == lab.take().data


def test_a_job_returns_when_it_is_not_extended_and_the_old_worker_has_lost_it(lab: Lab) -> None:
    lab.stub.put("q", b"a", backoff=0)
    first = lab.take()
    lab.clock.advance(9)
    lab.stub.extend(first.id, first.token, 10)
    lab.clock.advance(9)
    assert 0 == lab.stub.take("q", 10)
    lab.clock.advance(1.1)
    second = lab.take()

    assert (2, True) == (second.attempt, second.token > first.token)
    with refused(lab.object, JobLost):
        lab.stub.extend(first.id, first.token, 10)
    with refused(lab.object, JobLost):
        lab.stub.complete(first.id, first.token)


def test_one_command_completes_a_job_and_takes_the_next(lab: Lab) -> None:
    lab.stub.put("q", b"a")
    lab.stub.put("q", b"b")
    first = lab.take()
    second = lab.stub.complete_and_take(first.id, first.token, "q", 10)

    assert (b"b", "running", 1) == (second.data, second.state, second.attempt)
    assert 0 == lab.stub.complete_and_take(second.id, second.token, "q", 10)
    assert [] == lab.stub.queues()


def test_a_failed_command_neither_completes_a_job_nor_takes_one(lab: Lab) -> None:
    lab.stub.put("q", b"a")
    lab.stub.put("q", b"b")
    job = lab.take()

    with refused(lab.object, JobLost):
        lab.stub.complete_and_take(job.id, job.token + 1, "q", 10)
    with refused(lab.object, BadInput):
        lab.stub.complete_and_take(job.id, job.token, "", 10)
    with refused(lab.object, BadInput):
        lab.stub.complete_and_take(job.id, job.token, "q", 0)


def test_the_next_job_is_offered_only_if_all_nodes_know_the_command(lab: Lab) -> None:
    lab.stub.put("q", b"a")
    job = lab.take()
    lab.use_rules(NEXT_JOB_LEVEL - 1)

    assert not lab.stub.offers_next_job()
    with refused(lab.object, BadInput, "upgrade liferaft"):
        lab.stub.complete_and_take(job.id, job.token, "q", 10)
    lab.use_rules(NEXT_JOB_LEVEL)
    assert lab.stub.offers_next_job()


def test_the_back_off_doubles_and_the_last_failure_makes_a_dead_letter(lab: Lab) -> None:
    job_id, _ = lab.stub.put("q", b"a", attempts=3, backoff=2)
    for pause in (2, 4):
        lab.stub.fail(job_id, lab.take().token, "no")
        lab.clock.advance(pause - 0.5)
        assert 1 == lab.stub.counts("q").delayed
        lab.clock.advance(0.5 + pause / 4)
    lab.stub.fail(job_id, lab.take().token, "the last error", "x" * 5000 + "line 7")
    (dead,) = lab.stub.jobs("q", "dead")

    assert ("the last error", "x" * 3994 + "line 7") == (dead.error, dead.traceback)
    assert [False, True] == [lab.stub.retry(queue, job_id) for queue in ("other", "q")]
    assert 1 == lab.take().attempt


def test_jobs_of_one_dead_worker_return_separately_and_as_suspects(lab: Lab) -> None:
    for body in "abcd":
        lab.stub.put("q", body.encode(), backoff=100)
        lab.take()
    lab.clock.advance(10)
    delayed = lab.stub.jobs("q", "delayed")

    assert 4 == len({job.due for job in delayed if job.is_suspect})


def test_a_job_stays_a_suspect_until_a_worker_has_survived_it(lab: Lab) -> None:
    job_id, _ = lab.stub.put("q", b"a", backoff=0)
    assert not lab.take().is_suspect
    lab.clock.advance(10.1)
    lab.stub.give_back(job_id, lab.take().token)
    suspect = lab.take()
    lab.stub.fail(job_id, suspect.token, "no")
    lab.clock.advance(0.1)

    assert (True, False) == (suspect.is_suspect, lab.take().is_suspect)


def test_a_pause_keeps_a_job_from_other_workers(lab: Lab) -> None:
    job_id, _ = lab.stub.put("q", b"a", backoff=0)
    lab.stub.give_back(job_id, lab.take().token, pause=3)
    lab.clock.advance(2.9)
    assert 0 == lab.stub.take("q", 10)
    lab.clock.advance(0.2)
    lab.stub.fail(job_id, lab.take().token, "no", pause=3)
    lab.clock.advance(2.9)
    assert 0 == lab.stub.take("q", 10)
    lab.clock.advance(0.2)

    assert 2 == lab.take().attempt


def test_a_job_that_is_given_back_keeps_its_attempts(lab: Lab) -> None:
    job_id, _ = lab.stub.put("q", b"a", attempts=1)
    lab.stub.give_back(job_id, lab.take().token)

    assert 1 == lab.take().attempt


def test_a_key_adds_a_job_once_and_expires(lab: Lab) -> None:
    job_id, _ = lab.stub.put("q", b"a", key="order 7")
    lab.stub.complete(job_id, lab.take().token)
    assert (job_id, False) == lab.stub.put("q", b"a", key="order 7")
    assert [] == lab.stub.queues()
    lab.clock.advance(KEY_SECONDS + 1)
    assert (job_id + 1, True) == lab.stub.put("q", b"a", key="order 7", attempts=1)
    lab.take()
    lab.clock.advance(KEY_SECONDS + 11)
    assert lab.stub.drop("q", job_id + 1)

    lab.object._last_id = lab.object._last_number = 0
    lab.object._activity.clear()  # It never expires, but has a limit.
    assert encoded_state("", JobQueue()) == encoded_state("", lab.object)


@pytest.mark.parametrize("ending", ["complete", "give_back", "fail", "die"])
def test_a_unique_key_is_free_from_the_first_attempt_on(lab: Lab, ending: str) -> None:
    first, _ = lab.stub.put("q", b"a", delay=1, unique="u", attempts=1 if ending == "die" else 5)
    assert (first, False) == lab.stub.put("q", b"b", unique="u")
    assert lab.stub.put("other", b"b", unique="u")[1]
    lab.clock.advance(1)
    assert (first, False) == lab.stub.put("q", b"b", unique="u")
    token = lab.take().token
    second, is_added = lab.stub.put("q", b"b", unique="u")
    assert is_added
    if ending in ("fail", "die"):
        lab.stub.fail(first, token, "no")
        lab.stub.retry("q", first)
    else:
        getattr(lab.stub, ending)(first, token)

    # The first job neither takes the key back, nor frees it for the second.
    assert (second, False) == lab.stub.put("q", b"c", unique="u")
    lab.stub.delete("q", first)
    assert (second, False) == lab.stub.put("q", b"c", unique="u")
    lab.stub.delete("q", second)
    assert lab.stub.put("q", b"c", unique="u")[1]


def test_a_put_that_met_a_unique_key_can_be_repeated_with_its_key(lab: Lab) -> None:
    first, _ = lab.stub.put("q", b"a", key="one", unique="u")
    assert (first, False) == lab.stub.put("q", b"a", key="two", unique="u")
    lab.stub.complete(first, lab.take().token)

    assert (first, False) == lab.stub.put("q", b"a", key="two", unique="u")
    lab.clock.advance(KEY_SECONDS + 1)
    lab.object._last_id = lab.object._last_number = 0
    lab.object._activity.clear()
    assert encoded_state("", JobQueue()) == encoded_state("", lab.object)


def kill_ready_jobs(lab: Lab, queue: str = "q") -> None:
    while isinstance(job := lab.stub.take(queue, 10), Job):
        lab.stub.fail(job.id, job.token, "no")


@pytest.mark.parametrize("is_reported", [True, False])
def test_a_dead_letter_stays_without_a_timer(lab: Lab, is_reported: bool) -> None:
    job_id, _ = lab.stub.put("q", b"a", attempts=1)
    token = lab.take().token
    if is_reported:
        lab.stub.fail(job_id, token, "no")
    lab.clock.advance(11)
    assert 0 == lab.clock.pending_timers
    lab.clock.advance(100 * DEAD_SECONDS)

    assert lab.stub.retry("q", job_id)


def test_a_dead_letter_holds_neither_its_key_nor_its_unique_key(lab: Lab) -> None:
    lab.stub.put("q", b"a", attempts=1, key="k", unique="u")
    kill_ready_jobs(lab)
    assert lab.stub.put("q", b"a", unique="u")[1]
    lab.clock.advance(KEY_SECONDS + 1)

    assert lab.stub.put("q", b"a", key="k")[1]


def test_the_first_rules_delete_a_dead_letter_after_a_week(lab: Lab) -> None:
    lab.use_rules(FIRST_LEVEL)
    lab.stub.put("q", b"a", attempts=1)
    kill_ready_jobs(lab)
    lab.clock.advance(DEAD_SECONDS - 1)
    assert 1 == lab.stub.counts("q").dead
    lab.clock.advance(2)

    assert [] == lab.stub.queues()


def test_dead_letters_of_the_first_rules_stay_after_the_switch(lab: Lab) -> None:
    lab.use_rules(FIRST_LEVEL)
    for _ in range(250):
        lab.stub.put("q", b"a", attempts=1)
    kill_ready_jobs(lab)
    lab.clock.advance(DEAD_SECONDS - 1)
    lab.use_rules(STRICT_LEVEL)
    lab.clock.advance(2)
    assert 0 == lab.clock.pending_timers
    lab.clock.advance(100 * DEAD_SECONDS)

    assert [100, 100, 50] == [lab.stub.drop_dead("q")[0] for _ in range(3)]
    assert 0 == lab.stub.quota().used_bytes


@pytest.mark.parametrize("count", [0, 3, pytest.param(1500, marks=pytest.mark.slow)])
def test_the_usage_of_dead_letters_covers_all_queues_and_no_other_job(lab: Lab, count: int) -> None:
    for queue, data in (("a", b""), ("b", bytes(5000))):
        for _ in range(count // 3):
            lab.stub.put(queue, data, attempts=1)
        for _ in range(count // 3 if data else 0):
            lab.stub.put(queue, b"", attempts=1)
        kill_ready_jobs(lab, queue)
    used_bytes = lab.stub.quota().used_bytes
    lab.stub.put("a", bytes(200_000))

    assert (count, pytest.approx(used_bytes, rel=0.01)) == lab.stub.dead_usage()


def test_all_dead_letters_are_retried_in_slices_and_once_although_they_die_again(lab: Lab) -> None:
    for number in range(250):
        lab.stub.put("q", b"", priority=number % 3, attempts=1)
    kill_ready_jobs(lab)
    counts, last_token = [], 0
    for _ in range(4):
        count, last_token = lab.stub.retry_dead("q", last_token)
        counts.append((count, lab.stub.counts("q").ready))
        kill_ready_jobs(lab)

    assert [(100, 100), (100, 100), (50, 50), (0, 0)] == counts


def test_deleting_all_dead_letters_leaves_other_jobs_and_other_queues(lab: Lab) -> None:
    for queue in ("p", "q", "qq"):
        lab.stub.put(queue, b"", attempts=1)
        kill_ready_jobs(lab, queue)
    alive, _ = lab.stub.put("q", b"")

    assert [1, 0] == [lab.stub.drop_dead("q")[0] for _ in range(2)]
    assert [(0, 1), (1, 0), (0, 1)] == [(each.ready, each.dead) for each in lab.stub.queues()]
    assert [True, False] == [lab.stub.job(queue, alive) is not None for queue in ("q", "p")]


def test_the_status_has_the_size_and_the_retried_jobs_of_each_queue(lab: Lab) -> None:
    def stats() -> tuple[int, int]:
        (found,) = (each for each in lab.stub.status() if each.counts.queue == "q")
        return found.retrying, found.attempts

    lab.stub.put("other", b"x" * 5000)
    job_id, _ = lab.stub.put("q", b"a", attempts=2)
    token = lab.take().token
    assert (0, 1) == stats()
    lab.stub.fail(job_id, token, "error")
    assert (1, 1) == stats()
    lab.clock.advance(2)
    token = lab.take().token
    assert (1, 2) == stats()
    lab.stub.fail(job_id, token, "error", "traceback")
    assert (0, 2) == stats()
    assert lab.stub.quota().used_bytes == sum(each.size_bytes for each in lab.stub.status())

    lab.stub.drop_dead("q")
    assert 0 == lab.stub.status()[0].size_bytes


def test_an_empty_queue_is_in_the_status_while_it_has_workers(lab: Lab) -> None:
    job_id, _ = lab.stub.put("q", b"a")
    lab.stub.complete(job_id, lab.take().token)
    assert [1] == [each.workers for each in lab.stub.status()]
    lab.clock.advance(59)
    assert [0] == [each.workers for each in lab.stub.status()]
    lab.clock.advance(2)
    assert [] == lab.stub.status()

    lab.ticket()
    lab.ticket()
    assert [2] == [each.workers for each in lab.stub.status()]


def test_the_stats_of_empty_queues_need_limited_memory(lab: Lab) -> None:
    for number in range(150):
        job_id, _ = lab.stub.put(str(number), b"")
        job = lab.stub.take(str(number), 10)
        assert isinstance(job, Job)
        lab.stub.complete(job_id, job.token)

    assert 100 == len(lab.object._activity)
    assert [] == lab.object._totals


def test_a_job_calls_one_ticket_and_more_only_if_that_worker_does_not_come(lab: Lab) -> None:
    tickets = [lab.ticket() for _ in range(6)]
    lab.stub.put("q", b"a")
    assert 1 == sum(map(lab.is_called, tickets))
    lab.clock.advance(0.3)
    assert 3 == sum(map(lab.is_called, tickets))
    lab.take()
    lab.clock.advance(5)

    assert 3 == lab.stub.counts("q").idle_workers


def test_many_due_jobs_become_ready_in_slices_and_are_listed_in_pages(lab: Lab) -> None:
    for number in range(250):
        lab.stub.put("q", b"", priority=number % 2, delay=1)
    lab.clock.advance(1)
    assert 100 == lab.stub.counts("q").ready
    lab.clock.advance(1)
    listed: list[Job] = []
    while page := lab.stub.jobs(
        "q", "ready", (listed[-1].priority, listed[-1].id) if listed else None
    ):
        listed += page

    assert [job.id for job in listed] == [lab.take().id for _ in range(250)]


@pytest.mark.parametrize(
    "arguments",
    [
        {"queue": ""},
        {"data": b"x" * 300_000},
        {"key": ""},
        {"unique": ""},
        {"attempts": 0},
        {"priority": 2**63},
        *({name: bad} for name in ("delay", "backoff") for bad in BAD_SECONDS),
    ],
    ids=lambda each: next(iter(each)),
)
def test_a_bad_job_is_refused(lab: Lab, arguments: dict[str, Any]) -> None:
    with refused(lab.object, BadInput):
        lab.stub.put(**{"queue": "q", "data": b""} | arguments)
