"""What the status of the store tells about deleted actors, and to clients without `admin`."""

import pytest

from liferaft.actors.mail import Declined, Failed, MailEffects, Raised, Response
from liferaft.actors.store.details import without_traceback
from liferaft.levels import STRICT_LEVEL
from tests.actors.store_bench import Bench, Hand, mail, report


def with_failed_call(error: str = "KeyError: 'card'") -> tuple[Bench, Hand]:
    bench = Bench()
    worker = Hand(bench)
    worker.run("alice")
    bench.submit(mail("alice"))
    worker.commit(report(worker.turn(), Failed, error=error, traceback="line 7"))
    return bench, worker


def last_failure(bench: Bench) -> tuple[str, str, str]:
    failure = bench.stats.last_failure
    assert failure is not None
    return failure.key, failure.error, failure.traceback


@pytest.mark.parametrize(
    ("error", "rest"), [("KeyError: 'card'", "KeyError"), ("A['alice'].m: too large", "")]
)
def test_only_the_class_of_the_error_outlasts_a_deletion(error: str, rest: str) -> None:
    bench, _ = with_failed_call(error)
    assert ("alice", error, "line 7") == last_failure(bench)

    bench.store.delete("A/alice")

    assert ("", rest, "") == last_failure(bench)


def test_the_failure_of_an_actor_that_has_deleted_itself_is_hidden() -> None:
    bench, worker = with_failed_call()

    worker.run("alice", state=None, effects=MailEffects(is_deleted=True))

    assert ("", "KeyError", "") == last_failure(bench)


def test_a_method_that_outlasts_its_actor_has_no_key() -> None:
    bench, worker = with_failed_call()
    bench.submit(mail("alice"))
    worker.turn()
    assert ["alice"] == [each.key for each in bench.store.status().running]

    bench.store.delete("A/alice")

    assert [""] == [each.key for each in bench.store.status().running]


def test_tracebacks_are_hidden_from_a_client_that_may_not_read_them() -> None:
    bench, worker = with_failed_call()
    bench.submit(mail("alice", "message"))
    worker.commit(report(worker.turn(), Declined, error="KeyError", traceback="line 8"))
    assert ["line 8"] == [each.traceback for each in bench.store.dead_letters("A")]

    bench.clock._queries.shows_tracebacks = lambda: False

    assert "role admin" in last_failure(bench)[2]
    assert "role admin" in bench.store.dead_letters("A")[0].traceback


@pytest.mark.parametrize("deletes_itself", [False, True])
def test_a_new_actor_with_the_same_key_does_not_bring_the_failure_back(deletes_itself):
    bench, worker = with_failed_call()
    if deletes_itself:
        worker.run("alice", state=None, effects=MailEffects(is_deleted=True))
    else:
        bench.store.delete("A/alice")

    worker.run("alice")

    assert ("", "KeyError", "") == last_failure(bench)


def test_the_failure_of_a_first_call_is_shown_until_its_key_is_deleted():
    bench = Bench()
    worker = Hand(bench)
    bench.submit(mail("alice"))
    worker.commit(report(worker.turn(), Failed, error="KeyError: 'card'", traceback="line 7"))
    bench.store.delete("A/bob")
    assert ("alice", "KeyError: 'card'", "line 7") == last_failure(bench)

    bench.store.delete("A/alice")

    assert ("", "KeyError", "") == last_failure(bench)


def test_older_rules_keep_the_failure_of_a_deleted_actor_but_do_not_show_it():
    bench = Bench()
    bench.clock._commands.rules = STRICT_LEVEL
    worker = Hand(bench)
    bench.submit(mail("alice"))
    worker.commit(report(worker.turn(), Failed, error="KeyError: 'card'", traceback="line 7"))

    bench.store.delete("A/alice")

    assert "alice" == bench.instance._direct_reader().usage.classes["A"].recent.last_failure.key
    assert ("", "KeyError", "") == last_failure(bench)


def test_an_invalid_answer_of_a_worker_does_not_fail_the_other_answers():
    response = Response(1, Raised(b"\xc1"))

    assert response is without_traceback(response)
