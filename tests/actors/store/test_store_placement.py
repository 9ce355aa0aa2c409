"""One bad worker or mail does not stop the others."""

import pytest

from liferaft import ConfigurationError
from liferaft.actors.mail import (
    ClassOutline,
    Failed,
    GivenBack,
    Interrupted,
    Late,
    NoState,
    Slots,
    Unfit,
    WorkerClass,
)
from liferaft.actors.status import ActorCode
from tests.actors.store_bench import Bench, Hand, kinds, mail, methods, report


def test_idle_workers_alternate(bench: Bench) -> None:
    workers = [Hand(bench) for _ in range(3)]

    for worker in 2 * workers:
        worker.run()


def test_a_worker_that_fails_at_once_gets_only_its_share(bench: Bench) -> None:
    broken, healthy = Hand(bench, 100), Hand(bench, 100)
    for key in range(20):
        bench.submit(mail(str(key)))
        broken.commit(*(report(turn, Failed) for turn in broken.turns()))
    assert 10 == len(healthy.turns())

    bench.advance(15)
    bench.submit(*map(mail, "abcde"))
    assert 5 == len(broken.turns())


def test_a_failed_message_is_repeated_on_another_worker_even_if_that_is_busier(
    bench: Bench,
) -> None:
    busy = Hand(bench)
    bench.submit(*map(mail, "xyz"))
    busy.turns()
    Hand(bench).run(outcome=Failed)
    bench.advance(2)

    assert [2] == [each.attempt for each in busy.turn().mails]


def test_a_failed_message_waits_only_briefly_for_a_full_worker(bench: Bench) -> None:
    Hand(bench, slots=1)
    bench.submit(mail("endless"))
    worker = Hand(bench)
    worker.run(outcome=Failed)
    bench.advance(4)
    assert [] == worker.turns()

    bench.advance(8)
    assert "A/a" == worker.turn().actor


def test_a_failed_message_does_not_wait_in_front_of_new_mail(bench: Bench) -> None:
    Hand(bench, slots=1)
    bench.submit(mail("endless"))
    worker = Hand(bench)
    worker.run(outcome=Failed)
    bench.advance(2)
    bench.submit(mail(method="new"))

    assert ["m", "new"] == methods(worker.turn())


def test_new_mail_does_not_wait_for_the_repetition_of_another_actor(bench: Bench) -> None:
    Hand(bench, slots=1)
    bench.submit(mail("endless"))
    worker = Hand(bench)
    worker.run("a", outcome=Failed)
    bench.advance(0.5)
    worker.run("b", outcome=Failed)
    bench.advance(2)
    assert [] == worker.turns()

    bench.submit(mail("b", method="new"))
    assert ["m", "new"] == methods(worker.turn())


def test_an_interruption_counts_as_an_attempt_but_not_as_a_lost_worker(bench: Bench) -> None:
    bench.submit(mail(kind="message"))
    worker = Hand(bench)
    for attempt in (1, 2, 3):
        turn = worker.turn()
        assert attempt == turn.mails[0].attempt
        worker.commit(report(turn, Interrupted))
    worker.die()
    assert [] == bench.store.status().failing

    for _ in range(4):
        Hand(bench).die()
    bench.store.remove_dead("A", 0, None, True)
    assert 1 == Hand(bench).turn().mails[0].attempt


@pytest.mark.parametrize(
    ("outcome", "kind"), [(Late, "timed_out"), (Unfit, "unknown"), (NoState, "unknown")]
)
def test_an_interrupted_call_is_never_reported_as_not_executed(
    bench: Bench, outcome: type, kind: str
) -> None:
    bench.submit(mail(time_left=1.0))
    worker = Hand(bench)
    worker.commit(report(worker.turn(), Interrupted))
    worker.commit(report(worker.turn(), outcome))

    answers = bench.answers()
    assert [kind] == kinds(answers)
    assert "Nothing was executed" not in str(answers)


def test_the_deletion_of_its_actor_leaves_an_interrupted_call_unknown(bench: Bench) -> None:
    bench.submit(mail("a"))
    worker = Hand(bench)
    bench.store.commit(worker.id, Slots(0, 0), [report(worker.turn(), Interrupted)])
    bench.store.delete("A/a")

    assert ["unknown"] == kinds(bench.answers())


def test_interrupted_mails_become_no_suspects(bench: Bench) -> None:
    bench.submit(*map(mail, "abcd"))
    worker = Hand(bench)
    for _ in range(6):
        turns = worker.turns()
        assert 4 == len(turns)
        worker.commit(*(report(each, Interrupted) for each in turns))


def test_a_slow_actor_gets_short_turns_until_it_is_quick_again(bench: Bench) -> None:
    bench.submit(*(mail() for _ in range(100)))
    worker = Hand(bench)
    turn = worker.turn()
    worker.commit(report(turn), GivenBack(turn.number))

    for count in (1, 2, 4):
        turn = worker.turn()
        assert count == len(turn.mails)
        worker.commit(*(report(turn, place=n) for n in range(count)))


def test_each_crash_after_the_first_halves_the_suspects_of_a_worker(bench: Bench) -> None:
    bench.submit(*(mail(str(key)) for key in range(40)))
    for count in (40, 40, 20):
        worker = Hand(bench, 64)
        assert count == len(worker.turns())
        worker.die()

    workers = [Hand(bench, 64) for _ in range(4)]
    assert [10] * 4 == [len(each.turns()) for each in workers]


def crash_four_times(bench: Bench) -> Hand:
    """Return the worker whose death leads to the last attempt of the mail "suspect"."""
    bench.submit(mail("suspect", "message", "suspect"))
    for _ in range(3):
        Hand(bench).die()
    return Hand(bench, slots=1)


def test_beside_a_last_attempt_a_worker_runs_only_queries(bench: Bench) -> None:
    crash_four_times(bench).die()
    bench.submit(mail(method="command"), mail(kind="query", method="query"))
    worker = Hand(bench)
    turns = worker.turns()
    assert [["suspect"], ["query"]] == list(map(methods, turns))

    worker.commit(report(turns[0]))
    assert ["command"] == methods(worker.turn())


def test_a_worker_gets_no_second_last_attempt_however_long_the_first_takes(bench: Bench) -> None:
    """If two die together, the store cannot blame either, and both kill further workers."""
    bench.submit(mail("a", "message"), mail("b", "message"))
    for _ in range(4):
        Hand(bench, slots=1)
        Hand(bench, slots=1)
        bench.workers.clear()  # Both lose their leases.
        bench.advance(5.1)
    worker = Hand(bench)
    first = worker.turn()

    bench.advance(60)
    assert [] == worker.turns()

    worker.commit(report(first))
    assert [5] == [each.attempt for each in worker.turn().mails]


def test_a_last_attempt_waits_until_a_worker_has_no_command(bench: Bench) -> None:
    dying, worker = crash_four_times(bench), Hand(bench)
    bench.submit(mail("running"))
    running = worker.turn()
    dying.die()
    bench.submit(mail("next"))
    assert [] == worker.turns()

    worker.commit(report(running))
    assert ["suspect"] == methods(worker.turn())


def test_a_worker_takes_commands_again_when_the_last_attempt_is_deleted(bench: Bench) -> None:
    dying, worker = crash_four_times(bench), Hand(bench)
    bench.submit(mail("running"))
    worker.turn()
    dying.die()
    bench.store.delete("A/suspect")

    worker.run()


def test_a_crash_beside_other_commands_makes_no_dead_letter(bench: Bench) -> None:
    dying, worker = crash_four_times(bench), Hand(bench)
    bench.submit(mail("endless"))
    worker.turn()
    dying.die()
    bench.advance(16)
    assert ["suspect"] == methods(worker.turn())
    worker.die()
    assert [] == bench.store.dead_letters("A")

    Hand(bench).die()
    assert ["suspect"] == [each.mail.method for each in bench.store.dead_letters("A")]


def test_an_interrupted_last_attempt_makes_no_dead_letter(bench: Bench) -> None:
    crash_four_times(bench).die()
    worker = Hand(bench)
    worker.commit(report(worker.turn(), Interrupted))

    assert [] == bench.store.dead_letters("A")


def test_among_deadly_messages_no_healthy_one_becomes_a_dead_letter(bench: Bench) -> None:
    names = ["healthy", "deadly", "healthy"] * 4
    bench.submit(*(mail(str(n), "message", name) for n, name in enumerate(names)))
    for _ in range(40):
        worker = Hand(bench, 64)
        while (turns := worker.turns()) and ["deadly"] not in map(methods, turns):
            worker.commit(*map(report, turns))
        worker.die()

    assert ["deadly"] * 4 == [each.mail.method for each in bench.store.dead_letters("A")]
    assert 8 == bench.stats.completed


def test_a_dead_call_is_retried_as_a_message(bench: Bench) -> None:
    bench.submit(mail())
    for _ in range(5):
        Hand(bench).die()

    bench.store.remove_dead("A", 0, None, is_retried=True)

    assert ["message"] == [each.kind for each in Hand(bench).turn().mails]


def register(bench: Bench, module: str, attributes: str, method: str) -> None:
    outline = ClassOutline(module, tuple(attributes), (method,))
    bench.store.add_worker("w", {"A": WorkerClass(ActorCode(1, "code"), outline, b"-")})


@pytest.mark.parametrize("attributes", ["ab", ""])
def test_the_class_of_another_application_is_refused(bench: Bench, attributes: str) -> None:
    register(bench, "shop", attributes, "add")

    with pytest.raises(ConfigurationError, match=r"module shop.*liferaft_name"):
        register(bench, "login", "xy", "check")
    register(bench, "moved", attributes[1:], "add")
