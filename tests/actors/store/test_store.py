"""The store of actors, with clients and workers that the tests play by hand."""

from collections import Counter
from contextlib import suppress
from random import Random

import pytest

from liferaft import BadInput, LimitReached, NotYet
from liferaft.actors.mail import (
    Declined,
    Done,
    Failed,
    GivenBack,
    Interrupted,
    Late,
    MailEffects,
    MailError,
    MailRequest,
    NoState,
    Raised,
    Request,
    Result,
    Revised,
    Stored,
    Stuck,
    Turn,
    Unfit,
)
from liferaft.actors.store import admission, clients
from liferaft.errors import ConfigurationError
from liferaft.recipes import Lost
from liferaft.replicated.hosted_object import GAUGES_MAX
from liferaft.replicated.machine import ReplicatedMachine
from tests.actors.store_bench import Bench, Hand, kinds, mail, methods, report, sent, timer, wait
from tools.sim.checks.actors import check_store, unfinished_work


def test_a_repeated_batch_adds_no_mail(bench: Bench) -> None:
    worker, requests = Hand(bench), list[Request]([mail()])
    bench.store.submit(bench.client, 1, 0, requests)
    worker.commit(report(worker.turn()))
    bench.store.submit(bench.client, 1, 0, requests)

    assert [] == worker.turns()


def test_a_repeated_commit_does_not_answer_the_next_call(bench: Bench) -> None:
    bench.submit(mail(), mail())
    worker = Hand(bench)
    first = report(worker.turn(), answer=Result(b"first"))
    worker.commit(first)
    worker.commit(first)

    assert [Result(b"first")] == bench.answers()


def test_a_worker_cannot_commit_a_turn_that_has_moved(bench: Bench) -> None:
    bench.submit(mail())
    paused = Hand(bench)
    late = report(paused.turn(), state=b"late")
    paused.die()
    other = Hand(bench)

    with pytest.raises(Lost):
        paused.commit(late)
    other.commit(late)
    Hand(bench).commit(report(other.turn(), state=b"not its turn"))

    assert ([], []) == (bench.store.keys("A"), bench.answers())


def test_a_restore_ends_the_workers_and_clients_of_the_backup(bench: Bench) -> None:
    bench.submit(mail(), mail())
    worker = Hand(bench)
    turn = worker.turn()
    bench.restore()

    # This state contains the first mail, which the restored store would run again.
    with pytest.raises(Lost):
        worker.commit(report(turn, place=1, state=b"both"))
    with pytest.raises(Lost):
        bench.submit(mail())


def test_a_revision_from_after_the_backup_is_not_given_out_again() -> None:
    def revision_of(bench: Bench, state: bytes) -> int | None:
        bench.client = bench.store.add_client()
        worker = Hand(bench)
        worker.run(state=state)
        bench.submit(mail(kind="query"))
        worker.commit(report(worker.turn()))
        return bench.store.answers(bench.client, 0)[0].revision

    restored = Bench()
    restored.restore()

    assert revision_of(Bench(), b"lost") != revision_of(restored, b"other")


def test_after_a_crash_a_turn_has_one_mail(bench: Bench) -> None:
    bench.submit(mail(method="first"), mail(method="second"), mail(method="third"))
    Hand(bench).die()
    worker = Hand(bench)

    for method in ("first", "second", "third"):
        turn = worker.turn()
        assert [method] == methods(turn)
        worker.commit(report(turn))


def test_a_mail_that_has_killed_five_workers_is_a_dead_letter(bench: Bench) -> None:
    bench.submit(mail(method="poison"), mail(method="innocent"))
    for _ in range(5):
        assert [] == bench.store.dead_letters("A")
        Hand(bench).die()

    assert ["poison"] == [each.mail.method for each in bench.store.dead_letters("A")]
    assert ["unknown"] == kinds(bench.answers())
    assert ["innocent"] == methods(Hand(bench).turn())


def test_a_poison_timer_costs_the_calls_of_its_actor_nothing(bench: Bench) -> None:
    worker = Hand(bench)
    worker.run(effects=timer(6))
    worker.die()
    bench.advance(1)
    bench.submit(mail(method="innocent"))
    for _ in range(5):
        worker = Hand(bench)
        assert ["later"] == methods(worker.turn())
        worker.die()

    assert ["later"] == [each.mail.method for each in bench.store.dead_letters("A")]
    assert ["innocent"] == methods(Hand(bench).turn())


def test_the_delay_of_a_timer_counts_from_the_commit(bench: Bench) -> None:
    worker = Hand(bench)
    bench.submit(mail())
    turn = worker.turn()
    bench.advance(30)
    worker.commit(report(turn, state=b"state", effects=timer(10)))

    bench.advance(9.9)
    assert [] == worker.turns()
    bench.advance(0.2)
    assert ["later"] == methods(worker.turn())


def test_a_timer_that_sets_itself_again_lets_the_mail_run(bench: Bench) -> None:
    worker = Hand(bench)
    worker.run(effects=timer(0))
    bench.submit(mail(method="call"))
    worker.commit(report(worker.turn(), effects=timer(0)))

    assert ["call"] == methods(worker.turn())


@pytest.mark.slow
def test_a_call_does_not_wait_behind_many_alarms(bench: Bench) -> None:
    worker = Hand(bench, slots=1)
    for key in map(str, range(600)):
        worker.run(key, effects=timer(1, key))
    bench.advance(2)
    assert len(bench.instance._mailboxes.by_key) < 260
    bench.submit(mail(method="call"))

    order: list[str] = []
    while turns := worker.turns():
        order += methods(turns[0])
        worker.commit(report(turns[0]))

    assert order.index("call") < 3
    assert 600 == order.count("later")


def test_an_old_worker_gets_no_actor_that_a_new_one_has_written(bench: Bench) -> None:
    new = Hand(bench, version=2)
    new.run()
    new.die()
    old, call = Hand(bench), mail("a")
    bench.submit(call, mail("b"))

    assert "A/b" == old.turn().actor
    bench.withdraw(call)
    assert "no worker runs A in version 2" in str(bench.answers())


def test_an_unfit_mail_fails_when_the_other_code_has_left(bench: Bench) -> None:
    old, new = Hand(bench), Hand(bench, slots=0, code="two")
    bench.submit(mail())
    old.commit(report(old.turn(), Unfit))
    assert ([], []) == (old.turns(), bench.answers())

    new.die()
    old.commit(report(old.turn(), Unfit, answer=MailError("state", "")))

    assert ["state"] == kinds(bench.answers())


def test_a_call_whose_worker_died_is_not_reported_as_never_begun(bench: Bench) -> None:
    bench.submit(call := mail())
    Hand(bench).die()
    bench.withdraw(call)

    assert ["timed_out"] == kinds(bench.answers())


def test_a_full_mailbox_refuses_only_its_own_mail(
    bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(admission, "MAILBOX_MAX", 2)

    assert ["overloaded"] == bench.submit(mail(), mail(), mail(), mail("b"), mail(kind="query"))
    assert 4 == bench.stats.mails


def test_a_full_quota_admits_queries_deletions_and_commits(bench: Bench) -> None:
    worker = Hand(bench)
    bench.submit(mail())
    turn = worker.turn()
    bench.store.set_quota(0)

    assert ["quota"] == bench.submit(mail("b"), mail("c", "query"))
    worker.commit(report(turn, state=b"state", effects=MailEffects((sent("d"),))))
    assert ["A/c", "A/d"] == [each.actor for each in worker.turns()]
    assert bench.store.delete("A/a")


def test_queries_have_a_limit_of_their_own(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(admission, "QUERY_BYTES_MAX", 1)

    assert ["overloaded"] == bench.submit(mail(kind="query"), mail(kind="query"))


def test_turns_and_their_pages_are_limited_in_bytes(bench: Bench) -> None:
    bench.submit(*(mail(key, arguments=bytes(2**20)) for key in "aaaab"))

    assert 2 == len(Hand(bench).turn().mails)


def test_a_silent_client_is_forgotten_with_its_answers_and_waits(bench: Bench) -> None:
    worker = Hand(bench)
    bench.submit(mail(), wait("b"))
    worker.commit(report(worker.turn(), answer=Result(b"never fetched")))
    assert b"never fetched" in bench.snapshot()
    bench.clock.advance(31)

    assert b"never fetched" not in bench.snapshot()
    assert b"A/b" not in bench.snapshot()
    with pytest.raises(Lost):
        bench.submit(mail())


def test_the_turn_of_a_stuck_method_moves_only_after_the_lease(bench: Bench) -> None:
    stuck, other = Hand(bench), Hand(bench)
    bench.submit(mail(method="hang"), mail(method="next"))
    stuck.commit(report(stuck.turn(), Stuck))
    bench.advance(8)
    assert ([], []) == (other.turns(), bench.answers())

    stuck.die()

    assert (["next"], [Raised(b"")]) == (methods(other.turn()), bench.answers())


def test_a_failed_message_is_overtaken_repeated_and_then_given_up(bench: Bench) -> None:
    worker = Hand(bench)
    bench.submit(mail(kind="message", method="bad"))
    worker.commit(report(first := worker.turn(), Failed))
    worker.run()
    ids = [first.mails[0].call_id]
    for _ in range(200):
        bench.advance(4)
        for turn in worker.turns():
            ids.append(turn.mails[0].call_id)
            worker.commit(report(turn, Failed, error="boom"))

    (letter,) = bench.store.dead_letters("A")
    assert ([letter.mail.call_id] * 10, "boom") == (ids, letter.mail.error)
    assert 1 == bench.store.remove_dead("A", 0, None, True)[0]
    assert ["bad"] == methods(worker.turn())


def test_a_deletion_refuses_the_running_method_and_waits_for_its_end(bench: Bench) -> None:
    worker = Hand(bench)
    worker.run(effects=timer(1))
    bench.submit(mail())
    turn = worker.turn()
    bench.submit(mail())

    assert bench.store.delete("A/a")
    assert ["unknown", "deleted"] == kinds(bench.answers())
    bench.submit(mail(method="new"))
    assert ([turn.number], []) == (worker.commit(), worker.turns())
    worker.commit(report(turn, state=b"revived"))
    turn = worker.turn()
    assert (None, (), ["new"]) == (turn.state, turn.timers, methods(turn))


@pytest.mark.slow
def test_no_failed_message_revives_a_deleted_actor(bench: Bench) -> None:
    worker = Hand(bench)
    for _ in range(600):
        worker.run(outcome=Failed)
    bench.advance(0.999)
    bench.store.delete("A/a")
    bench.clock.advance(3)

    assert ([], 0) == (worker.turns(), bench.store.quota().used_bytes)


@pytest.mark.slow
def test_a_deletion_in_progress_spares_the_failed_mail_of_a_new_actor(bench: Bench) -> None:
    worker = Hand(bench)
    for _ in range(600):
        worker.run(outcome=Failed)
    bench.store.delete("A/a")
    bench.submit(mail(kind="message", method="new"))
    worker.commit(report(worker.turn(), Declined))
    assert bench.stats.retrying, "the deletion is in progress"

    bench.store.remove_dead("A", 0, None, is_retried=True)

    assert ["new"] == methods(worker.turn())


def test_an_idempotency_key_outlives_its_actor_for_a_day(bench: Bench) -> None:
    def send(key: str) -> list[object]:
        bench.client = bench.store.add_client()
        return bench.submit(mail(key, "message", idempotency_key="event"))

    assert ([], []) == (send("a"), send("b"))
    bench.store.delete("A/a")
    bench.clock.advance(86_399)
    assert [Stored(is_new=False)] == send("a")
    bench.clock.advance(2)
    assert [] == send("a")


def test_a_query_reads_no_state_under_the_revision_of_a_missing_actor(bench: Bench) -> None:
    reader, writer = Hand(bench), Hand(bench)
    bench.submit(mail(kind="query"))
    writer.run()

    assert reader.turn().state is None


def test_timers_of_newer_actors_do_not_hold_back_the_others(bench: Bench) -> None:
    new = Hand(bench, version=2)
    for key in map(str, range(300)):
        new.run(key, effects=timer(6, key))
    new.die()
    bench.advance(2)
    old = Hand(bench)
    old.run(effects=timer(1))
    bench.advance(2)

    assert "A/a" == old.turn().actor


def test_a_poison_query_gets_an_error_that_ends_its_watch(bench: Bench) -> None:
    bench.submit(mail(kind="query"))
    for _ in range(5):
        Hand(bench).die()

    assert ["limit"] == kinds(bench.answers())


def test_a_wait_that_is_replaced_is_answered(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(clients, "WAITS_MAX", 1)

    assert ["limit"] == bench.submit(wait("a"), wait("a"), wait("b"))
    assert [Revised()] == bench.answers()


def test_a_worker_of_the_backup_gets_no_new_turn(bench: Bench) -> None:
    worker = Hand(bench)
    bench.restore()
    bench.client = bench.store.add_client()
    bench.submit(mail())

    assert [] == worker.turns()


def test_a_deletion_does_not_report_a_crashed_call_as_never_begun(bench: Bench) -> None:
    bench.submit(mail())
    Hand(bench).die()
    bench.store.delete("A/a")

    assert (["unknown"], 0) == (kinds(bench.answers()), bench.stats.mails)


def test_a_crashed_call_that_fits_no_other_worker_may_have_run(bench: Bench) -> None:
    bench.submit(mail())
    Hand(bench, code="new").die()
    old = Hand(bench)
    old.commit(report(old.turn(), Unfit, answer=MailError("state", "")))

    assert ["unknown"] == kinds(bench.answers())


def test_turns_go_to_the_least_busy_worker(bench: Bench) -> None:
    workers = [Hand(bench), Hand(bench)]
    bench.submit(*map(mail, "abc"))
    bench.submit(mail("d"))

    assert [2, 2] == [len(each.turns()) for each in workers]


def test_the_status_names_a_method_that_does_not_return(bench: Bench) -> None:
    Hand(bench, slots=1)
    bench.submit(mail("ann", method="hang"), mail("bob"))
    bench.advance(60)

    (running,) = bench.store.status().running
    assert ("ann", "hang", 60) == (running.key, running.method, running.seconds)
    assert 60 == bench.stats.waiting_seconds


@pytest.mark.parametrize(
    "bad",
    [mail(""), mail("k" * 257), mail(time_left=float("nan")), mail(arguments=bytes(2**20 + 1))],
)
def test_a_bad_request_changes_nothing(bench: Bench, bad: MailRequest) -> None:
    with pytest.raises(BadInput):
        bench.submit(mail(), bad)

    assert 0 == bench.store.quota().used_bytes


def test_unused_classes_make_space_for_new_ones(bench: Bench) -> None:
    requests = [MailRequest(n, "message", f"C{n}/a", "m") for n in range(81)]
    assert ["limit"] == bench.submit(*requests)
    assert len(bench.clock.gauges()) < GAUGES_MAX
    with pytest.raises(LimitReached):
        Hand(bench)

    bench.store.delete("C0/a")
    Hand(bench)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_any_order_of_commands_leaves_nothing_behind(seed: int, bench: Bench) -> None:
    draw, held, requests = Random(seed), list[tuple[Hand, Turn]](), list[Request]([wait()])
    outcomes = [Done, Done, Done, Failed, Unfit, NoState, Interrupted, Stuck, GivenBack, Late]
    for _ in range(1000):
        key, action = draw.choice("abc"), draw.random()
        held += [(each, turn) for each in bench.workers for turn in each.turns() if turn.mails]
        if action < 0.25:
            kind = draw.choice(["call", "query", "message", "wait"])
            requests.append(wait(key) if kind == "wait" else mail(key, kind))
            bench.submit(requests[-1])
        elif action < 0.3:
            bench.withdraw(requests[-1])
        elif action < 0.32:
            bench.store.delete(f"A/{key}")
        elif action < 0.36 and len(bench.workers) < 3:
            with suppress(ConfigurationError):  # New code with a lower version is refused.
                Hand(bench, 2, draw.choice([1, 2]), draw.choice("xy"))
        elif action < 0.38 and bench.workers:
            draw.choice(bench.workers).die()
        elif action < 0.45:
            bench.advance(draw.random())
        elif held:
            worker, turn = draw.choice(held[-8:])
            own = (sent(turn.actor[2:], draw.choice([0, 1])),) * (draw.random() < 0.5)
            effects = MailEffects((sent(key),), own, (), draw.random() < 0.1)
            fields = {} if turn.mails[0].kind == "query" else {"state": b"s", "effects": effects}
            with suppress(Lost):
                place = draw.randrange(len(turn.mails))
                worker.commit(report(turn, draw.choice(outcomes), place, **fields))
        bench.store.status()
        check_store("n1", bench.instance)
    ReplicatedMachine({"store": bench.instance})  # It writes a snapshot, and reads it back.

    bench.workers.clear()
    worker = Hand(bench, 100, version=2, code="last")
    for _ in range(200):
        bench.advance(4)
        while turns := worker.turns():
            worker.commit(
                *(report(each, place=n) for each in turns for n in range(len(each.mails)))
            )

    store, stats = bench.instance, bench.stats
    assert {} == unfinished_work(store)
    assert (0, 0) == (stats.mails, stats.retrying)
    answered = Counter(each.number for each in store._clients.by_id[bench.client].unread)
    mails = [each for each in requests if isinstance(each, MailRequest)]
    assert {1} == {answered[each.number] for each in mails if each.kind != "message"}


def test_a_change_wakes_many_clients_in_slices() -> None:
    bench = Bench()
    clients = [bench.store.add_client() for _ in range(50)]
    for client in clients:
        bench.store.submit(client, 1, 0, [wait()])

    Hand(bench).run()
    with pytest.raises(NotYet):
        bench.store.answers(clients[-1], 0)
    bench.advance(0.1)

    assert [Revised()] * 50 == [
        each.answer for one in clients for each in bench.store.answers(one, 0)
    ]


def test_a_waiting_query_follows_the_migration_of_its_actor(bench: Bench) -> None:
    old, new = Hand(bench, slots=0), Hand(bench, version=2, code="two")
    bench.submit(mail(kind="message"))
    turn, new.slots = new.turn(), 0
    new.commit()
    bench.submit(mail(kind="query"))
    new.commit(report(turn, state=b"version 2"))
    old.slots = 8
    old.commit()
    bench.advance(0.1)

    assert [] == old.turns()


def test_the_next_mail_of_a_migrated_actor_waits_for_new_code(bench: Bench) -> None:
    old, new = Hand(bench, slots=0), Hand(bench, version=2, code="two")
    bench.submit(mail(kind="message"))
    turn, new.slots, old.slots = new.turn(), 0, 8
    old.commit()
    bench.submit(mail(kind="message"))
    new.commit(report(turn, state=b"version 2"))

    assert [] == old.turns()
