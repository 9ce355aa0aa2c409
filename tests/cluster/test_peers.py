"""Messages reach the node they are addressed to, in its own cluster, and no other."""

import logging
from random import Random
from unittest import mock

import msgspec
import pytest

from liferaft.cluster.members.envelope import Delivery, NodeInfo, detach_large_data, encode_envelope
from liferaft.cluster.members.member_table import MemberTable
from liferaft.cluster.peers import (
    ANNOUNCED_MAX,
    PEER_OBJECT,
    PEER_TIMING,
    Mailbox,
    MailboxDispatcher,
    PeerConnections,
    Peers,
)
from liferaft.raft.messages import AppendEntries, Message, RequestVote
from liferaft.raft.types import COMMAND, Entry
from liferaft.rpc.client.connection import ClientConnection
from liferaft.rpc.protocol.liveness import Liveness
from liferaft.rpc.wire.buffers import LARGE_BYTES, LargeFrame
from liferaft.rpc.wire.frames import Notify
from tools.memory_network import MemoryNetwork


class Remembering:
    """A node on the disk `d2` that records its messages."""

    def __init__(self) -> None:
        self.received: list[Message] = []
        self.source_disks: list[str] = []

    def receive(self, delivery: Delivery) -> None:
        self.received += delivery.messages
        self.source_disks.append(delivery.source.disk_id)

    def check_own_disk(self, disk_id: str) -> bool:
        return disk_id == "d2"


def no_invitation(node_id: str, address: str) -> None:
    """Fail: a node that belongs to a cluster must not be invited."""
    raise AssertionError(f"{node_id} at {address} cannot invite")


def vote_request(target: str) -> RequestVote:
    return RequestVote(term=1, source="n1", target=target, last_log_index=0, last_log_term=0)


def test_a_message_for_this_node_is_passed_on() -> None:
    receiver = Remembering()
    mailbox = Mailbox(lambda: "blue", "n2", receiver, invited=no_invitation)

    mailbox.deliver(
        "blue", encode_envelope(NodeInfo(""), "", (vote_request("n2"), vote_request("n2")))
    )

    assert [vote_request("n2")] * 2 == receiver.received


def test_a_message_of_another_cluster_is_dropped_and_logged_once(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """Trap 29: an address that now belongs to another cluster must not mix the two clusters."""
    receiver = Remembering()
    mailbox = Mailbox(lambda: "blue", "n2", receiver, invited=no_invitation)

    with caplog.at_level(logging.WARNING, "liferaft.cluster"):
        mailbox.deliver("red", encode_envelope(NodeInfo(""), "", (vote_request("n2"),)))
        mailbox.deliver("red", encode_envelope(NodeInfo(""), "", (vote_request("n2"),)))

    assert [] == receiver.received
    assert 1 == len(caplog.records)


def test_a_message_for_another_node_is_dropped() -> None:
    receiver = Remembering()
    mailbox = Mailbox(lambda: "blue", "n2", receiver, invited=no_invitation)

    mailbox.deliver("blue", encode_envelope(NodeInfo(""), "", (vote_request("n3"),)))

    assert [] == receiver.received


@pytest.mark.parametrize(("target", "warnings"), [("n2", 0), ("n2.07aa", 0), ("n3", 1)])
def test_a_node_that_replaces_a_lost_disk_expects_messages_for_its_old_name(
    target: str, warnings: int, caplog: pytest.LogCaptureFixture
) -> None:
    receiver = Remembering()
    mailbox = Mailbox(lambda: "blue", "n2.e3be", receiver, invited=no_invitation)

    mailbox.deliver("blue", encode_envelope(NodeInfo(""), "", (vote_request(target),)))

    assert [] == receiver.received
    assert warnings == len(caplog.records)


def test_a_long_name_of_an_unknown_node_is_shortened(
    caplog: pytest.LogCaptureFixture,
) -> None:
    mailbox = Mailbox(lambda: "blue", "n2", Remembering(), invited=no_invitation)

    with caplog.at_level(logging.WARNING, "liferaft.cluster"):
        mailbox.deliver("red\n" * 100_000, encode_envelope(NodeInfo(""), "", (vote_request("n2"),)))

    [record] = caplog.records
    assert len(record.getMessage()) < 500
    assert "\n" not in record.getMessage()


def test_a_message_for_the_disk_that_had_this_name_before_is_dropped() -> None:
    receiver = Remembering()
    mailbox = Mailbox(lambda: "blue", "n2", receiver, invited=no_invitation)

    mailbox.deliver("blue", encode_envelope(NodeInfo("d1"), "d2-lost", (vote_request("n2"),)))
    mailbox.deliver("blue", encode_envelope(NodeInfo("d1"), "d2", (vote_request("n2"),)))

    assert ["d1"] == receiver.source_disks


def peers_of(addresses: dict[str, str]) -> Peers:
    return Peers(
        addresses,
        network=MemoryNetwork(),
        random=Random(1),
        member_table=MemberTable("n2", NodeInfo()),
    )


async def test_known_nodes_and_invalid_addresses_are_not_connected_again() -> None:
    peers = peers_of({"n1": "memory:1"})

    met = [
        peers.connect_announced("n1", "memory:elsewhere"),
        peers.connect_announced("n4", "memory:4"),
        peers.connect_announced("n4", "memory:elsewhere"),
        peers.connect_announced("n5", "no address"),
    ]
    await peers.stop()

    assert [False, True, False, False] == met


async def test_the_number_of_announced_nodes_is_limited() -> None:
    """Any process can send names if the nodes have no tokens."""
    peers = peers_of({})

    for number in range(ANNOUNCED_MAX + 1):
        peers.connect_announced(f"m{number}", f"memory:{number}")
    peers.connect_peers({"m1": "memory:1"})  # now the log has it
    again = [peers.connect_announced(f"m{number}", f"memory:{number}") for number in (0, 1, 2)]
    await peers.stop()

    assert [True, False, False] == again


def test_a_connection_is_closed_after_ten_unanswered_pings() -> None:
    silence = Liveness(PEER_TIMING)
    asked, answered_within = 0, 0.1
    silence.begin(0.0)
    while True:
        ask_at, gone_at = silence.deadlines(is_busy=False, arrives_at=0.0)
        if ask_at + answered_within > gone_at:
            break
        silence.ping(ask_at, is_busy=False)
        asked += 1

    assert (10, 2.0) == (asked, gone_at)


def append_of(*data: bytes) -> AppendEntries:
    entries = tuple(Entry(1, index, COMMAND, each) for index, each in enumerate(data, 1))
    return AppendEntries(1, "n1", "n2", 0, 0, entries, 0, 1)


def test_the_data_of_a_large_entry_is_sent_next_to_the_envelope() -> None:
    receiver = Remembering()
    message = append_of(bytes(LARGE_BYTES))

    bare, data = detach_large_data(message)
    envelope = encode_envelope(NodeInfo("d1"), "d2", (bare,))
    Mailbox(lambda: "blue", "n2", receiver, invited=no_invitation).deliver("blue", envelope, data)

    assert len(envelope) < 100
    assert [message] == receiver.received


def test_small_entries_stay_in_the_envelope() -> None:
    for message in (append_of(b"small"), append_of(bytes(LARGE_BYTES), b""), vote_request("n2")):
        assert (message, b"") == detach_large_data(message)


def test_data_without_an_entry_for_it_is_dropped(caplog: pytest.LogCaptureFixture) -> None:
    receiver = Remembering()
    mailbox = Mailbox(lambda: "blue", "n2", receiver, invited=no_invitation)

    with caplog.at_level(logging.WARNING, "liferaft.cluster"):
        mailbox.deliver("blue", encode_envelope(NodeInfo(), "", (vote_request("n2"),)), b"data")
        mailbox.deliver("blue", encode_envelope(NodeInfo(), "", ()), b"data")

    assert [] == receiver.received
    assert "an envelope has data" in caplog.text


def notify(arguments: bytes) -> None:
    call = Notify(PEER_OBJECT, "deliver", msgspec.Raw(arguments))
    mailbox = mock.Mock(deliver=lambda cluster, envelope, data=b"": None)
    MailboxDispatcher(mailbox).notify(call, mock.Mock(roles=frozenset({"peer"})), len(arguments))


@pytest.mark.parametrize(("role", "deliveries"), [("peer", 1), ("admin", 0)])
async def test_only_a_sender_with_the_role_peer_delivers_messages(
    role: str, deliveries: int
) -> None:
    receiver = Remembering()
    mailbox = Mailbox(lambda: "blue", "n2", receiver, invited=no_invitation)
    envelope = encode_envelope(NodeInfo(""), "", (vote_request("n2"),))
    arguments = msgspec.Raw(msgspec.msgpack.encode(("blue", envelope, b"")))

    MailboxDispatcher(mailbox).notify(
        Notify(PEER_OBJECT, "deliver", arguments),
        mock.Mock(roles=frozenset({role})),
        len(arguments),
    )

    assert deliveries == len(receiver.received)


@pytest.mark.parametrize("arguments", [b"\x90", b"\x93\xa1\xff\xc4\x00\xc4\x00"])
async def test_invalid_arguments_are_dropped(
    arguments: bytes, caplog: pytest.LogCaptureFixture
) -> None:
    notify(arguments)

    assert "a Raft message was dropped" in caplog.text


async def test_arguments_too_large_for_memory_are_dropped(caplog: pytest.LogCaptureFixture) -> None:
    with mock.patch("liferaft.cluster.peers._decode_arguments", side_effect=MemoryError):
        notify(b"\x90")

    assert "a Raft message was dropped" in caplog.text


async def test_a_large_envelope_is_not_copied() -> None:
    connections = PeerConnections({"b": "memory:b"}, network=MemoryNetwork(), random=Random(0))
    with mock.patch.object(ClientConnection, "send_now") as send_now:
        connections.deliver("b", "own", bytes(LARGE_BYTES), b"")
    await connections.stop()

    assert LargeFrame is type(send_now.call_args.args[0])
