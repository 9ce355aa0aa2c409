"""Connections in memory: names, when frames are delivered, and errors."""

import asyncio

import pytest

from liferaft.errors import AddressError, ConnectionLost, Unreachable
from liferaft.rpc.transport.address import Address, parse_address
from liferaft.rpc.transport.base import HIGH_WATER_BYTES
from tests.rpc.transport.recorder import Acceptor, Recorder, make_pair, yield_to_loop
from tools.memory_network import MemoryNetwork

HERE = Address(kind="memory", host="here")


async def test_frames_of_one_loop_iteration_arrive_together() -> None:
    connecting, accepted, _ = await make_pair(MemoryNetwork(), HERE)
    there = Recorder(accepted)
    await yield_to_loop()
    for batch in ([b"a", b"b"], [b"c"]):
        for frame in batch:
            connecting.send(frame)
        await yield_to_loop(2)

    assert [[b"a", b"b"], [b"c"]] == there.batches


async def test_nothing_is_delivered_from_inside_send() -> None:
    connecting, accepted, _ = await make_pair(MemoryNetwork(), HERE)
    there = Recorder(accepted)
    await yield_to_loop()
    connecting.send(b"later")

    assert [] == there.frames


async def test_an_aborted_connection_loses_what_was_not_delivered() -> None:
    connecting, accepted, _ = await make_pair(MemoryNetwork(), HERE)
    there = Recorder(accepted)
    await yield_to_loop()
    connecting.send(b"lost")
    connecting.abort()
    await there.wait_end()

    assert [] == there.frames


async def test_a_pause_that_is_already_over_is_not_reported() -> None:
    """If the peer takes the frames in the next iteration, there is nothing to react to."""
    connecting, accepted, _ = await make_pair(MemoryNetwork(), HERE)
    here, there = Recorder(connecting), Recorder(accepted)
    await yield_to_loop()
    connecting.send(b"x" * HIGH_WATER_BYTES)
    connecting.send(b"above")
    await there.wait_frames(2)
    await yield_to_loop()

    assert [] == here.pressure


async def test_a_pause_from_before_the_start_is_reported_once() -> None:
    connecting, accepted, _ = await make_pair(MemoryNetwork(), HERE)
    for _ in range(3):
        connecting.send(b"x" * HIGH_WATER_BYTES)
    here = Recorder(connecting)
    await yield_to_loop()
    told_before_reading = list(here.pressure)
    Recorder(accepted)
    await yield_to_loop()

    assert ["paused"] == told_before_reading
    assert ["paused", "resumed"] == here.pressure


async def test_the_end_is_reported_to_a_receiver_that_has_raised() -> None:
    class Failing(Recorder):
        def frames_received(self, frames: list[bytes]) -> None:
            raise LookupError("raised by the receiver")

    faults: list[object] = []
    asyncio.get_running_loop().set_exception_handler(
        lambda _, context: faults.append(context["exception"])
    )
    connecting, accepted, _ = await make_pair(MemoryNetwork(), HERE)
    connecting.send(b"frame")
    connecting.close()
    there = Failing(accepted)
    await there.wait_end()

    assert [LookupError] == [type(fault) for fault in faults]
    assert [ConnectionLost] == [type(end) for end in there.ends]


async def test_a_connection_is_closed_if_its_listener_closes_meanwhile() -> None:
    network = MemoryNetwork()
    acceptor = Acceptor()
    listener = await network.listen(HERE, acceptor)
    connecting = Recorder(await network.connect(HERE))
    await listener.close()
    reason = await connecting.wait_end()

    assert isinstance(reason, ConnectionLost)
    assert 0 == acceptor.waiting


async def test_two_networks_do_not_share_names() -> None:
    await MemoryNetwork().listen(HERE, Acceptor())
    with pytest.raises(Unreachable, match="no listener has this name"):
        await MemoryNetwork().connect(HERE)


async def test_an_address_outside_the_process_is_refused() -> None:
    for text in ("127.0.0.1:1", "unix:/x"):
        with pytest.raises(AddressError, match="not an address inside this process: use memory:"):
            await MemoryNetwork().connect(parse_address(text))
        with pytest.raises(AddressError, match="not an address inside this process: use memory:"):
            await MemoryNetwork().listen(parse_address(text), Acceptor())
