"""The client's and the server's part of a session; the tests set the time."""

import weakref

import pytest
from hypothesis import given
from hypothesis import strategies as st

from liferaft.rpc.protocol.incoming import Action, IncomingSession
from liferaft.rpc.protocol.retransmission import (
    ESTIMATE_MAX,
    ESTIMATE_MIN,
    RESEND_FIRST,
    RoundTripTime,
)
from liferaft.rpc.protocol.session import OutgoingSession, PendingCall
from liferaft.rpc.schema.interface import Interface
from tests.rpc.objects import Counter

METHOD = Interface.of(Counter).methods["increment"]


def callee(replies_max: int = 100, reply_bytes_max: int = 10_000) -> IncomingSession[int]:
    return IncomingSession(replies_max=replies_max, reply_bytes_max=reply_bytes_max)


def test_a_call_is_executed_once_however_often_it_arrives() -> None:
    session = callee()

    assert Action.EXECUTE is session.receive(1, 1)
    assert Action.WORKING is session.receive(1, 1)
    session.finish(1, b"answer")
    assert Action.REPEAT is session.receive(1, 1)
    assert b"answer" == session.reply(1)


def test_calls_may_arrive_in_any_order() -> None:
    """A call that arrives late must not be treated as a duplicate."""
    session = callee()
    verdicts = [session.receive(number, 1) for number in (3, 1, 2)]

    assert [Action.EXECUTE] * 3 == verdicts


def test_an_acknowledged_reply_is_dropped_and_its_call_never_runs_again() -> None:
    session = callee()
    session.receive(1, 1)
    session.finish(1, b"answer")
    session.receive(2, 2)

    assert 0 == session.reply_bytes
    assert Action.DROPPED is session.receive(1, 1)


def test_a_refused_call_can_be_retried() -> None:
    session = callee()
    session.receive(1, 1)
    session.withdraw(1)

    assert Action.EXECUTE is session.receive(1, 1)


def test_a_call_whose_reply_was_evicted_is_not_executed_again() -> None:
    session = callee(replies_max=4)
    for number in range(1, 6):
        session.receive(number, 1)
        session.finish(number, b"answer")

    assert Action.DROPPED is session.receive(1, 1)
    assert Action.REPEAT is session.receive(5, 1)


def test_replies_are_bounded_in_bytes() -> None:
    session = callee(reply_bytes_max=1000)
    for number in range(1, 101):
        session.receive(number, 1)
        session.finish(number, b"x" * 100)

        assert session.reply_bytes <= 1000


class Held:
    """An object whose garbage collection the test observes."""


@pytest.mark.parametrize("end", ["acknowledged", "forgotten"])
def test_a_stored_reply_keeps_its_referenced_objects_alive(end: str) -> None:
    session = callee()
    held = Held()
    session.receive(1, 1)
    session.finish(1, b"r" * 10, [held])
    watched = weakref.ref(held)
    del held
    assert watched() is not None

    if end == "acknowledged":
        session.acknowledge(2)
    else:
        session.drop_replies(0)
    assert watched() is None


def test_the_reply_to_an_abandoned_call_is_not_stored() -> None:
    session = callee()
    session.receive(1, 1)
    session.acknowledge(2)
    session.finish(1, b"answer")

    assert 0 == session.reply_bytes


def test_a_huge_acknowledgement_number_causes_no_extra_work() -> None:
    """The peer chooses the number, so a loop up to it might not end."""
    session = callee()
    session.receive(1, 1)
    session.finish(1, b"answer")
    session.acknowledge(2**62)

    assert 0 == session.reply_bytes


@pytest.mark.slow
@given(st.lists(st.tuples(st.integers(1, 20), st.integers(1, 20), st.booleans()), max_size=200))
def test_no_order_of_calls_repeats_and_acknowledgements_executes_twice(
    steps: list[tuple[int, int, bool]],
) -> None:
    session = callee(replies_max=5, reply_bytes_max=50)
    executed: list[int] = []
    running: list[int] = []
    for number, acked_below, is_finishing in steps:
        if session.receive(number, acked_below) is Action.EXECUTE:
            executed.append(number)
            running.append(number)
        if is_finishing and running:
            session.finish(running.pop(0), b"0123456789")

        assert len(executed) == len(set(executed))
        assert session.reply_bytes <= 50


def test_the_client_acknowledges_up_to_its_lowest_unanswered_call() -> None:
    session: OutgoingSession[None] = OutgoingSession(b"s" * 16)
    for _ in range(3):
        session.take_over(PendingCall(0, METHOD, b"", None, None))
    session.settle(2)
    before = session.acked_below
    session.settle(1)

    assert (1, 3) == (before, session.acked_below)
    session.settle(3)
    assert 4 == session.acked_below


def test_a_duplicate_reply_matches_no_pending_call() -> None:
    session: OutgoingSession[None] = OutgoingSession(b"s" * 16)
    call = PendingCall(0, METHOD, b"", None, None)
    session.take_over(call)

    assert call is session.settle(1)
    assert session.settle(1) is None


def test_the_retransmission_interval_starts_at_a_default_and_follows_the_round_trip_time() -> None:
    round_trip = RoundTripTime()
    guess = round_trip.interval
    round_trip.measured(0.1)

    assert RESEND_FIRST == guess
    assert pytest.approx(0.3) == round_trip.interval


@pytest.mark.slow
@given(st.lists(st.floats(0, 1000), min_size=1))
def test_the_interval_stays_within_its_bounds(samples: list[float]) -> None:
    round_trip = RoundTripTime()
    for sample in samples:
        round_trip.measured(sample)

        assert ESTIMATE_MIN <= round_trip.interval <= ESTIMATE_MAX
