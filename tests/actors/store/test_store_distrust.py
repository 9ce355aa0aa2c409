"""The store keeps its invariants and its limits, whatever clients and workers send."""

from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from liferaft import BadInput
from liferaft.actors.mail import (
    Done,
    Failed,
    GivenBack,
    Interrupted,
    Late,
    MailEffects,
    MailRequest,
    NoResultYet,
    NoState,
    Page,
    PageDrop,
    Result,
    SentMail,
    Stored,
    Stuck,
    Turn,
    Unfit,
    Wait,
    Withdrawal,
    class_of,
)
from liferaft.actors.store import clients, failed
from liferaft.recipes import Lost
from tests.actors.store_bench import Bench, Hand, kinds, mail, methods, report, sent, timer, wait
from tools.sim.checks.actors import check_store

# Few values, so that numbers and ids often collide.
small = st.integers(0, 3)
actors = st.sampled_from(["A/a"] * 6 + ["A/b", "B/a", "A"])
call_ids = st.sampled_from(["t1", "t2", "m1", "m2"])
requests = st.one_of(
    st.builds(
        MailRequest,
        small,
        st.sampled_from(["call", "query", "message"]),
        actors,
        st.just("m"),
        time_left=st.sampled_from([None, 0.0, 9.0]),
    ),
    st.builds(
        MailRequest, small, st.just("message"), actors, st.just("m"), idempotency_key=call_ids
    ),
    st.builds(Wait, small, actors, st.none()),
    st.builds(Withdrawal, small, actors, small),
)


def sent_mails(ids: str) -> st.SearchStrategy[tuple[SentMail, ...]]:
    delays = st.sampled_from([0.0, 0.0, 1.0, 1.0, float("nan")])
    one = st.builds(
        SentMail, st.sampled_from(ids.split()), actors, st.just("m"), st.just(b""), delays
    )
    return st.lists(one, max_size=2).map(tuple)


histories = st.sampled_from([(1, 0)] * 4 + [(1, 1), (-1, 0), (2**63, 0)])
pages = st.builds(Page, histories, st.integers(-1, 3), small, st.sampled_from([b"x", bytes(2000)]))
page_effects = st.builds(
    MailEffects,
    is_deleted=st.sampled_from([False, False, True]),
    pages=st.lists(pages, max_size=2).map(tuple),
    drops=st.lists(st.builds(PageDrop, histories, small), max_size=1).map(tuple),
)
effects = st.builds(
    MailEffects,
    sent_mails("m1 m1 m2 t1"),
    sent_mails("t1 t1 t2 m1"),
    st.tuples(call_ids),
    st.sampled_from([False, False, True]),
)
outcomes = st.sampled_from(
    [Done] * 5 + [Failed, Failed, Unfit, NoState, Stuck, Late, Interrupted, GivenBack]
)
ACTIONS = ["submit"] * 3 + ["commit"] * 6 + ["advance", "crash", "delete", "retry"]


@pytest.mark.slow
@settings(max_examples=100, deadline=None)
@given(st.data())
def test_no_sequence_of_raw_requests_and_reports_breaks_the_store(data: st.DataObject) -> None:
    bench = Bench()
    worker = Hand(bench)
    turns: list[Turn] = []
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(failed, "ATTEMPTS_MAX", 2)
        for step in range(40):
            match data.draw(st.sampled_from(ACTIONS)):
                case "submit":
                    submit_raw(bench, step, data.draw(st.lists(requests, min_size=1, max_size=3)))
                case "commit" if turns:
                    turn = data.draw(st.sampled_from(turns[-2:]))
                    place = data.draw(small) % len(turn.mails)
                    state = data.draw(st.sampled_from([b"state", b"state", None, b""]))
                    changes = data.draw(st.none() | effects | page_effects)
                    worker.commit(
                        report(turn, data.draw(outcomes), place, state=state, effects=changes)
                    )
                case "advance":
                    worker.commit()
                    bench.clock.advance(1.5)
                case "crash":
                    bench.clock.advance(5.1)
                    worker = Hand(bench)
                case "delete":
                    bench.store.delete(data.draw(actors))
                    bench.store.delete_class("B")
                case "retry":
                    bench.store.remove_dead("A", 0, None, True)
            turns += [each for each in worker.turns() if each.mails]
            assert {"A"} >= {class_of(each.actor) for each in turns}
            bench.store.status()
            bench.store.keys("A", with_mail=True)
            check_store("n1", bench.instance)


def submit_raw(bench: Bench, batch: int, drawn: list[Any]) -> None:
    """Submit requests. The batch of a withdrawal counts back from this one."""
    drawn = [
        Withdrawal(each.number, each.actor, batch - each.batch)
        if type(each) is Withdrawal
        else each
        for each in drawn
    ]
    before = bench.store.quota()
    try:
        bench.store.submit(bench.client, batch, 0, drawn)
    except BadInput:
        assert before == bench.store.quota()
    except Lost:
        bench.client = bench.store.add_client()


def test_a_number_that_is_used_again_names_another_mail(bench: Bench) -> None:
    request = mail(kind="message")
    with pytest.raises(BadInput, match="same number"):
        bench.submit(request, request)
    worker = Hand(bench)
    bench.submit(request)
    worker.commit(report(first := worker.turn()))
    bench.submit(request)

    assert first.mails[0].call_id != worker.turn().mails[0].call_id


def test_two_messages_with_one_call_id_are_both_kept(bench: Bench) -> None:
    worker = Hand(bench)
    worker.run(effects=MailEffects((sent("b"),) * 2))

    assert 2 == len(worker.turn().mails)


def with_pages(*added: Page) -> dict[str, Any]:
    return {"state": b"state", "effects": MailEffects(pages=added)}


@pytest.mark.parametrize(
    "fields",
    [
        {"outcome": Late},
        {"state": b""},
        {"state": bytes(2**20 + 1)},
        {"state": b"state", "answer": NoResultYet()},
        {"effects": timer(float("nan"))},
        {"effects": timer(1, "other")},
        {"effects": MailEffects(timers=(sent(delay=1),) * 2)},
        {"effects": MailEffects(timers=(sent(),))},
        {"effects": MailEffects((sent(""),))},
        {"effects": MailEffects((sent(),) * 501)},
        with_pages(Page((1, 0), 0, 0, b"x")) | {"state": None},
        with_pages(Page((2**63, 0), 0, 0, b"x")),
        with_pages(Page((-1, 0), 0, 0, b"x")),
        with_pages(Page((1, 0), 1, 0, b"x")),
        with_pages(Page((1, 0), 0, 1, b"x"), Page((1, 0), 1, 2, b"x")),
        with_pages(Page((1, 0), 0, 0, bytes(2**20 + 1))),
        with_pages(*(Page((1, 0), each, each, bytes(2**20)) for each in range(4))),
        with_pages(*(Page((1, 0), each, each, b"x") for each in range(501))),
    ],
)
def test_a_bad_report_fails_only_its_mail(bench: Bench, fields: dict[str, Any]) -> None:
    bench.submit(mail(), mail(method="behind"), mail("b"))
    worker = Hand(bench)
    bad, good = worker.turns()
    worker.commit(report(bad, **fields), report(bad, place=1, state=b"both"), report(good))

    assert ["state", Result(b"")] == kinds(bench.answers())
    assert ([], ["behind"]) == (bench.store.keys("A"), methods(worker.turn()))


def test_a_query_cannot_change_its_actor(bench: Bench) -> None:
    bench.submit(mail(kind="query"))
    worker = Hand(bench)
    worker.commit(report(worker.turn(), state=b"changed"))

    assert ([], ["state"]) == (bench.store.keys("A"), kinds(bench.answers()))


def test_nothing_that_others_can_read_reveals_an_id(bench: Bench) -> None:
    bench.submit(mail())
    for _ in range(5):
        Hand(bench).die()
    worker = Hand(bench)
    worker.run(effects=timer(0))
    worker.commit(report(worker.turn(), Failed))
    bench.submit(mail())
    store = bench.store

    shown = repr([worker.turn(), store.dead_letters("A")[0], store.status(), store.actor("A/a")])
    for secret in (bench.client, worker.id):
        assert f"{secret:x}" not in shown
        assert str(secret) not in shown


def test_unread_replies_are_limited_and_fail_only_their_own_client(
    bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(clients, "UNREAD_BYTES_MAX", 15_000)
    bench.store.set_quota(10_000)
    large = Result(bytes(10_000))
    worker = Hand(bench)
    bench.submit(*map(mail, "abc"))
    bench.submit(mail(kind="query"))
    worker.commit(*(report(each, answer=large) for each in worker.turns()))

    assert ["overloaded"] * 2 == bench.submit(mail(), wait(), mail(kind="message"))
    assert [] == bench.store.submit(bench.store.add_client(), 1, 0, [mail()])
    assert [large, large, "unknown", "overloaded"] == kinds(bench.answers())
    assert [] == bench.submit(mail())


def test_fewer_replies_wait_without_headroom(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("liferaft.actors.store.usage.FULL_VOLUME_MAIL_BYTES", 7500)
    monkeypatch.setattr("liferaft.actors.store.usage.volume_headroom", lambda: 0)
    large = Result(bytes(10_000))
    worker = Hand(bench)
    bench.submit(*map(mail, "abc"))
    worker.commit(*(report(each, answer=large) for each in worker.turns()))

    assert [large, large, "unknown"] == kinds(bench.answers())


def test_a_client_that_leaves_is_forgotten_at_once(bench: Bench) -> None:
    bench.submit(wait())
    assert b"A/a" in bench.snapshot()
    bench.store.remove_client(bench.client)

    assert b"A/a" not in bench.snapshot()
    assert 0 == bench.clock.pending_timers


def test_queries_and_waits_take_no_space_from_commands(bench: Bench) -> None:
    bench.store.set_quota(1000)
    bench.submit(wait(), mail(kind="query", arguments=bytes(5000)))

    assert [] == bench.submit(mail())


@pytest.mark.slow
def test_a_day_of_ten_idempotency_keys_a_second_needs_a_fifth_of_the_quota(bench: Bench) -> None:
    def send_all() -> list[object]:
        answers = []
        for number in range(600):
            answers += bench.submit(mail(kind="message", idempotency_key=f"{number:0200}"))
            bench.clock.advance(0.1)
        bench.store.delete("A/a")
        return answers

    empty_bytes = len(bench.snapshot())
    assert [] == send_all()
    assert [Stored(is_new=False)] * 600 == send_all()
    assert 24 * 60 * bench.store.quota().used_bytes < 256 * 2**20 / 5
    bench.clock.advance(86_400)
    assert 0 == bench.store.quota().used_bytes
    assert len(bench.snapshot()) < empty_bytes + 600  # Not even one byte remains of each key.
