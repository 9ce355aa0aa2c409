"""The client's connections, handshake and detection of silent servers, without an event loop."""

from typing import Any

import msgspec
import pytest

from liferaft import errors
from liferaft.errors import (
    InterfaceMismatch,
    OutcomeUnknown,
    ProtocolError,
    SessionExpired,
    Unreachable,
)
from liferaft.rpc.protocol.outgoing import CERTAIN_WITHIN, State
from liferaft.rpc.wire import frames as wire
from liferaft.rpc.wire.codec import decode_frame, encode_expired, encode_raised
from tests.rpc.manual_client import INCREMENT, INTERFACE, ONE, OTHER, VALUE, Hand


def test_the_client_sends_hello_then_bind_then_the_queued_calls() -> None:
    hand = Hand()
    hand.call()
    hand.protocol.connection_opened(0.0)
    greeting = hand.sent()
    hand.give(wire.Welcome(1, ONE, 1000))
    binding = hand.sent()
    hand.give(wire.Bound("", "Counter", is_durable=False))
    [call] = hand.sent()

    assert [wire.Hello("liferaft", 1, b"A" * 16)] == greeting
    assert [wire.Bind("", INTERFACE.signatures, is_resumed=False)] == binding
    assert isinstance(call, wire.Call)
    assert (1, 1, "Counter", "increment") == (
        call.number,
        call.acked_below,
        call.object,
        call.method,
    )


@pytest.mark.parametrize(
    "where", [{"exported": [5, -5]}, {"object_name": "Counter#5"}, {"exported": [5]}]
)
def test_an_unsent_call_with_server_references_fails_when_its_session_ends(
    where: dict[str, Any],
) -> None:
    """-5 is a reference that the server had sent; 5 is the client's own and stays valid."""
    hand = Hand()
    hand.protocol.call(INCREMENT, (1,), now=0.0, deadline=None, waiter="w", **where)
    hand.call()
    hand.protocol.start_new_session("the host was not heard of")

    outcomes, numbers = hand.outcomes(), list(hand.protocol.session.pending)
    if where == {"exported": [5]}:
        assert ([], [1, 2]) == (outcomes, numbers)
    else:
        assert [Unreachable] == [type(outcome) for outcome in outcomes]
        assert [1] == numbers, "the other call continues in the next session"


def test_frames_of_the_handshake_are_sent_again_at_growing_intervals() -> None:
    hand = Hand()
    hand.protocol.connection_opened(0.0)
    hand.sent()
    repeats = [at for at, frame in hand.pass_time(2.0) if isinstance(frame, wire.Hello)]

    assert [0.25, 0.75, 1.25, 1.75] == repeats


def test_after_a_new_connection_unanswered_calls_are_sent_again_in_order() -> None:
    hand = Hand()
    hand.bind()
    hand.call()
    hand.call()
    hand.protocol.connection_lost(Unreachable("gone"))
    calls = hand.bind()

    assert [1, 2] == [call.number for call in calls if isinstance(call, wire.Call)]
    assert [] == hand.outcomes()


def test_the_second_binding_says_that_it_is_resumed() -> None:
    hand = Hand()
    hand.bind()
    hand.protocol.connection_lost(Unreachable("gone"))
    hand.protocol.connection_opened(0.0)
    hand.give(wire.Welcome(1, ONE, 1000))
    bind = hand.sent()[-1]

    assert wire.Bind("", INTERFACE.signatures, is_resumed=True) == bind


def test_after_a_server_restart_only_sent_non_idempotent_calls_have_an_unknown_outcome() -> None:
    hand = Hand()
    hand.bind(ONE)
    hand.call(INCREMENT)
    hand.call(VALUE)
    hand.protocol.connection_lost(Unreachable("gone"))
    hand.call(INCREMENT)
    calls = hand.bind(OTHER)

    assert [OutcomeUnknown] == [type(outcome) for outcome in hand.outcomes()]
    assert [2, 3] == [call.number for call in calls if isinstance(call, wire.Call)]


def test_a_durable_session_survives_a_server_restart() -> None:
    hand = Hand()
    hand.bind(ONE, is_durable=True)
    hand.call()
    hand.protocol.connection_lost(Unreachable("gone"))
    calls = hand.bind(OTHER, is_durable=True)

    assert [1] == [call.number for call in calls if isinstance(call, wire.Call)]
    assert [] == hand.outcomes()


def expired(number: int) -> wire.Frame:
    return decode_frame(encode_expired(number))


def test_an_expired_session_fails_old_calls_that_were_sent_and_renumbers_the_others() -> None:
    hand = Hand()
    hand.bind()
    hand.call()
    hand.protocol.connection_lost(Unreachable("gone"))
    hand.now = CERTAIN_WITHIN
    hand.call()
    hand.protocol.connection_opened(hand.now)
    hand.give(wire.Welcome(1, ONE, 1000), wire.Unbound("", "expired", "idle"))
    hand.protocol.connection_lost(Unreachable("left"))
    outcomes = hand.outcomes()
    hand.protocol.connection_opened(0.0)
    greeting = hand.sent()[-1]
    hand.give(wire.Welcome(1, ONE, 1000), wire.Bound("", "Counter", is_durable=False))
    call = hand.sent()[-1]

    assert [SessionExpired] == [type(outcome) for outcome in outcomes]
    assert wire.Hello("liferaft", 1, b"B" * 16) == greeting
    assert isinstance(call, wire.Call)
    assert (1, 1) == (call.number, call.acked_below)


def test_a_recent_call_of_an_expired_session_is_sent_again_in_a_new_one() -> None:
    """The server keeps a session for a minute, so it cannot have executed a call this recent."""
    hand = Hand()
    hand.bind()
    hand.now = 5000.0
    hand.call()
    hand.pass_time(hand.now + 1.0)
    hand.sent()
    hand.give(expired(1))
    reason = hand.protocol.disconnect
    hand.protocol.connection_lost(Unreachable("left"))
    hand.protocol.connection_opened(hand.now)
    greeting = hand.sent()[-1]
    hand.give(wire.Welcome(1, ONE, 1000), wire.Bound("", "Counter", is_durable=True))
    call = hand.sent()[-1]

    assert reason is not None
    assert [] == hand.outcomes()
    assert wire.Hello("liferaft", 1, b"B" * 16) == greeting
    assert isinstance(call, wire.Call)
    assert (1, "increment") == (call.number, call.method)


def test_an_old_call_of_an_expired_session_fails_once_and_the_next_one_works() -> None:
    hand = Hand()
    hand.bind()
    hand.call()
    hand.now = CERTAIN_WITHIN
    hand.give(expired(1))
    first = hand.outcomes()
    hand.protocol.connection_lost(Unreachable("left"))
    calls = [hand.call(), *hand.bind()]
    hand.give(wire.Reply(1, msgspec.Raw(b"\x05")))

    assert [SessionExpired] == [type(outcome) for outcome in first]
    assert isinstance(calls[-1], wire.Call)
    assert [wire.Reply] == [type(outcome) for outcome in hand.outcomes()]


def test_a_call_that_was_sent_before_the_machine_was_suspended_counts_as_old() -> None:
    """The event loop's clock stops while the machine is suspended; the server's clock does not."""
    hand = Hand()
    hand.bind()
    hand.call()
    hand.suspended = 3600.0
    hand.give(expired(1))
    outcomes = hand.outcomes()
    hand.protocol.connection_lost(Unreachable("left"))
    hand.bind()
    hand.call()
    hand.give(expired(1))

    assert [SessionExpired] == [type(outcome) for outcome in outcomes]
    assert [] == hand.outcomes()


def test_answers_to_calls_of_the_old_session_are_not_taken_for_those_of_the_new_one() -> None:
    hand = Hand()
    hand.bind()
    first, second = hand.call(), hand.call()
    hand.give(wire.Reply(1, msgspec.Raw(b"\x01")), expired(2), wire.Reply(1, msgspec.Raw(b"\x09")))

    assert [first] == [call for call, _ in hand.protocol.answers]
    assert 1 == second.number


def test_an_unbound_session_is_used_on_one_connection_only() -> None:
    """A session whose `Bind` was not answered is used on one connection only.

    The first `Bind` can stay in a paused server's socket until the session has been dropped. It
    would then reopen the session, and a late copy of a call would be executed a second time.
    """
    hand = Hand()
    greetings = []
    for _ in range(2):
        hand.protocol.connection_opened(0.0)
        greetings += hand.sent()
        hand.protocol.connection_lost(Unreachable("gone"))
    hand.bind()
    hand.protocol.connection_lost(Unreachable("gone"))
    hand.protocol.connection_opened(0.0)
    greetings += hand.sent()

    sessions = [each.session[:1] for each in greetings if isinstance(each, wire.Hello)]
    assert [b"A", b"B", b"C"] == sessions


def test_session_expired_from_a_nested_call_is_an_ordinary_reply() -> None:
    """The method itself called another server and got this error, so the call was executed."""
    hand = Hand()
    hand.bind()
    hand.call()
    hand.give(decode_frame(encode_raised(1, SessionExpired("of another host"))))

    assert [wire.Failure] == [type(outcome) for outcome in hand.outcomes()]
    assert hand.protocol.disconnect is None


def test_an_interface_mismatch_fails_queued_and_future_calls() -> None:
    hand = Hand()
    hand.call()
    hand.protocol.connection_opened(0.0)
    hand.give(wire.Welcome(1, ONE, 1000), wire.Unbound("", "mismatch", "differs"))

    assert [InterfaceMismatch] == [type(outcome) for outcome in hand.outcomes()]
    with pytest.raises(InterfaceMismatch, match="differs"):
        hand.call()


@pytest.mark.parametrize("code", ["NoLeader", "Overloaded", "Refused"])
def test_a_refused_binding_keeps_its_class_as_the_reason(code: str) -> None:
    hand = Hand()
    hand.call(deadline=1.0)
    hand.protocol.connection_opened(0.0)
    hand.give(wire.Welcome(1, ONE, 1000), wire.Unbound("", code, "not now"))
    hand.protocol.connection_lost(hand.protocol.failure)
    hand.protocol.disconnect = None
    hand.pass_time(2.0)

    assert [getattr(errors, code)] == [type(outcome) for outcome in hand.outcomes()]


def test_a_redirect_for_a_pending_call_requests_a_reconnect() -> None:
    hand = Hand()
    hand.bind()
    hand.call()
    hand.give(wire.Redirect(1, "127.0.0.1:7"))
    leave = hand.protocol.disconnect

    assert leave is not None
    assert "127.0.0.1:7" == leave.address


@pytest.mark.parametrize("number", [0, 1, 9])
def test_a_late_redirect_is_ignored(number: int) -> None:
    hand = Hand()
    hand.bind()
    hand.call()
    hand.give(wire.Reply(1, msgspec.Raw(b"\x01")), wire.Redirect(number, "127.0.0.1:7"))

    assert hand.protocol.disconnect is None


def test_the_client_leaves_a_draining_server_at_once_if_no_call_is_pending() -> None:
    hand = Hand()
    hand.bind()
    hand.protocol.is_draining = True
    hand.protocol.connection_lost(Unreachable("lost"))

    assert [wire.Goodbye("the server stops", is_final=True)] == hand.bind()
    assert hand.protocol.disconnect is not None
    assert hand.protocol.disconnect.is_graceful


def test_a_silent_server_is_pinged_and_then_disconnected() -> None:
    hand = Hand()
    hand.bind()
    sent = hand.pass_time(20.0)

    pings = [(5.0 + step / 2, wire.Ping(1)) for step in range(20)]
    assert pings == sent, "one lost ping must not close the connection"
    assert hand.protocol.disconnect is not None
    assert isinstance(hand.protocol.disconnect.reason, Unreachable)


def test_silence_counts_only_while_the_client_expects_a_response() -> None:
    hand = Hand()
    hand.bind()
    hand.now = 4.5
    hand.call()

    assert 7.5 == hand.left_at(20.0)


def test_calls_that_end_early_do_not_hide_that_a_server_is_silent() -> None:
    hand = Hand()
    hand.bind()
    hand.now = 4.5
    while hand.protocol.disconnect is None and hand.now < 20:
        hand.call(deadline=hand.now + 0.4)
        hand.left_at(hand.now + 0.4)

    assert 7.5 <= hand.now < 8


def test_silence_counts_from_an_unanswered_idle_ping() -> None:
    hand = Hand()
    hand.bind()
    assert [(5.0, wire.Ping(1))] == hand.pass_time(5.4)
    hand.call()

    assert 8.0 == hand.left_at(20.0)


def test_with_a_pending_call_the_client_disconnects_three_seconds_after_the_last_frame() -> None:
    hand = Hand()
    hand.bind()
    hand.call()
    hand.now = 1.0
    hand.give(wire.Working(1))
    assert hand.left_at(3.5) is None
    hand.call()

    assert 4.0 == hand.left_at(20.0)


def test_retransmission_and_silence_detection_stop_while_sending_is_paused() -> None:
    hand = Hand()
    hand.bind()
    hand.call()
    hand.sent()
    hand.protocol.set_sending_paused(hand.now, is_paused=True)
    assert [] == hand.pass_time(100.0)
    assert hand.protocol.disconnect is None

    hand.protocol.set_sending_paused(hand.now, is_paused=False)
    assert 103.0 == hand.left_at(200.0)


def test_an_idle_server_is_pinged_again_when_sending_resumes() -> None:
    hand = Hand()
    hand.bind()
    hand.protocol.set_sending_paused(hand.now, is_paused=True)
    assert [] == hand.pass_time(6.0)
    hand.protocol.set_sending_paused(hand.now, is_paused=False)

    assert [(6.5, wire.Ping(1))] == hand.pass_time(6.9)


def test_sending_is_not_paused_on_a_new_connection() -> None:
    hand = Hand()
    hand.bind()
    hand.protocol.set_sending_paused(hand.now, is_paused=True)
    hand.protocol.connection_lost(Unreachable("lost"))
    hand.bind()

    assert [(5.0, wire.Ping(1))] == hand.pass_time(5.4)


def test_a_ping_is_sent_at_its_deadline_despite_rounding() -> None:
    """A rounding error once skipped the ping at its deadline, so time did not advance."""
    for step in range(1, 500):
        hand = Hand()
        hand.now = step * 0.1
        hand.bind()
        due = hand.protocol.deadline()
        assert due is not None
        hand.protocol.time_passed(due)
        following = hand.protocol.deadline()

        assert following is not None
        assert due < following


def test_the_client_disconnects_from_a_server_with_another_protocol_version() -> None:
    hand = Hand()
    hand.protocol.connection_opened(0.0)
    hand.give(wire.Welcome(2, ONE, 1000))
    leave = hand.protocol.disconnect

    assert leave is not None
    assert isinstance(leave.reason, ProtocolError)


def test_client_frames_from_a_server_are_a_protocol_error() -> None:
    hand = Hand()
    hand.bind()
    with pytest.raises(ProtocolError, match="a server does not send Ping"):
        hand.give(wire.Ping(1))


def test_the_state_is_bound_only_after_the_whole_handshake() -> None:
    hand = Hand()
    states = [hand.protocol.state]
    hand.protocol.connection_opened(0.0)
    states.append(hand.protocol.state)
    hand.give(wire.Bound("", "Counter", is_durable=False))
    states.append(hand.protocol.state)
    hand.give(wire.Welcome(1, ONE, 1000))
    states.append(hand.protocol.state)
    hand.give(wire.Bound("", "Counter", is_durable=False))
    states.append(hand.protocol.state)

    assert [State.DOWN, State.GREETING, State.GREETING, State.BINDING, State.BOUND] == states
