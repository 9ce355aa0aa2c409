"""The client's side of queries that wait on a node."""

import pytest

from liferaft.errors import ConnectionLost, DeadlineExceeded
from liferaft.rpc.wire import frames as wire
from tests.rpc.manual_client import INCREMENT, ONE, VALUE, ManualClient


@pytest.fixture
def client() -> ManualClient:
    """A client whose call 1 waits."""
    waiting = ManualClient()
    waiting.bind(is_durable=True)
    waiting.call()
    waiting.give(wire.Working(1, is_waiting=True))
    waiting.sent()
    return waiting


def numbers_of(frames: list[wire.Frame]) -> list[int]:
    return [frame.number for frame in frames if isinstance(frame, wire.Call)]


def test_a_waiting_query_is_listed_in_pings_instead_of_being_resent(client: ManualClient) -> None:
    for second in range(1, 60):
        assert [(second, wire.Ping(2, (1,)))] == client.pass_time(second)
        client.give(wire.Pong())


def test_a_missing_query_is_sent_again_once(client: ManualClient) -> None:
    client.give(wire.Pong((1,)), wire.Pong((1,)))

    assert [2] == numbers_of(client.sent())


def test_the_client_leaves_a_silent_server(client: ManualClient) -> None:
    assert 4.0 == client.left_at(60.0)


def test_a_waiting_query_outlasts_its_session(client: ManualClient) -> None:
    client.now = 7200.0
    client.protocol.lost(ConnectionLost("reset"))
    client.protocol.opened(client.now)
    client.give(wire.Welcome(1, ONE, 1000), wire.Unbound("", wire.EXPIRED, "idle"))

    assert 1 == len(numbers_of(client.bind(is_durable=True)))
    assert [] == client.outcomes()


def test_a_query_that_waits_after_its_cancellation_is_cancelled_again(client: ManualClient) -> None:
    client.protocol.calls.cancel(client.call())
    client.sent()
    client.give(wire.Working(1, is_waiting=True), wire.Working(2, is_waiting=True))

    assert [wire.Cancel(2)] == client.sent()


def test_the_deadlines_of_answered_queries_do_not_accumulate(client: ManualClient) -> None:
    for _ in range(100):
        number = client.call(deadline=3600.0).number
        client.give(wire.Working(number, is_waiting=True), wire.Reply(number, wire.NOTHING))

    assert 4 >= len(client.protocol.calls.waiting._deadlines)


def test_only_a_replicated_object_can_declare_a_call_safe_to_repeat() -> None:
    client = ManualClient()
    client.bind()
    call = client.call()
    client.give(wire.Working(1, is_waiting=True))

    assert not call.may_run_twice


def test_waiting_queries_return_a_few_at_a_time_and_after_the_commands() -> None:
    client = ManualClient()
    client.bind(is_durable=True)
    for _ in range(1000):
        client.give(wire.Working(client.call(VALUE).number, is_waiting=True))
    client.protocol.lost(ConnectionLost("reset"))
    client.call(INCREMENT)
    client.sent()

    command, *queries = client.bind(is_durable=True)

    assert isinstance(command, wire.Call)
    assert "increment" == command.method
    batches = []
    while numbers := numbers_of(queries):
        batches.append(len(numbers))
        client.give(*(wire.Working(number, is_waiting=True) for number in numbers))
        queries = client.sent()
    assert [256, 256, 256, 232] == batches


def test_a_query_that_has_not_returned_yet_ends_at_its_deadline() -> None:
    client = ManualClient()
    client.bind(is_durable=True)
    for deadline in [None] * 300 + [0.2]:
        client.give(wire.Working(client.call(VALUE, deadline).number, is_waiting=True))
    client.protocol.lost(ConnectionLost("reset"))
    client.bind(is_durable=True)

    assert [] == numbers_of([frame for _, frame in client.pass_time(0.3)]), "none is resent early"
    assert [DeadlineExceeded] == [type(outcome) for _, outcome in client.protocol.answers]
