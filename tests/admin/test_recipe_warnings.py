"""The warnings about actors, queues and quotas, and the stats from which they come."""

from types import SimpleNamespace
from typing import Any

import pytest
from msgspec.structs import replace

import liferaft
from liferaft.actors.mail import Done, Failed, MailEffects, Raised, Slots, Unfit, WorkerClass
from liferaft.actors.status import ActorCode
from liferaft.admin.recipe_warnings import (
    QUERIES,
    actor_warnings,
    queue_warnings,
    quota_warnings,
    read_warnings,
    warning_queries,
)
from liferaft.cluster.status.report import Problem
from liferaft.recipes.quota import Quota
from liferaft.rpc.schema.interface import Interface
from tests.actors.store_bench import OUTLINE, Bench, Hand, mail, report, sent, timer
from tests.docs.pages import PAGES
from tests.recipes.test_queue import Lab, kill_ready_jobs


def warnings(bench: Bench) -> list[str]:
    """Return the kinds of the warnings, and check that the documentation explains them."""
    found = list(actor_warnings(bench.store.status()))
    for each in found:
        assert f"`{each.kind}`" in PAGES["docs/reference/status.md"]
    return [each.kind for each in found]


def large(bench: Bench) -> list[tuple[str, int]]:
    return [(each.key, each.size_bytes) for each in bench.store.status().large]


def call(worker: Hand, outcomes: str, kind: str = "call") -> None:
    """End one mail for each letter: it succeeds, fails, or raises a declared exception."""
    for letter in outcomes:
        worker.bench.submit(mail("a", kind))
        answer: dict[str, Any] = {"answer": Raised(b"")} if letter == "d" else {}
        outcome = Failed if letter == "f" else Done
        worker.commit(report(worker.turn(), outcome, error="KeyError", **answer))
        worker.bench.answers()


@pytest.mark.parametrize("kind", ["call", "query"])
@pytest.mark.parametrize(
    ("outcomes", "is_failing"),
    [
        ("fff", True),
        ("ff", False),
        ("ddd", False),
        ("sfsfsf", False),
        ("fsfsf", True),
        (100 * "s" + 26 * "f", True),
        (100 * "f" + 25 * "s", False),
    ],
    ids=lambda each: str(each)[-6:],
)
def test_a_class_is_a_warning_while_most_of_its_last_calls_fail(
    outcomes: str, is_failing: bool, kind: str
) -> None:
    bench = Bench()
    call(Hand(bench), outcomes, kind)

    assert is_failing == ("calls_failing" in warnings(bench))


def test_the_warning_of_failed_calls_ends_without_further_commands_but_the_error_stays() -> None:
    bench = Bench()
    call(Hand(bench), "sfff")
    bench.clock.advance(59)
    assert (4, 3) == (bench.stats.recent_calls, bench.stats.recent_failures)

    bench.clock.advance(2)
    assert (0, 0) == (bench.stats.recent_calls, bench.stats.recent_failures)
    assert bench.stats.last_failure is not None
    assert "KeyError" == bench.stats.last_failure.error


def test_a_clock_that_is_set_back_does_not_prolong_the_warning_of_failed_calls() -> None:
    bench = Bench()
    call(Hand(bench), "fff")
    bench.clock._commands.wall_now -= 3600

    assert [] == warnings(bench)


def test_neither_old_calls_nor_messages_hide_failing_calls() -> None:
    bench = Bench()
    worker = Hand(bench)
    call(worker, 10 * "s")
    bench.advance(61)
    call(worker, "fff")
    call(worker, 10 * "s", "message")

    assert ["calls_failing"] == warnings(bench)


def test_failed_messages_are_not_also_failing_calls() -> None:
    bench = Bench()
    call(Hand(bench), "fff", "message")

    assert ["actors_failing"] == warnings(bench)


def test_a_queue_is_a_warning_until_its_last_dead_letter_is_gone_also_among_many() -> None:
    lab = Lab()
    for number in range(150):
        lab.stub.put(f"+{number}", b"", delay=1000)
    lab.stub.put("-q", b"", attempts=1)
    kill_ready_jobs(lab, "-q")
    lab.clock.advance(100)
    (warning,) = queue_warnings(lab.stub.status())
    assert {"queue": "-q", "count": 1} == warning.facts
    assert "liferaft queue dead -- -q" == warning.command
    assert f"`{warning.kind}`" in PAGES["docs/reference/status.md"]

    lab.stub.retry_dead("-q")
    assert [] == list(queue_warnings(lab.stub.status()))


def test_jobs_that_have_been_ready_for_a_minute_without_a_worker_are_a_warning() -> None:
    lab = Lab()
    lab.stub.put("q", b"", delay=100)
    lab.clock.advance(100)
    lab.clock.advance(59)
    assert [] == list(queue_warnings(lab.stub.status()))

    lab.clock.advance(2)
    (warning,) = queue_warnings(lab.stub.status())
    assert "jobs of the queue q have waited for 61 s" == warning.text
    assert "`liferaft queue work q -- COMMAND`" in warning.action
    assert f"`{warning.kind}`" in PAGES["docs/reference/status.md"]


@pytest.mark.parametrize(("visibility", "seconds"), [(1000, 100), (1, 30)], ids=["busy", "recent"])
def test_a_backlog_with_a_worker_is_no_warning(visibility: float, seconds: float) -> None:
    lab = Lab()
    lab.stub.put("q", b"")
    lab.stub.put("q", b"")
    lab.clock.advance(100)
    lab.stub.take("q", visibility)
    lab.clock.advance(seconds)

    assert [] == list(queue_warnings(lab.stub.status()))


def test_each_recipe_with_a_quota_is_asked_for_warnings() -> None:
    assert [name for name, each in liferaft.RECIPES.items() if hasattr(each, "quota")] == [*QUERIES]


@pytest.mark.slow
@pytest.mark.parametrize("recipe", QUERIES)
def test_the_queries_for_warnings_are_declared_as_in_the_recipe(recipe: str) -> None:
    real = Interface.of(liferaft.RECIPES[recipe])

    for name, method in Interface.of(warning_queries(recipe)).methods.items():
        assert real.methods[name].key == method.key
        assert method.is_query
        assert () == real.methods[name].declared


def narrowed(stub: Any, recipe: str) -> Any:
    """Return a stub with only the methods that it has in `liferaft status`."""
    methods = Interface.of(warning_queries(recipe)).methods
    return SimpleNamespace(**{name: getattr(stub, name) for name in methods})


async def quota_warnings_of(stub: Any) -> list[Problem]:
    async def stub_of(recipe: str) -> Any:
        return narrowed(stub, recipe)

    found = await read_warnings(["JobQueue"], stub_of)
    return [each for each in found if each.kind == "quota_full"]


def filled(dead: int, ready: int) -> Lab:
    """Return a queue in which each job uses a little more than a tenth of the quota."""
    lab = Lab()
    lab.stub.set_quota(1_000_000)
    for _ in range(dead):
        lab.stub.put("q", bytes(100_000), attempts=1)
    kill_ready_jobs(lab)
    for _ in range(ready):
        lab.stub.put("q", bytes(100_000))
    return lab


@pytest.mark.parametrize(("ready", "level"), [(0, "filling up"), (6, "nearly full")])
async def test_dead_letters_in_a_quarter_of_the_quota_are_a_warning(ready: int, level: str) -> None:
    (warning,) = await quota_warnings_of(filled(3, ready).stub)

    assert f"the memory quota of JobQueue is {level}" == warning.text
    assert "about 303,015 are in 3 dead letters" in warning.cause
    assert "`liferaft queue drop NAME --all`" in warning.action


async def test_few_dead_letters_are_not_blamed_for_a_backlog() -> None:
    assert [] == await quota_warnings_of(filled(2, 6).stub)

    (warning,) = await quota_warnings_of(filled(2, 7).stub)
    assert "dead" not in warning.cause


async def test_a_node_that_cannot_measure_dead_letters_still_gives_its_other_warnings() -> None:
    def dead_usage() -> None:
        raise liferaft.InterfaceMismatch("the other side has no method dead_usage")

    lab = filled(9, 0)
    lab.stub.dead_usage = dead_usage

    assert 1 == len(await quota_warnings_of(lab.stub))


async def test_warnings_of_the_whole_cluster_come_before_those_of_classes_and_queues() -> None:
    lab = Lab()
    lab.stub.put("q", b"", attempts=1)
    kill_ready_jobs(lab, "q")
    bench = Bench()
    call(Hand(bench), "fff")
    bench.store.set_disk_quota(0)

    async def stub_of(recipe: str) -> Any:
        return narrowed(lab.stub if recipe == "JobQueue" else bench.store, recipe)

    found = await read_warnings(["JobQueue", "ActorStore"], stub_of)
    assert ["quota_full", "calls_failing", "dead_jobs"] == [each.kind for each in found]


def test_a_class_without_a_worker_has_a_warning_only_once_a_timer_is_due() -> None:
    bench = Bench()
    worker = Hand(bench)
    worker.run(effects=MailEffects(timers=(sent(delay=10), sent(delay=11), sent(delay=1000))))
    worker.die()
    assert (0, []) == (bench.stats.mails, warnings(bench))

    bench.advance(20)
    assert (2, ["no_worker"]) == (bench.stats.mails, warnings(bench))


def test_due_timers_that_the_store_holds_back_count_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("liferaft.actors.store.alarms.ALARMS_WAITING_MAX", 2)
    bench = Bench()
    worker = Hand(bench)
    for key in "abcde":
        worker.run(key, effects=timer(10, key))
    worker.die()
    bench.advance(20)
    assert 5 == bench.stats.mails

    bench.submit(mail("e", "message"))
    assert 6 == bench.stats.mails


def test_a_failed_message_is_a_warning() -> None:
    bench = Bench()
    Hand(bench).run(outcome=Failed)

    assert ["actors_failing"] == warnings(bench)


def test_a_failed_message_is_a_warning_until_an_attempt_succeeds() -> None:
    bench = Bench()
    worker = Hand(bench)
    worker.run(outcome=Failed)
    bench.advance(2)
    assert ["actors_failing"] == warnings(bench)
    assert [1] == [each.attempts for each in bench.store.status().failing]

    worker.commit(report(worker.turn()))
    assert [] == warnings(bench)


def fail_message(worker: Hand, key: str, method: str) -> None:
    worker.bench.submit(mail(key, "message", method))
    worker.commit(report(worker.turn(), Unfit, error="a secret"))


def test_the_first_message_for_a_missing_method_is_a_warning_that_names_it() -> None:
    bench = Bench()
    fail_message(Hand(bench), "private-key", "expire")
    (warning,) = actor_warnings(bench.store.status())

    assert {"class": "A", "count": 1, "methods": ["expire"]} == warning.facts
    assert "actors of A are failing: 1 mail is being retried ('expire')" == warning.text
    assert "secret" not in repr(warning)
    assert "private-key" not in repr(warning)


def test_the_name_of_a_failing_method_cannot_forge_a_line() -> None:
    bench = Bench()
    fail_message(Hand(bench), "a", "\x1b[2J\nhealthy" + 100 * "x")
    (warning,) = actor_warnings(bench.store.status())

    assert warning.text.isprintable()
    assert len(warning.text) < 140


def test_only_the_retried_methods_of_the_class_are_named() -> None:
    bench = Bench()
    fail_message(Hand(bench), "a", "expire")
    status = bench.store.status()
    (own,) = status.failing
    others = replace(own, method="dead", next_wall=None), replace(own, method="b", class_name="B")
    (warning,) = actor_warnings(replace(status, failing=[own, *others]))

    assert ["expire"] == warning.facts["methods"]


def test_a_mail_is_a_warning_from_its_second_crash_until_its_actor_is_deleted() -> None:
    bench = Bench()
    bench.submit(mail("a", "message"))
    Hand(bench).die()
    assert ["no_worker"] == warnings(bench)

    Hand(bench).die()
    assert ["no_worker", "actors_failing"] == warnings(bench)
    assert "2 workers were lost" in bench.store.status().failing[0].error
    bench.store.delete("A/a")
    assert [] == warnings(bench)


def test_the_backlog_of_one_busy_actor_is_a_warning() -> None:
    bench = Bench()
    worker = Hand(bench)
    bench.submit(mail("a", "message"))
    bench.submit(mail("a", "message"), mail("a", "message"))
    bench.advance(40)
    worker.commit(report(worker.turn()))
    bench.advance(30)

    assert ["mail_waits"] == warnings(bench)


def test_a_method_and_the_mail_behind_it_are_warnings_after_a_minute() -> None:
    bench = Bench()
    worker = Hand(bench, slots=1)
    bench.submit(mail("a", "message"), mail("b", "message"))
    bench.advance(50)
    assert [] == warnings(bench)

    bench.advance(20)
    assert ["mail_waits", "method_stuck"] == warnings(bench)
    worker.commit(report(worker.turn()))
    assert [] == warnings(bench)


def test_a_large_actor_is_named_until_it_shrinks_or_is_deleted() -> None:
    bench = Bench()
    worker = Hand(bench)
    for key, size_bytes in (("a", 1), ("a", 800_000), ("b", 900_000), ("c", 700_000)):
        worker.run(key, state=bytes(size_bytes))
    assert [("b", 900_000), ("a", 800_000)] == large(bench)
    assert ["actor_large"] == warnings(bench)
    assert [] == bench.store.status("Other").large

    worker.run("a", state=b"small")
    bench.store.delete("A/b")
    assert [] == large(bench)


@pytest.mark.parametrize(("delay", "kinds"), [(1, ["mail_waits"]), (1000, [])])
def test_due_timers_behind_a_running_one_are_a_backlog_of_their_class(
    delay: float, kinds: list[str]
) -> None:
    bench = Bench()
    worker = Hand(bench)
    worker.run(effects=MailEffects(timers=(sent(delay=1), sent(delay=1), sent(delay=delay))))
    bench.advance(40)
    worker.commit(report(worker.turn()))
    bench.advance(40)

    assert kinds == warnings(bench)
    assert 0 == bench.store.status("Other").classes[0].waiting_seconds


def test_a_timer_that_kills_workers_is_failing() -> None:
    bench = Bench()
    worker = Hand(bench)
    worker.run(effects=timer(1))
    worker.die()
    assert 0 == bench.stats.retrying

    Hand(bench).die()
    assert 1 == bench.stats.retrying
    assert ["2 workers were lost with it"] == [each.error for each in bench.store.status().failing]


def test_the_failing_actors_of_one_class_do_not_hide_those_of_another() -> None:
    bench = Bench()
    worker = Hand(bench)
    for key in range(25):
        worker.run(str(key), outcome=Failed)
    other = bench.store.add_worker("other", {"B": WorkerClass(ActorCode(1, "b"), OUTLINE, b"b")})
    bench.submit(replace(mail(kind="message"), actor="B/a"))
    bench.store.commit(other, Slots(1, 1), [])
    bench.store.commit(other, Slots(1, 1), [report(bench.store.turns(other, 0)[0], Failed)])

    assert ["A", "B"] + 18 * ["A"] == [each.class_name for each in bench.store.status().failing]


@pytest.mark.parametrize("timer_bytes", [100_000, 700_000])
def test_the_size_of_an_actor_includes_its_timers(timer_bytes: int) -> None:
    bench = Bench()
    worker = Hand(bench)
    worker.run(effects=MailEffects(timers=(replace(sent(delay=9), arguments=bytes(timer_bytes)),)))
    worker.run(state=bytes(800_000 - timer_bytes))

    assert [("a", 800_000)] == large(bench)


@pytest.mark.parametrize(
    ("quota", "count"), [(Quota(100, 89), 0), (Quota(100, 91), 1), (Quota(0), 1)]
)
def test_a_nearly_full_quota_is_a_warning(quota: Quota, count: int) -> None:
    assert count == len(list(quota_warnings("KeyValue", quota)))


@pytest.mark.parametrize(
    ("error", "kinds"),
    [(liferaft.NoLeader("none"), ["not_read"]), (liferaft.InterfaceMismatch("other class"), [])],
)
async def test_a_silent_recipe_is_a_warning_but_another_class_of_its_name_is_not(
    error: Exception, kinds: list[str]
) -> None:
    async def fail(_: str) -> Any:
        raise error

    assert kinds == [each.kind for each in await read_warnings(["Counter", "Todo"], fail)]


async def test_a_warning_does_not_advise_to_start_the_cluster_that_it_describes() -> None:
    async def fail(_: str) -> Any:
        raise liferaft.Unreachable("no answer. Start a cluster with `liferaft up`")

    (warning,) = await read_warnings(["Counter"], fail)

    assert "no node could be reached in time" == warning.cause
