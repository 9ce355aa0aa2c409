"""`LeakySocket`: separate directions, changed settings, cuts, and the end of the connection."""

import asyncio
from random import Random
from typing import Any

import pytest

from liferaft.errors import ConnectionLost, LiferaftError, ProtocolError
from liferaft.rpc.transport.address import Address
from liferaft.rpc.transport.base import HIGH_WATER_BYTES, Receiver, Transport
from liferaft.rpc.transport.frames import Gathered, Sendable
from liferaft.rpc.transport.leaky import Leak, LeakCounts, LeakySocket, LeakyStatistics
from tests.rpc.transport.recorder import Recorder, make_pair, yield_to_loop
from tools.memory_network import MemoryNetwork

pytestmark = pytest.mark.looptime

SLOW = Leak(delay_min=1, delay_max=1)
CUT = Leak(is_cut=True)


class Pair:
    """Both ends of a memory connection with recorders. `leaky` wraps one of them."""

    def __init__(self, leaky: LeakySocket, other: Transport) -> None:
        self.leaky = leaky
        self.here = Recorder(leaky)
        self.there = Recorder(other)


async def leaky_pair(
    *, seed: int = 1, outgoing: Leak | None = None, incoming: Leak | None = None
) -> Pair:
    connecting, accepted, _ = await make_pair(MemoryNetwork(), Address("memory", "here"))
    leaky = LeakySocket(connecting, Random(seed), outgoing=outgoing, incoming=incoming)
    pair = Pair(leaky, accepted)
    await yield_to_loop()
    return pair


def numbered(count: int) -> list[bytes]:
    return [number.to_bytes(4, "big") for number in range(count)]


class TestDirections:
    async def test_outgoing_faults_leave_incoming_frames_alone(self) -> None:
        pair = await leaky_pair(outgoing=Leak(loss=1))
        pair.leaky.send(b"lost")
        pair.there.transport.send(b"arrives")
        await asyncio.sleep(1)

        assert [] == pair.there.frames
        assert [b"arrives"] == pair.here.frames

    async def test_incoming_faults_leave_outgoing_frames_alone(self) -> None:
        pair = await leaky_pair(incoming=Leak(loss=1))
        pair.leaky.send(b"arrives")
        pair.there.transport.send(b"lost")
        await asyncio.sleep(1)

        assert [b"arrives"] == pair.there.frames
        assert [] == pair.here.frames

    async def test_traffic_in_one_direction_does_not_change_faults_in_the_other(self) -> None:
        arrived = []
        for backwards in (0, 500):
            pair = await leaky_pair(outgoing=Leak(loss=0.5), incoming=Leak(loss=0.5))
            for frame in numbered(backwards):
                pair.there.transport.send(frame)
            await asyncio.sleep(1)
            for frame in numbered(200):
                pair.leaky.send(frame)
            await asyncio.sleep(1)
            arrived.append(pair.there.frames)

        assert arrived[0] == arrived[1]

    async def test_a_delayed_frame_does_not_change_when_the_sender_reuses_its_buffer(self) -> None:
        pair = await leaky_pair(outgoing=SLOW)
        data = bytearray(b"sent")
        pair.leaky.send(Gathered([b"as ", memoryview(data)]))
        data[:] = b"lost"
        await asyncio.sleep(2)

        assert [b"as sent"] == pair.there.frames

    async def test_settings_can_change_while_the_connection_is_open(self) -> None:
        pair = await leaky_pair()
        for leak in (Leak(), Leak(loss=1), SLOW, Leak()):
            pair.leaky.outgoing = leak
            pair.leaky.send(repr(leak).encode())
        await asyncio.sleep(2)

        assert [repr(leak).encode() for leak in (Leak(), Leak(), SLOW)] == pair.there.frames
        assert Leak() == pair.leaky.outgoing

    async def test_frames_without_delay_arrive_together(self) -> None:
        pair = await leaky_pair(outgoing=Leak(loss=0.1), incoming=Leak(loss=0.1))
        for frame in numbered(100):
            pair.leaky.send(frame)
            pair.there.transport.send(frame)
        await asyncio.sleep(1)

        assert 1 == len(pair.here.batches)
        assert 1 == len(pair.there.batches)

    async def test_statistics_separate_the_directions(self) -> None:
        pair = await leaky_pair(outgoing=Leak(loss=1), incoming=Leak(duplicate=1))
        pair.leaky.send(b"lost")
        pair.there.transport.send(b"twice")
        await asyncio.sleep(1)

        assert [b"twice", b"twice"] == pair.here.frames
        assert (
            LeakyStatistics(
                outgoing=LeakCounts(sent=1, lost=1),
                incoming=LeakCounts(sent=1, delivered=2, duplicated=1),
            )
            == pair.leaky.statistics()
        )


class TestCut:
    async def test_a_cut_connection_seems_open_and_drops_everything(self) -> None:
        pair = await leaky_pair()
        pair.leaky.cut()
        pair.leaky.send(b"out")
        pair.there.transport.send(b"in")
        await asyncio.sleep(1000)
        was_open = not pair.leaky.is_closed
        pair.leaky.heal()
        pair.leaky.send(b"out again")
        pair.there.transport.send(b"in again")
        await asyncio.sleep(1)

        assert was_open
        assert [b"out again"] == pair.there.frames
        assert [b"in again"] == pair.here.frames

    @pytest.mark.parametrize("outgoing", [True, False])
    async def test_one_direction_can_be_cut_and_healed(self, outgoing: bool) -> None:
        pair = await leaky_pair()
        pair.leaky.cut(outgoing=outgoing, incoming=not outgoing)
        pair.leaky.send(b"out")
        pair.there.transport.send(b"in")
        await asyncio.sleep(1)
        pair.leaky.heal(outgoing=outgoing, incoming=not outgoing)

        assert ([] if outgoing else [b"out"]) == pair.there.frames
        assert ([b"in"] if outgoing else []) == pair.here.frames
        assert Leak() == pair.leaky.outgoing == pair.leaky.incoming

    async def test_a_cut_keeps_the_other_settings(self) -> None:
        pair = await leaky_pair(outgoing=SLOW)
        pair.leaky.cut()
        pair.leaky.heal()

        assert SLOW == pair.leaky.outgoing

    async def test_the_end_of_the_connection_is_not_reported_during_a_cut(self) -> None:
        pair = await leaky_pair()
        pair.leaky.cut(outgoing=False)
        pair.there.transport.close()
        await asyncio.sleep(1000)
        ends_while_cut = list(pair.here.ends)
        was_open = not pair.leaky.is_closed
        pair.leaky.heal()
        await asyncio.sleep(1)

        assert [] == ends_while_cut
        assert was_open
        assert [ConnectionLost] == [type(end) for end in pair.here.ends]
        assert pair.leaky.is_closed

    async def test_a_cut_connection_can_be_closed_after_the_peer_has_disconnected(self) -> None:
        pair = await leaky_pair()
        pair.leaky.cut()
        pair.there.transport.close()
        await asyncio.sleep(1)
        pair.leaky.close()
        ends_inside_close = list(pair.here.ends)
        await pair.leaky.wait_closed()
        await yield_to_loop()

        assert [] == ends_inside_close
        assert [None] == pair.here.ends


class TestParts:
    """A large frame with limited bandwidth arrives in parts, as on a real connection."""

    async def test_progress_is_reported_until_the_frame_is_complete(self) -> None:
        pair = await leaky_pair(incoming=Leak(bytes_per_second=1000))
        for _ in range(2):
            pair.there.transport.send(bytes(3000))
            await asyncio.sleep(0.01)
        await asyncio.sleep(2.9)
        while_it_comes = pair.here.parts
        await asyncio.sleep(10)

        assert (11, 23) == (while_it_comes, pair.here.parts)
        assert 2 == len(pair.here.frames)

    async def test_no_progress_is_reported_during_a_cut_or_after_close(self) -> None:
        pair = await leaky_pair(incoming=Leak(bytes_per_second=1000))
        pair.there.transport.send(bytes(9000))
        await asyncio.sleep(1.1)
        pair.leaky.cut()
        before = pair.here.parts
        await asyncio.sleep(1)
        while_cut = pair.here.parts - before
        pair.leaky.heal()
        await asyncio.sleep(0.3)
        once_healed = pair.here.parts - before
        pair.leaky.close()
        await asyncio.sleep(3)

        assert [4, 0, 1] == [before, while_cut, once_healed]
        assert once_healed == pair.here.parts - before

    async def test_progress_of_the_inner_connection_is_forwarded(self) -> None:
        pair = await leaky_pair()
        pair.leaky.bytes_received()
        pair.leaky.cut()
        pair.leaky.bytes_received()
        pair.leaky.heal()
        pair.leaky.close()
        pair.leaky.bytes_received()

        assert 1 == pair.here.parts


class TestEnds:
    async def test_close_sends_delayed_frames_first(self) -> None:
        pair = await leaky_pair(outgoing=SLOW)
        pair.leaky.send(b"farewell")
        pair.leaky.close()
        pair.leaky.send(b"too late")
        is_closed_at_once = pair.leaky.is_closed
        await pair.there.wait_end()
        await pair.leaky.wait_closed()
        await yield_to_loop()

        assert is_closed_at_once
        assert [b"farewell"] == pair.there.frames
        assert [None] == pair.here.ends

    async def test_a_cut_connection_can_finish_closing(self) -> None:
        pair = await leaky_pair(outgoing=SLOW)
        pair.leaky.send(b"farewell")
        pair.leaky.close()
        pair.leaky.cut()
        await pair.leaky.wait_closed()
        await yield_to_loop()

        assert [] == pair.there.frames
        assert [None] == pair.here.ends

    @pytest.mark.parametrize("way", ["abort", "reset"])
    async def test_abort_and_reset_drop_delayed_frames(self, way: str) -> None:
        pair = await leaky_pair(outgoing=SLOW, incoming=SLOW)
        pair.leaky.send(b"lost")
        pair.there.transport.send(b"lost")
        await yield_to_loop()
        getattr(pair.leaky, way)()
        await asyncio.sleep(5)

        assert [] == pair.there.frames
        assert [] == pair.here.frames
        assert [None] == pair.here.ends
        assert [ConnectionLost] == [type(end) for end in pair.there.ends]

    async def test_the_end_is_reported_after_the_last_delayed_frame(self) -> None:
        pair = await leaky_pair(incoming=SLOW)
        pair.there.transport.send(b"farewell")
        pair.there.transport.close()
        reason = await pair.here.wait_end()

        assert [b"farewell"] == pair.here.frames
        assert isinstance(reason, ConnectionLost)

    async def test_nothing_arrives_after_close(self) -> None:
        pair = await leaky_pair(outgoing=SLOW, incoming=SLOW)
        pair.leaky.send(b"keeps the connection open for a second")
        pair.there.transport.send(b"held")
        await yield_to_loop()
        pair.leaky.close()
        pair.there.transport.send(b"late")
        await asyncio.sleep(5)

        assert [] == pair.here.frames
        assert [None] == pair.here.ends

    async def test_no_timer_remains_after_the_end(self, monkeypatch: pytest.MonkeyPatch) -> None:
        loop = asyncio.get_running_loop()
        call_at = loop.call_at
        timers: list[asyncio.TimerHandle] = []

        def note_timer(*arguments: Any, **options: Any) -> asyncio.TimerHandle:
            timers.append(call_at(*arguments, **options))
            return timers[-1]

        pair = await leaky_pair(outgoing=SLOW, incoming=SLOW)
        monkeypatch.setattr(loop, "call_at", note_timer)
        pair.leaky.send(b"held")
        pair.there.transport.send(b"held")
        await yield_to_loop()
        pair.leaky.abort()
        await pair.here.wait_end()

        assert len(timers) >= 2  # Each direction has one.
        assert all(timer.cancelled() for timer in timers)


class ScriptedTransport:
    """An inner connection whose callbacks the test calls."""

    peer = "the peer"
    certificate = None
    is_closed = False

    def __init__(self) -> None:
        self.calls: list[str] = []
        self.receiver: Receiver

    def start(self, receiver: Receiver) -> None:
        self.receiver = receiver

    def send(self, frame: Sendable, *, is_urgent: bool = False) -> None:
        self.calls.append("send")

    def limit_frames(self, bytes_max: int) -> None:
        """Do nothing, because the frames are in memory already."""

    def restrict(self, frame_bytes_max: int) -> None: ...

    def prefer(self) -> None:
        pass

    def use_large_batches(self) -> None:
        """Do nothing, because `send` does not gather frames."""

    def flush(self) -> None:
        """Do nothing, because `send` does not gather frames."""

    def close(self) -> None:
        self.calls.append("close")

    def abort(self) -> None:
        self.calls.append("abort")

    async def wait_closed(self) -> None:
        self.calls.append("wait_closed")


class TestInside:
    async def test_a_protocol_error_is_reported_even_during_a_cut(self) -> None:
        """This side closed the connection because of invalid data, so no fault can hide the end."""
        inside = ScriptedTransport()
        here = Recorder(LeakySocket(inside, Random(1), incoming=CUT))
        reason: LiferaftError = ProtocolError("garbage")
        inside.receiver.connection_closed(reason)

        assert [reason] == here.ends

    async def test_a_paused_inner_connection_and_delayed_frames_cause_one_pause(self) -> None:
        inside = ScriptedTransport()
        leaky = LeakySocket(inside, Random(1), outgoing=SLOW)
        here = Recorder(leaky)
        inside.receiver.sending_paused()
        leaky.send(b"x" * (HIGH_WATER_BYTES + 1))
        await yield_to_loop()
        inside.receiver.sending_resumed()
        reported_while_delayed = list(here.pressure)
        await asyncio.sleep(2)

        assert ["paused"] == reported_while_delayed
        assert ["paused", "resumed"] == here.pressure

    async def test_no_pause_is_reported_after_close(self) -> None:
        inside = ScriptedTransport()
        leaky = LeakySocket(inside, Random(1))
        here = Recorder(leaky)
        leaky.close()
        inside.receiver.sending_paused()
        await yield_to_loop()

        assert [] == here.pressure

    async def test_ended_is_called_once(self) -> None:
        ended: list[LeakySocket] = []
        inside = ScriptedTransport()
        leaky = LeakySocket(inside, Random(1), ended=ended.append)
        Recorder(leaky)
        leaky.abort()
        inside.receiver.connection_closed(None)
        leaky.close()
        await yield_to_loop()

        assert [leaky] == ended

    async def test_ended_is_called_for_a_connection_that_was_never_started(self) -> None:
        ended: list[LeakySocket] = []
        leaky = LeakySocket(ScriptedTransport(), Random(1), ended=ended.append)
        leaky.close()

        assert [leaky] == ended
