"""The store loses no acknowledged mail, and runs none that was cancelled."""

import pytest

from liferaft import BadInput
from liferaft.actors.mail import Failed, GivenBack, MailEffects, MailRequest, Slots
from liferaft.actors.status import Deleted
from liferaft.actors.store import failed, mailboxes
from tests.actors.store_bench import Bench, Hand, kinds, mail, methods, report, timer
from tools.sim.checks.actors import check_store

DELETION = MailEffects(is_deleted=True)


@pytest.fixture
def impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(failed, "ATTEMPTS_MAX", 1)


def test_a_timer_runs_between_the_mail_before_and_after_its_due_time(bench: Bench) -> None:
    first = Hand(bench)
    first.run(effects=timer(10))
    first.die()
    bench.submit(mail(method="in time"))
    bench.advance(10)
    bench.submit(mail(method="too late"))
    worker = Hand(bench)

    order = []
    while turns := worker.turns():
        order.append(methods(turns[0]))
        worker.commit(report(turns[0]))

    assert [["in time"], ["later"], ["too late"]] == order


def test_all_mail_of_an_actor_that_deletes_itself_runs_on_a_new_one(bench: Bench) -> None:
    worker = Hand(bench)
    worker.run(effects=timer(1))
    worker.run(outcome=Failed)
    bench.submit(mail(method="delete"), mail(method="same turn"))
    turn = worker.turn()
    bench.submit(mail(kind="message", method="waiting"))
    worker.slots = 0
    worker.commit(report(turn, effects=DELETION), report(turn, place=1, state=b"of the old actor"))
    bench.advance(3)
    worker.slots = 1
    worker.commit()

    order: list[str] = []
    while turns := worker.turns():
        assert (None, ()) == (turns[0].state, turns[0].timers)
        order += methods(turns[0])
        worker.commit(*(report(turns[0], place=n) for n in range(len(turns[0].mails))))
    assert ["same turn", "waiting", "m"] == order


@pytest.mark.usefixtures("impatient")
def test_an_actor_that_deletes_itself_keeps_dead_messages_but_no_dead_timers(bench: Bench) -> None:
    worker = Hand(bench)
    worker.run(effects=timer(0))
    worker.commit(report(worker.turn(), Failed))
    worker.run(outcome=Failed)
    worker.run(effects=DELETION)

    assert ["message"] == [each.mail.kind for each in bench.store.dead_letters("A")]


@pytest.mark.usefixtures("impatient")
@pytest.mark.parametrize("is_retried_first", [False, True])
def test_a_dead_timer_that_is_cancelled_never_runs(bench: Bench, is_retried_first: bool) -> None:
    worker = Hand(bench)
    worker.run(effects=timer(0))
    worker.commit(report(worker.turn(), Failed))
    bench.submit(mail())
    turn = worker.turn()
    (dead,) = turn.timers
    if is_retried_first:
        assert 1 == bench.store.remove_dead("A", 0, None, True)[0]
    worker.commit(report(turn, effects=MailEffects(cancelled=(dead.call_id,))))

    assert 0 == bench.store.remove_dead("A", 0, None, True)[0]
    bench.advance(1)
    assert [] == worker.turns()


def test_a_withdrawn_call_of_a_turn_is_named_to_its_worker_and_then_late(bench: Bench) -> None:
    bench.submit(mail(), second := mail(time_left=99.0))
    worker = Hand(bench)
    turn = worker.turn()
    bench.withdraw(second)

    assert (turn.mails[1].call_id,) == bench.store.commit(worker.id, Slots(1, 1), []).withdrawn
    worker.commit(report(turn), GivenBack(turn.number))
    assert [0] == [each.time_left for each in worker.turn().mails]


def test_a_message_cannot_be_withdrawn(bench: Bench) -> None:
    bench.submit(message := mail(kind="message"))
    bench.withdraw(message)

    assert 1 == bench.stats.mails


def test_a_deletion_from_outside_counts_what_it_drops(bench: Bench) -> None:
    worker = Hand(bench)
    worker.run(effects=timer(5))
    for _ in range(300):
        worker.run(outcome=Failed)
    bench.submit(mail(), mail(kind="message"))

    assert Deleted(actors=1, timers=1, mails=2, failed=300) == bench.store.delete("A/a")
    assert not bench.store.delete("A/a")


@pytest.mark.parametrize("unsorted_max", [0, 1, 100])
def test_the_keys_can_include_those_that_have_only_mail(
    bench: Bench, unsorted_max: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mailboxes, "_UNSORTED_MAX", unsorted_max)
    worker = Hand(bench)
    worker.run("state")
    worker.run("failed", outcome=Failed)
    worker.run("deleted")
    bench.submit(mail("deleted"), mail("deleted"))
    worker.commit(report(worker.turn(), effects=DELETION))
    bench.submit(mail("state"), mail("new"), mail("read", "query"))
    bench.submit(MailRequest(0, "message", "B/other", "m"))

    assert ["state"] == bench.store.keys("A")
    assert ["deleted", "failed", "new", "state"] == bench.store.keys("A", with_mail=True)
    assert ["new", "state"] == bench.store.keys("A", after_key="failed", with_mail=True)
    check_store("n1", bench.instance)


def test_deleting_a_class_without_a_worker_frees_its_name(bench: Bench) -> None:
    worker = Hand(bench)
    worker.run(effects=timer(99))
    with pytest.raises(BadInput, match="Stop the workers"):
        bench.store.delete_class("A")
    worker.die()
    bench.submit(*(mail(str(n), "message") for n in range(200)), mail(kind="query"))

    total = sum(iter(lambda: bench.store.delete_class("A"), None), Deleted())

    assert (Deleted(actors=1, timers=1, mails=201), ["deleted"]) == (total, kinds(bench.answers()))
    assert (None, 0) == (bench.store.description("A"), bench.store.quota().used_bytes)
    check_store("n1", bench.instance)
