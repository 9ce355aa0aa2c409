"""`LeakyNetwork`: faults on all connections, settings for open and new ones, reproducible runs."""

import asyncio

import pytest

from liferaft.errors import ConnectionLost
from liferaft.rpc.transport.address import Address
from liferaft.rpc.transport.base import Transport
from liferaft.rpc.transport.leaky import Leak, LeakCounts, LeakyNetwork
from tests.rpc.transport.recorder import Acceptor, Recorder, end_all, make_pair, yield_to_loop
from tools.memory_network import MemoryNetwork

pytestmark = pytest.mark.looptime

A = Address(kind="memory", host="a")
B = Address(kind="memory", host="b")
LOSSY = Leak(loss=0.5)


def numbered(count: int) -> list[bytes]:
    return [number.to_bytes(4, "big") for number in range(count)]


async def test_connected_and_accepted_connections_are_leaky() -> None:
    network = LeakyNetwork(MemoryNetwork(), seed=1, outgoing=Leak(loss=1))
    connecting, accepted, _ = await make_pair(network, A)
    here, there = Recorder(connecting), Recorder(accepted)
    connecting.send(b"lost")
    accepted.send(b"lost")
    await asyncio.sleep(1)

    assert [] == here.frames
    assert [] == there.frames
    assert LeakCounts(sent=2, lost=2) == network.statistics().outgoing


async def test_the_same_seed_reproduces_the_faults_of_each_connection() -> None:
    arrived = []
    for seed in (3, 3, 4):
        network = LeakyNetwork(MemoryNetwork(), seed=seed, outgoing=LOSSY)
        first = await make_pair(network, A)
        second = await make_pair(network, B)
        recorders = [Recorder(first[1]), Recorder(second[1])]
        for frame in numbered(100):
            first[0].send(frame)
            second[0].send(frame)
        await asyncio.sleep(1)
        arrived.append([recorder.frames for recorder in recorders])

    assert arrived[0] == arrived[1]
    assert arrived[0] != arrived[2]
    assert arrived[0][0] != arrived[0][1]


class TestSettings:
    async def test_settings_apply_to_open_and_later_connections(self) -> None:
        network = LeakyNetwork(MemoryNetwork(), seed=1)
        early, _, _ = await make_pair(network, A)
        network.set(outgoing=LOSSY)
        await make_pair(network, B)

        assert 4 == len(network.transports)
        assert {LOSSY} == {transport.outgoing for transport in network.transports}
        assert {Leak()} == {transport.incoming for transport in network.transports}
        assert early is network.transports[0]

    async def test_settings_for_a_peer_apply_only_to_its_connections(self) -> None:
        network = LeakyNetwork(MemoryNetwork(), seed=1)
        await network.listen(A, Acceptor())
        await network.listen(B, Acceptor())
        await network.connect(A)
        network.set(incoming=LOSSY, peer=A)
        await network.connect(B)
        await network.connect(A)
        connected = [transport for transport in network.transports if "#" not in transport.peer]

        assert [("memory:a", LOSSY), ("memory:b", Leak()), ("memory:a", LOSSY)] == [
            (transport.peer, transport.incoming) for transport in connected
        ]

    async def test_settings_for_all_connections_also_change_peers_with_separate_settings(
        self,
    ) -> None:
        network = LeakyNetwork(MemoryNetwork(), seed=1)
        await network.listen(A, Acceptor())
        network.set(incoming=LOSSY, peer=A)
        network.set(outgoing=Leak(duplicate=1))
        await network.connect(A)

        assert Leak(duplicate=1) == network.transports[0].outgoing
        assert LOSSY == network.transports[0].incoming


class TestCut:
    async def test_all_connections_can_be_cut_and_healed(self) -> None:
        network = LeakyNetwork(MemoryNetwork(), seed=1, outgoing=Leak(duplicate=1))
        connecting, accepted, _ = await make_pair(network, A)
        there = Recorder(accepted)
        network.cut_all()
        connecting.send(b"lost")
        await asyncio.sleep(1)
        network.heal_all()
        connecting.send(b"healed")
        await asyncio.sleep(1)

        assert [b"healed", b"healed"] == there.frames

    async def test_one_direction_to_one_peer_can_be_cut(self) -> None:
        network = LeakyNetwork(MemoryNetwork(), seed=1)
        to_a, from_a, _ = await make_pair(network, A)
        to_b, from_b, _ = await make_pair(network, B)
        recorders = [Recorder(transport) for transport in (to_a, from_a, to_b, from_b)]
        network.cut(A, incoming=False)
        for transport in (to_a, from_a, to_b, from_b):
            transport.send(b"frame")
        await asyncio.sleep(1)
        arrived = [len(recorder.frames) for recorder in recorders]
        network.heal(A)
        to_a.send(b"healed")
        await asyncio.sleep(1)

        assert [1, 0, 1, 1] == arrived
        assert [b"healed"] == recorders[1].frames

    async def test_connecting_to_a_cut_peer_waits_until_it_is_healed(self) -> None:
        network = LeakyNetwork(MemoryNetwork(), seed=1)
        acceptor = Acceptor()
        await network.listen(A, acceptor)
        network.cut(A)
        connecting = asyncio.create_task(network.connect(A))
        await asyncio.sleep(1000)
        network.set(outgoing=LOSSY)
        await asyncio.sleep(1000)
        accepted_while_cut = acceptor.waiting
        network.heal(A)
        transport = await connecting
        await yield_to_loop()

        assert 0 == accepted_while_cut
        assert "memory:a" == transport.peer
        assert 1 == acceptor.waiting

    async def test_connecting_to_a_cut_peer_can_time_out(self) -> None:
        network = LeakyNetwork(MemoryNetwork(), seed=1)
        acceptor = Acceptor()
        await network.listen(A, acceptor)
        network.cut_all()
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(5):
                await network.connect(A)
        network.heal_all()
        await yield_to_loop()

        assert 0 == acceptor.waiting
        assert () == network.transports

    async def test_a_cut_does_not_delay_connections_to_other_peers(self) -> None:
        network = LeakyNetwork(MemoryNetwork(), seed=1)
        await network.listen(B, Acceptor())
        network.cut(A)
        transport = await network.connect(B)

        assert "memory:b" == transport.peer


class TestEnds:
    async def test_closed_connections_are_removed_and_their_counters_kept(self) -> None:
        network = LeakyNetwork(MemoryNetwork(), seed=1)
        connecting, accepted, _ = await make_pair(network, A)
        here, there = Recorder(connecting), Recorder(accepted)
        connecting.send(b"counted")
        await yield_to_loop()
        before = network.statistics()
        connecting.close()
        await there.wait_end()
        await here.wait_end()

        assert () == network.transports
        assert before == network.statistics()
        assert 1 == before.outgoing.sent == before.incoming.sent

    async def test_closed_connections_that_were_never_started_are_removed(self) -> None:
        network = LeakyNetwork(MemoryNetwork(), seed=1)
        pair: tuple[Transport, Transport, object] = await make_pair(network, A)
        await end_all(pair[0], pair[1])

        assert () == network.transports

    async def test_an_end_during_a_cut_is_reported_after_heal_all(self) -> None:
        network = LeakyNetwork(MemoryNetwork(), seed=1)
        connecting, accepted, _ = await make_pair(network, A)
        here, there = Recorder(connecting), Recorder(accepted)
        await yield_to_loop()
        network.cut(A)
        there.transport.close()
        await asyncio.sleep(100)
        ends_while_cut = list(here.ends)
        network.heal_all()
        reason = await here.wait_end()

        assert [] == ends_while_cut
        assert isinstance(reason, ConnectionLost)
