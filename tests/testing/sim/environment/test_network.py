"""The simulated network behaves like real connections, with the configured loss and delays."""

import asyncio
from collections.abc import Callable, Coroutine
from random import Random
from typing import Any

import pytest

from liferaft.errors import AddressError, ConnectionLost, LiferaftError, Unreachable
from liferaft.rpc.transport.address import Address
from liferaft.rpc.transport.base import Transport
from liferaft.testing.sim.environment.loop import run_simulated
from liferaft.testing.sim.environment.network import Conditions, SimulatedNetwork

A, B = Address("memory", "a"), Address("memory", "b")


class Recorder:
    """Records the frames and the end of a connection."""

    def __init__(self) -> None:
        self.frames: list[bytes] = []
        self.ends: list[LiferaftError | None] = []

    def frames_received(self, frames: list[bytes]) -> None:
        self.frames += frames

    def connection_closed(self, reason: LiferaftError | None) -> None:
        self.ends.append(reason)

    def bytes_received(self) -> None: ...
    def frame_is_slow(self) -> None: ...
    def sending_paused(self) -> None: ...

    def sending_resumed(self) -> None: ...


class Pair:
    """A network with a connection from host a to host b."""

    def __init__(self, network: SimulatedNetwork, near: Transport, far: Transport) -> None:
        self.network = network
        self.near, self.far = near, far
        self.at_a, self.at_b = Recorder(), Recorder()
        near.start(self.at_a)
        far.start(self.at_b)


async def connected_pair(conditions: Conditions | None = None) -> Pair:
    network = SimulatedNetwork(Random(1), conditions)
    accepted: asyncio.Queue[Transport] = asyncio.Queue()
    await network.host("b").listen(B, accepted.put_nowait)
    near = await network.host("a").connect(B)
    return Pair(network, near, await accepted.get())


def simulated(test: Callable[[], Coroutine[Any, Any, None]]) -> Callable[[], None]:
    def run() -> None:
        run_simulated(test)

    run.__name__ = test.__name__
    return run


@simulated
async def test_frames_arrive_whole_at_the_other_end() -> None:
    pair = await connected_pair()
    pair.near.send(b"to b")
    pair.far.send(b"to a")
    await asyncio.sleep(1)

    assert ([b"to a"], [b"to b"]) == (pair.at_a.frames, pair.at_b.frames)


@simulated
async def test_frames_are_lost_and_duplicated_at_the_configured_rates() -> None:
    pair = await connected_pair(Conditions(loss=0.3, duplicate=0.1))
    for number in range(10_000):
        pair.near.send(b"%d" % number)
    await asyncio.sleep(1)

    assert 0.28 < 1 - len(set(pair.at_b.frames)) / 10_000 < 0.32
    assert 0.06 < (len(pair.at_b.frames) - len(set(pair.at_b.frames))) / 10_000 < 0.08


@simulated
async def test_long_tail_delays_reorder_frames() -> None:
    pair = await connected_pair(Conditions(delay_max=0.01, reorder=0.5, long_delay=0.2))
    for number in range(100):
        pair.near.send(b"%d" % number)
    await asyncio.sleep(1)

    assert 100 == len(pair.at_b.frames)
    assert pair.at_b.frames != sorted(pair.at_b.frames, key=int)


@simulated
async def test_a_cut_drops_frames_in_one_direction_while_the_connection_stays_open() -> None:
    pair = await connected_pair()
    pair.network.cut(("a", "b"))
    pair.near.send(b"swallowed")
    pair.far.send(b"arrives")
    await asyncio.sleep(1)
    pair.network.heal()
    pair.near.send(b"later")
    await asyncio.sleep(1)

    assert ([b"arrives"], [b"later"]) == (pair.at_a.frames, pair.at_b.frames)
    assert [] == pair.at_a.ends


@simulated
async def test_connecting_across_a_cut_waits_until_it_is_healed() -> None:
    pair = await connected_pair()
    pair.network.cut(("a", "b"), ("b", "a"))
    connecting = asyncio.ensure_future(pair.network.host("a").connect(B))
    await asyncio.sleep(60)
    was_waiting = not connecting.done()
    pair.network.heal()
    await connecting

    assert was_waiting


@simulated
async def test_the_peer_learns_why_a_connection_was_closed() -> None:
    pair = await connected_pair()
    pair.near.close()
    await asyncio.sleep(1)

    assert [None] == pair.at_a.ends
    assert [ConnectionLost] == [type(end) for end in pair.at_b.ends]


@simulated
async def test_a_crashed_machine_receives_no_events_and_accepts_no_connections() -> None:
    pair = await connected_pair()
    pair.network.crash("b")
    pair.near.send(b"to nobody")
    await asyncio.sleep(1)

    assert ([], []) == (pair.at_b.frames, pair.at_b.ends)
    with pytest.raises(Unreachable):
        await pair.network.host("a").connect(B)


@simulated
async def test_one_address_has_one_listener() -> None:
    network = SimulatedNetwork(Random(1))
    listener = await network.host("b").listen(B, lambda _: None)
    with pytest.raises(AddressError):
        await network.host("b").listen(B, lambda _: None)
    await listener.close()

    await network.host("b").listen(B, lambda _: None)


@simulated
async def test_frames_sent_before_a_close_arrive_before_the_close() -> None:
    """As with TCP, an answer that is sent before the connection closes still arrives."""
    for _ in range(20):
        pair = await connected_pair(Conditions(delay_max=0.05))
        pair.near.send(b"the last word")
        pair.near.close()
        await asyncio.sleep(1)

        assert ([b"the last word"], 1) == (pair.at_b.frames, len(pair.at_b.ends))
