"""The quotas of the recipes, and their gauges."""

import sys
from typing import Any

import pytest

from liferaft import RECIPES
from liferaft.errors import BadInput, QuotaExceeded
from liferaft.recipes import Delete, KeyValue, Put, Transaction
from liferaft.recipes.coordination import Coordination
from liferaft.recipes.counter import Counter
from liferaft.recipes.queue import KEY_SECONDS, JobQueue
from liferaft.recipes.quota import text_bytes
from liferaft.rpc.schema.interface import Interface
from liferaft.testing.clock import ManualClock
from liferaft.testing.sim.checks.violation import PropertyViolated
from tests.recipes.harness import refused
from tools.sim.checks.quotas import check_quotas


def close_quota(stub: Any) -> None:
    stub.set_quota(stub.quota().used_bytes)


@pytest.mark.parametrize("text", ["a" * 999, "é" * 999, "€" * 999, "a" * 998 + "😀"])
def test_a_text_counts_at_least_with_its_memory(text: str) -> None:
    cached_bytes = 0 if text.isascii() else len(text.encode())
    real_bytes = sys.getsizeof(text[:-1] + text[-1]) - sys.getsizeof("") + cached_bytes

    assert real_bytes <= text_bytes(text) < 1.5 * real_bytes


def test_the_default_quota_refuses_large_jobs_long_before_a_small_machine_is_full() -> None:
    body = b"x" * 250_000
    stub = ManualClock(JobQueue()).stub

    with pytest.raises(QuotaExceeded, match="liferaft quota JobQueue SIZE"):
        [stub.put("q", body) for _ in range(600)]


def test_each_command_that_sets_a_number_of_bytes_needs_the_role_admin() -> None:
    roles = {
        f"{name}.{method.name}": method.roles
        for name, cls in RECIPES.items()
        for method in Interface.of(cls).methods.values()
        if not method.is_query and any(each.endswith("_bytes") for each in method.arguments.names)
    }

    assert "KeyValue.keep_history" in roles
    assert {name: {"admin"} for name in roles} == roles


@pytest.mark.parametrize("limit_bytes", [-1, 2**63])
def test_an_impossible_quota_is_refused(limit_bytes: int) -> None:
    with refused(counter := Counter(), BadInput):
        counter.set_quota(limit_bytes)


def test_keys_count_without_their_jobs_and_the_error_names_them() -> None:
    stub = ManualClock(queue := JobQueue()).stub
    stub.delete("q", stub.put("q", b"done", key="first")[0])
    stub.put("q", b"waits", unique="u")
    close_quota(stub)

    with refused(queue, QuotaExceeded, "1 keys of the last 24 hours"):
        stub.put("q", b"again", key="second", unique="u")


def test_the_error_names_dead_letters_only_if_there_are_some() -> None:
    stub: Any = ManualClock(queue := JobQueue()).stub
    stub.put("q", b"fails", attempts=1)
    stub.put("q", b"waits")
    close_quota(stub)
    with refused(queue, QuotaExceeded, "Otherwise complete some of the 2 jobs"):
        stub.put("q", b"")
    job = stub.take("q", 10)
    stub.fail(job.id, job.token, "no")

    with refused(queue, QuotaExceeded, r"retry or drop the dead letters \(1 of the 2 jobs\)"):
        stub.put("q", b"")


def test_a_full_queue_refuses_only_new_jobs_and_gets_all_its_space_back() -> None:
    clock = ManualClock(queue := JobQueue())
    stub: Any = clock.stub
    stub.put("q", b"done", key="k")
    stub.put("q", b"fails", attempts=1)
    stub.put("q", b"times out", attempts=1, unique="u")
    close_quota(stub)
    with refused(queue, QuotaExceeded):
        stub.put("q", b"")
    stub.put("q", b"a repetition", key="k")

    stub.set_quota(0)
    done, failing, _ = (stub.take("q", 10) for _ in range(3))
    stub.complete(done.id, done.token)
    stub.fail(failing.id, failing.token, "e" * 1000, "traceback")
    assert ["e" * 100] == [job.error + job.traceback for job in stub.jobs("q", "dead")]
    assert stub.retry("q", failing.id)
    assert stub.delete("q", failing.id)
    clock.advance(KEY_SECONDS + 11)
    assert 1 == stub.drop_dead("q")[0]

    assert 0 == stub.quota().used_bytes


def test_an_error_and_its_traceback_count_for_the_quota() -> None:
    stub: Any = ManualClock(JobQueue()).stub
    stub.put("q", b"", attempts=1)
    job, before = stub.take("q", 10), stub.quota().used_bytes
    stub.fail(job.id, job.token, "e" * 400, "t" * 600)

    assert before + 1000 == stub.quota().used_bytes


def test_a_full_store_refuses_only_changes_that_make_it_larger() -> None:
    clock = ManualClock(store := KeyValue())
    stub = clock.stub
    stub.put(b"a", bytes(1000))
    stub.put(b"b", bytes(1000), stub.grant(5))
    close_quota(stub)
    for key, value in ((b"c", b""), (b"a", bytes(1001))):
        with refused(store, QuotaExceeded):
            stub.put(key, value)
    with refused(store, QuotaExceeded):
        stub.transact(Transaction([], [Delete(b"a"), Delete(b"a", b"b"), Put(b"c", bytes(1001))]))
    with refused(store, QuotaExceeded):
        stub.transact(Transaction([], [Put(b"a", None), Put(b"c", b"")]))

    stub.set_quota(0)
    stub.put(b"a", bytes(999))
    stub.transact(Transaction([], [Delete(b"a"), Put(b"c", bytes(999))]))
    stub.transact(Transaction([], [Put(b"c", None)]))
    stub.delete(b"c")
    clock.advance(6)

    assert 0 == stub.quota().used_bytes


def test_long_keys_count_for_the_size_of_the_history() -> None:
    stub = ManualClock(KeyValue()).stub
    stub.keep_history(size_bytes=10_000)
    for _ in range(100):
        stub.put(bytes(1000), b"")

    assert stub.status().oldest > 90


def test_a_full_counter_object_refuses_only_new_names() -> None:
    counter = Counter()
    counter.add("a")
    close_quota(counter)
    with refused(counter, QuotaExceeded):
        counter.add("b")

    assert (2, 2, 1) == (counter.add("a"), counter.set("a", 0), counter.add("b"))


def test_claims_and_their_values_have_a_quota() -> None:
    clock = ManualClock(coordination := Coordination())
    stub = clock.stub
    session = stub.open("owner", 5)
    token = stub.claim(session, 1, "name", value="abc")
    stub.claim(session, 2, "name")
    close_quota(stub)
    with refused(coordination, QuotaExceeded):
        stub.claim(session, 3, "other")
    with refused(coordination, QuotaExceeded):
        stub.proclaim(session, "name", token, "abcd")
    stub.proclaim(session, "name", token, "a")
    clock.advance(6)

    assert 0 == stub.quota().used_bytes


def test_the_simulator_detects_a_wrong_total() -> None:
    counter = Counter()
    counter.add("a")
    check_quotas("n1", {"Counter": counter})
    counter._quota.used_bytes -= 1

    with pytest.raises(PropertyViolated, match="Counter of n1 counts"):
        check_quotas("n1", {"Counter": counter})


def gauges(clock: ManualClock[JobQueue], name: str) -> dict[str, float]:
    found = (each for each in clock.gauges() if each.name == f"liferaft_{name}")
    return {" ".join(each.labels.values()): each.value for each in found}


def test_the_oldest_job_is_the_one_that_is_ready_for_the_longest_time() -> None:
    clock = ManualClock(JobQueue())
    clock.stub.put("q", b"delayed", delay=100)
    clock.advance(10)
    assert {"q": 0} == gauges(clock, "queue_oldest_job_seconds")
    clock.stub.put("q", b"unimportant", priority=-1)
    clock.advance(95)
    clock.stub.put("q", b"urgent", priority=1)
    assert {"q": pytest.approx(95)} == gauges(clock, "queue_oldest_job_seconds")
    clock.stub.delete("q", clock.stub.jobs("q", "ready")[-1].id)

    assert {"q": pytest.approx(5)} == gauges(clock, "queue_oldest_job_seconds")
    assert {"q ready": 2, "q delayed": 0, "q running": 0, "q dead": 0} == gauges(
        clock, "queue_jobs"
    )


def test_only_a_hundred_queues_have_metrics() -> None:
    clock = ManualClock(JobQueue())
    for number in range(130):
        clock.stub.put(f"q{number}", b"")

    assert 100 == len(gauges(clock, "queue_oldest_job_seconds"))
    assert {"": 30} == gauges(clock, "queue_unlisted_jobs")
