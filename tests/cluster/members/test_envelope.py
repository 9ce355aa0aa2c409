"""A node sends the description of its code only until the receiver has confirmed it."""

import asyncio

import pytest
from msgspec.structs import replace

from liferaft.cluster.inbox import Inbox
from tests.cluster.harness import NodeCluster

pytestmark = pytest.mark.looptime(noop_cycles=0)


class Traffic:
    """Records the code in each envelope, and loses or alters envelopes on request."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.codes = []
        self.loses_code = False
        self.is_old = False
        receive = Inbox.receive

        def recorded(inbox, delivery):
            self.codes.append((delivery.messages[0].target, delivery.source.code))
            if not (self.loses_code and delivery.source.code):
                receive(inbox, replace(delivery, known_code=None) if self.is_old else delivery)

        monkeypatch.setattr(Inbox, "receive", recorded)

    async def settled(self) -> list[bytes]:
        await asyncio.sleep(0.2)
        self.codes.clear()
        await asyncio.sleep(0.2)
        return [code for _, code in self.codes]


@pytest.mark.slow
async def test_the_code_is_sent_until_it_is_confirmed(monkeypatch: pytest.MonkeyPatch) -> None:
    traffic = Traffic(monkeypatch)
    cluster = NodeCluster()
    await cluster.start()
    table = (await cluster.leader()).member_table
    follower = min(cluster.nodes.keys() - {table.node_id})
    assert {b""} == set(await traffic.settled())

    traffic.loses_code = True
    table.announce_code(b"\x92\x80\x07")
    assert b"\x92\x80\x07" in await traffic.settled()
    traffic.loses_code = False
    assert {b""} == set(await traffic.settled())
    assert table.own == cluster.nodes[follower].member_table._infos[table.node_id]

    await cluster.stop(follower)
    await traffic.settled()
    await cluster.start(follower)
    await asyncio.sleep(2)
    assert table.own.code == next(code for target, code in traffic.codes if target == follower)
    assert {b""} == set(await traffic.settled())

    traffic.is_old = True
    assert all(await traffic.settled())
    await cluster.stop()
