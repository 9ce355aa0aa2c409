"""The interface in `base`, tested with each transport on asyncio's and uvloop's event loops."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from liferaft.errors import AddressError, ConnectionLost, InvalidArgument, Unreachable
from liferaft.rpc.transport.address import Address, parse_address
from liferaft.rpc.transport.base import HIGH_WATER_BYTES, Network, Transport
from liferaft.rpc.transport.leaky import LeakyNetwork
from liferaft.rpc.transport.system import SystemNetwork
from tests.rpc.transport.recorder import Acceptor, Recorder, end_all, make_pair, yield_to_loop
from tests.support.certificates import Files
from tools.memory_network import MemoryNetwork

FRAME_BYTES_MAX = 8 * 1024 * 1024


@pytest.fixture(params=["tcp", "tls", "unix", "memory", "leaky tcp", "leaky memory"])
def kind(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture(autouse=True)
def small_frames(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in ("liferaft.rpc.transport.stream", "tools.memory_network"):
        monkeypatch.setattr(f"{module}.FRAME_BYTES_MAX", FRAME_BYTES_MAX)


@pytest.fixture
def network(kind: str, files: Files) -> Network:
    if kind == "tls":
        return SystemNetwork(tls=files.both())
    inner: Network = MemoryNetwork() if kind.endswith("memory") else SystemNetwork()
    return LeakyNetwork(inner, seed=1) if kind.startswith("leaky") else inner


@pytest.fixture
def address(kind: str, socket_path: Path) -> Address:
    if kind == "unix":
        return parse_address(f"unix:{socket_path}")
    return parse_address("memory:here" if kind.endswith("memory") else "127.0.0.1:0")


@pytest.fixture
async def pair(network: Network, address: Address) -> AsyncIterator[tuple[Transport, Transport]]:
    connecting, accepted, listener = await make_pair(network, address)
    yield connecting, accepted
    await end_all(connecting, accepted)
    await listener.close()


class TestFrames:
    async def test_frames_arrive_in_order_in_both_directions(
        self, pair: tuple[Transport, Transport]
    ) -> None:
        here, there = map(Recorder, pair)
        frames = [bytes([number % 256]) * (1 + number * 7) for number in range(300)]
        for frame in frames:
            here.transport.send(frame)
            there.transport.send(frame)

        assert frames == await there.wait_frames(300)
        assert frames == await here.wait_frames(300)

    async def test_the_largest_frame_arrives_between_small_ones(
        self, pair: tuple[Transport, Transport]
    ) -> None:
        here, there = map(Recorder, pair)
        frames = [b"first", b"L" * FRAME_BYTES_MAX, b"l" * 70_000, b"last"]
        for frame in frames:
            here.transport.send(frame)

        assert frames == await there.wait_frames(4)

    async def test_frames_that_arrive_before_start_are_delivered(
        self, pair: tuple[Transport, Transport]
    ) -> None:
        connecting, accepted = pair
        connecting.send(b"one")
        await yield_to_loop()
        connecting.send(b"two")
        await yield_to_loop()
        there = Recorder(accepted)

        assert [b"one", b"two"] == await there.wait_frames(2)

    async def test_nothing_is_delivered_from_inside_start(
        self, pair: tuple[Transport, Transport]
    ) -> None:
        connecting, accepted = pair
        connecting.send(b"early")
        await yield_to_loop()
        there = Recorder(accepted)
        at_once = list(there.frames)
        await there.wait_frames(1)

        assert [] == at_once

    @pytest.mark.parametrize("frame", [b"", bytes(FRAME_BYTES_MAX + 1)], ids=["empty", "too large"])
    async def test_a_frame_of_invalid_size_is_refused_by_the_sender(
        self, pair: tuple[Transport, Transport], frame: bytes
    ) -> None:
        here, there = map(Recorder, pair)
        with pytest.raises(InvalidArgument, match=f"this one has {len(frame)}"):
            here.transport.send(frame)
        here.transport.send(b"goes on")

        assert [b"goes on"] == await there.wait_frames(1)


class TestEnd:
    async def test_close_sends_all_frames_first(self, pair: tuple[Transport, Transport]) -> None:
        here, there = map(Recorder, pair)
        frames = [b"x" * 100_000] * 30
        for frame in frames:
            here.transport.send(frame)
        here.transport.close()
        reason = await there.wait_end()

        assert frames == there.frames
        assert isinstance(reason, ConnectionLost)

    @pytest.mark.parametrize("way", ["close", "abort"])
    async def test_the_end_is_reported_once_on_both_sides(
        self, pair: tuple[Transport, Transport], way: str
    ) -> None:
        here, there = map(Recorder, pair)
        await yield_to_loop()
        getattr(here.transport, way)()
        ends_at_once = list(here.ends)
        getattr(here.transport, way)()
        here.transport.abort()
        await here.wait_end()
        await there.wait_end()
        there.transport.close()
        await here.transport.wait_closed()
        await there.transport.wait_closed()
        await yield_to_loop()

        assert [] == ends_at_once
        assert [None] == here.ends
        assert [ConnectionLost] == [type(end) for end in there.ends]
        assert here.transport.is_closed
        assert there.transport.is_closed

    async def test_connection_lost_names_the_peer(self, pair: tuple[Transport, Transport]) -> None:
        here, there = map(Recorder, pair)
        there.transport.close()
        reason = await here.wait_end()

        assert here.transport.peer in str(reason)

    async def test_sending_on_a_closed_connection_loses_the_frame(
        self, pair: tuple[Transport, Transport]
    ) -> None:
        here, there = map(Recorder, pair)
        here.transport.send(b"before")
        here.transport.close()
        here.transport.send(b"after")
        await there.wait_end()
        there.transport.send(b"to nobody")
        await yield_to_loop()

        assert [b"before"] == there.frames
        assert [] == here.frames

    async def test_no_frame_is_delivered_after_close(
        self, pair: tuple[Transport, Transport]
    ) -> None:
        here, there = map(Recorder, pair)
        await yield_to_loop()
        there.transport.send(b"too late")
        here.transport.close()
        await here.wait_end()
        await there.wait_end()

        assert [] == here.frames

    async def test_a_connection_that_closed_before_start_reports_its_end_when_started(
        self, pair: tuple[Transport, Transport]
    ) -> None:
        connecting, accepted = pair
        connecting.close()
        await connecting.wait_closed()
        here = Recorder(connecting)
        there = Recorder(accepted)

        assert await here.wait_end() is None
        assert isinstance(await there.wait_end(), ConnectionLost)

    async def test_a_receiver_may_close_the_connection_inside_a_callback(
        self, pair: tuple[Transport, Transport]
    ) -> None:
        class Impatient(Recorder):
            def frames_received(self, frames: list[bytes]) -> None:
                super().frames_received(frames)
                self.transport.abort()

        here, there = Recorder(pair[0]), Impatient(pair[1])
        here.transport.send(b"enough")

        assert await there.wait_end() is None
        assert isinstance(await here.wait_end(), ConnectionLost)


class TestPressure:
    @pytest.mark.slow
    async def test_sending_pauses_above_the_high_water_mark_and_resumes_below_the_low_one(
        self, pair: tuple[Transport, Transport]
    ) -> None:
        connecting, accepted = pair
        here = Recorder(connecting)
        count = 40
        # The other end does not read yet, and this is far more than sockets buffer.
        for _ in range(count):
            here.transport.send(b"x" * HIGH_WATER_BYTES)
        await here.wait_until(lambda here: here.pressure == ["paused"])
        there = Recorder(accepted)
        await there.wait_frames(count)
        await here.wait_until(lambda here: here.pressure == ["paused", "resumed"])
        here.transport.send(b"more")

        assert b"more" == (await there.wait_frames(count + 1))[-1]


class TestListening:
    async def test_connecting_without_a_listener_raises_unreachable(
        self, network: Network, address: Address
    ) -> None:
        listener = await network.listen(address, Acceptor())
        await listener.close()
        with pytest.raises(Unreachable, match="cannot connect to") as caught:
            await network.connect(listener.address)

        assert str(listener.address) in str(caught.value)

    async def test_an_address_in_use_is_reported_with_advice(
        self, network: Network, address: Address
    ) -> None:
        listener = await network.listen(address, Acceptor())
        with pytest.raises(AddressError, match=r"is in use .* choose another") as caught:
            await network.listen(listener.address, Acceptor())
        await listener.close()

        assert str(listener.address) in str(caught.value)

    async def test_a_closed_listener_frees_its_address_and_accepted_connections_stay_open(
        self, network: Network, address: Address
    ) -> None:
        connecting, accepted, first = await make_pair(network, address)
        here, there = Recorder(connecting), Recorder(accepted)
        await first.close()
        await first.close()
        second = await network.listen(first.address, Acceptor())
        here.transport.send(b"still here")
        frames = await there.wait_frames(1)
        await end_all(connecting, accepted)
        await second.close()

        assert [b"still here"] == frames

    async def test_each_accepted_connection_has_a_unique_peer_name(
        self, network: Network, address: Address
    ) -> None:
        acceptor = Acceptor()
        listener = await network.listen(address, acceptor)
        connected = [await network.connect(listener.address) for _ in range(3)]
        accepted = [await acceptor.next_transport() for _ in range(3)]
        names = {transport.peer for transport in accepted}
        await end_all(*connected, *accepted)
        await listener.close()

        assert 3 == len(names)
        assert {str(listener.address)} == {transport.peer for transport in connected}
