"""The pace at which a client sends the commands that a busy leader has deferred."""

import pytest

from liferaft.rpc.protocol.deferred import BURST_FIRST
from liferaft.rpc.wire import frames as wire
from liferaft.rpc.wire.codec import Deferral, decode_frame, encode_deferral
from tests.rpc.manual_client import ManualClient

DEFERRED = range(3, 10 * BURST_FIRST)
"""The numbers of more commands than a few bursts can send."""


@pytest.fixture
def client() -> ManualClient:
    """A client whose leader has accepted the commands 1 and 2, and deferred the others."""
    client = ManualClient()
    client.bind(is_durable=True)
    for _ in (1, 2, *DEFERRED):
        client.call()
    client.sent()
    deferral = Deferral(time_left=None, retry_after=0.01)
    for number in reversed(DEFERRED):
        client.give(decode_frame(encode_deferral(number, "busy", deferral)))
    return client


def sent_after_reply(client: ManualClient, number: int) -> list[int]:
    client.give(wire.Reply(number, wire.NOTHING))
    return [frame.number for frame in client.sent() if isinstance(frame, wire.Call)]


def test_each_reply_releases_one_command_in_the_order_of_the_calls(client: ManualClient) -> None:
    """A reply frees one place in the leader's queue, so the leader would defer a second command."""
    assert [3] == sent_after_reply(client, 1)
    assert [4] == sent_after_reply(client, 2)
    assert [5] == sent_after_reply(client, 3)


def test_a_new_command_waits_behind_the_deferred_ones(client: ManualClient) -> None:
    client.call()

    assert [] == client.sent()
    assert [3] == sent_after_reply(client, 1)


def test_without_a_reply_only_the_first_commands_follow_the_pause(client: ManualClient) -> None:
    sent = client.pass_time(client.protocol.calls.deferred.burst_at)
    numbers = [frame.number for _, frame in sent if isinstance(frame, wire.Call)]

    assert list(DEFERRED[:BURST_FIRST]) == [number for number in numbers if number in DEFERRED]
