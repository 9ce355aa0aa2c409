"""`StreamTransport` on a fake transport and a virtual clock: writes, reads, limits and timeouts."""

import asyncio

import pytest

from liferaft.errors import ConnectionLost, LiferaftError, ProtocolError
from liferaft.rpc.transport.fairness import FRAMES_OF_ALL_MAX, FRAMES_PER_ROUND_MAX
from liferaft.rpc.transport.stream import (
    JOINED_BYTES_MAX,
    SPARE_BYTES,
    StreamShares,
    StreamTransport,
)
from liferaft.rpc.transport.unsent import CEILING_FACTOR
from tests.rpc.transport.recorder import Recorder, yield_to_loop
from tests.support.frames import encode_frame

FRAME_BYTES_MAX = 2**30
FRAME_TIMEOUT = 10.0


class FakeTransport(asyncio.Transport):
    """Records writes, and ends like the transports of asyncio."""

    def __init__(self, transport: StreamTransport, *, unsent_bytes: int = 0) -> None:
        super().__init__()
        self.transport = transport
        self.writes: list[bytes] = []
        self.unsent_bytes = unsent_bytes
        self.is_reading_paused = False
        self.ended_at: float | None = None
        transport.connection_made(self)

    def write(self, data: bytes | bytearray | memoryview) -> None:
        self.writes.append(bytes(data))

    def pause_reading(self) -> None:
        self.is_reading_paused = True

    def resume_reading(self) -> None:
        self.is_reading_paused = False

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        pass

    def get_write_buffer_size(self) -> int:
        return self.unsent_bytes

    def is_closing(self) -> bool:
        return self.ended_at is not None

    def close(self) -> None:
        if not self.unsent_bytes:
            self.abort()

    def abort(self) -> None:
        if self.ended_at is None:
            loop = asyncio.get_running_loop()
            self.ended_at = loop.time()
            loop.call_soon(self.transport.connection_lost, None)


@pytest.fixture(autouse=True)
def small_frames(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("liferaft.rpc.transport.stream.FRAME_BYTES_MAX", FRAME_BYTES_MAX)


def make_transport(
    *, is_accepted: bool = False, shares: StreamShares | None = None
) -> StreamTransport:
    return StreamTransport(
        frame_timeout=FRAME_TIMEOUT,
        describe=lambda _: "the peer",
        accept=(lambda _: None) if is_accepted else None,
        shares=shares,
    )


def now() -> float:
    return asyncio.get_running_loop().time()


class TestWriting:
    async def test_a_large_frame_is_written_at_once(self) -> None:
        transport = make_transport()
        stream = FakeTransport(transport)
        transport.send(frame := bytes(JOINED_BYTES_MAX + 1))

        assert frame == stream.writes[-1]

    async def test_the_frames_of_one_loop_iteration_are_written_together(self) -> None:
        transport = make_transport()
        stream = FakeTransport(transport)
        frames = [b"one", b"two", b"three"]
        for frame in frames:
            transport.send(frame)
        written_inside_send = list(stream.writes)
        await yield_to_loop(1)
        transport.send(b"next iteration")
        await yield_to_loop(1)

        assert [] == written_inside_send
        assert [
            b"".join(encode_frame(frame, FRAME_BYTES_MAX) for frame in frames),
            encode_frame(b"next iteration", FRAME_BYTES_MAX),
        ] == stream.writes

    async def test_a_frame_is_written_at_once_if_the_sender_waits_for_each_reply(
        self,
    ) -> None:
        transport = make_transport()
        stream = FakeTransport(transport)
        transport.start(Ignore())
        await yield_to_loop(1)
        answer = encode_frame(b"answer", FRAME_BYTES_MAX)
        transport.send(b"call 1")
        await yield_to_loop(1)
        transport.data_received(answer)
        transport.send(b"call 2")
        written_at_once = list(stream.writes)
        transport.send(b"call 3")
        written_with_it = list(stream.writes)
        transport.data_received(answer)
        transport.send(b"call 4")
        await yield_to_loop(1)
        calls = [encode_frame(b"call %d" % number, FRAME_BYTES_MAX) for number in range(1, 5)]

        assert calls[:2] == written_at_once == written_with_it
        assert [*calls[:2], calls[2] + calls[3]] == stream.writes

    async def test_no_frame_overtakes_an_unwritten_one(self) -> None:
        transport = make_transport()
        stream = FakeTransport(transport)
        transport.start(Ignore())
        await yield_to_loop(1)
        transport.send(b"one")
        transport.data_received(encode_frame(b"answer", FRAME_BYTES_MAX))
        transport.send(b"two")
        await yield_to_loop(1)

        assert [
            encode_frame(b"one", FRAME_BYTES_MAX) + encode_frame(b"two", FRAME_BYTES_MAX)
        ] == stream.writes

    async def test_a_large_frame_is_written_without_a_copy(self) -> None:
        """Joining it with the others would copy it."""

        class Identities(FakeTransport):
            def write(self, data: bytes | bytearray | memoryview) -> None:
                super().write(data)
                identical.append(data is large)

        identical: list[bool] = []
        transport = make_transport()
        stream = Identities(transport)
        large = bytes(JOINED_BYTES_MAX + 1)
        for frame in (b"small", large, large, b"small"):
            transport.send(frame)
        await yield_to_loop(1)

        assert [False, True, False, True, False] == identical
        assert b"".join(stream.writes) == b"".join(
            encode_frame(frame, FRAME_BYTES_MAX) for frame in (b"small", large, large, b"small")
        )

    async def test_close_writes_frames_of_the_same_loop_iteration(self) -> None:
        transport = make_transport()
        stream = FakeTransport(transport)
        transport.send(b"farewell")
        transport.close()
        await transport.wait_closed()

        assert [encode_frame(b"farewell", FRAME_BYTES_MAX)] == stream.writes

    async def test_abort_drops_frames_of_the_same_loop_iteration(self) -> None:
        transport = make_transport()
        stream = FakeTransport(transport)
        transport.send(b"farewell")
        transport.abort()
        await transport.wait_closed()
        await yield_to_loop()

        assert [] == stream.writes


class TestReading:
    async def test_the_socket_is_read_only_once_before_start(self) -> None:
        transport = make_transport()
        stream = FakeTransport(transport)
        transport.data_received(encode_frame(b"early", FRAME_BYTES_MAX))
        was_paused = stream.is_reading_paused
        there = Recorder(transport)
        await yield_to_loop()

        assert was_paused
        assert not stream.is_reading_paused
        assert [b"early"] == there.frames

    async def test_early_frames_are_delivered_before_the_end(self) -> None:
        transport = make_transport()
        FakeTransport(transport)
        transport.data_received(encode_frame(b"early", FRAME_BYTES_MAX) + b"\x00")
        transport.eof_received()
        await yield_to_loop()
        there = Recorder(transport)
        await yield_to_loop()

        assert [b"early"] == there.frames
        assert [ConnectionLost] == [type(end) for end in there.ends]

    async def test_the_end_of_the_stream_closes_the_connection_at_once(self) -> None:
        transport = make_transport()
        FakeTransport(transport)
        transport.eof_received()

        assert transport.is_closed

    async def test_early_frames_are_not_delivered_after_close(self) -> None:
        transport = make_transport()
        FakeTransport(transport)
        transport.data_received(encode_frame(b"early", FRAME_BYTES_MAX))
        transport.close()
        there = Recorder(transport)
        await there.wait_end()

        assert [] == there.frames

    async def test_an_end_in_the_middle_of_a_frame_is_reported_as_such(self) -> None:
        transport = make_transport()
        FakeTransport(transport)
        there = Recorder(transport)
        await yield_to_loop()
        transport.data_received(b"\x00\x00\x00\x05abc")
        transport.eof_received()
        await yield_to_loop()

        assert "the peer closed the connection in the middle of a frame" == str(there.ends[0])

    async def test_a_broken_connection_names_its_cause(self) -> None:
        transport = make_transport()
        FakeTransport(transport)
        there = Recorder(transport)
        await yield_to_loop()
        cause = ConnectionResetError("reset by peer")
        transport.connection_lost(cause)
        reason = there.ends[0]
        assert isinstance(reason, ConnectionLost)

        assert "the connection to the peer broke: reset by peer" == str(reason)
        assert reason.__cause__ is cause

    async def test_the_end_is_reported_to_a_receiver_that_raised_on_an_early_frame(self) -> None:
        class Failing(Recorder):
            def frames_received(self, frames: list[bytes]) -> None:
                raise LookupError("raised by the receiver")

        faults: list[object] = []
        asyncio.get_running_loop().set_exception_handler(
            lambda _, context: faults.append(context["exception"])
        )
        transport = make_transport()
        FakeTransport(transport)
        transport.data_received(encode_frame(b"early", FRAME_BYTES_MAX))
        transport.connection_lost(None)
        there = Failing(transport)
        await yield_to_loop()

        assert [LookupError] == [type(fault) for fault in faults]
        assert 1 == len(there.ends)


def numbered(count: int) -> list[bytes]:
    return [number.to_bytes(4, "big") for number in range(count)]


class TestFairness:
    """A peer that sends thousands of small frames must not block the event loop for others."""

    async def test_frames_are_delivered_in_rounds_and_in_their_order(self) -> None:
        transport = make_transport()
        stream = FakeTransport(transport)
        recorder = Recorder(transport)
        await yield_to_loop()
        frames = numbered(3 * FRAMES_PER_ROUND_MAX + 1)
        transport.data_received(b"".join(encode_frame(frame, 100) for frame in frames[:-1]))
        is_held = stream.is_reading_paused
        transport.data_received(encode_frame(frames[-1], 100))
        at_once = list(recorder.batches)
        await recorder.wait_frames(len(frames))

        assert (True, []) == (is_held, at_once)
        assert frames == recorder.frames
        assert [FRAMES_PER_ROUND_MAX] * 3 + [1] == [len(batch) for batch in recorder.batches]
        assert not stream.is_reading_paused

    @pytest.mark.parametrize(
        ("count", "first"),
        [(FRAMES_OF_ALL_MAX, FRAMES_OF_ALL_MAX), (FRAMES_OF_ALL_MAX + 1, FRAMES_PER_ROUND_MAX)],
    )
    async def test_a_batch_is_split_only_if_it_exceeds_a_round(
        self, count: int, first: int
    ) -> None:
        transport = make_transport()
        FakeTransport(transport)
        recorder = Recorder(transport)
        transport.use_large_batches()
        await yield_to_loop()
        transport.data_received(b"".join(encode_frame(frame, 100) for frame in numbered(count)))
        await yield_to_loop()

        assert first == len(recorder.batches[0])

    @pytest.mark.parametrize(
        ("count", "at_once"), [(FRAMES_PER_ROUND_MAX, FRAMES_PER_ROUND_MAX), (FRAMES_OF_ALL_MAX, 0)]
    )
    async def test_a_preferred_connection_waits_only_with_more_frames_than_a_round_has(
        self, count: int, at_once: int
    ) -> None:
        transport = make_transport()
        FakeTransport(transport)
        recorder = Recorder(transport)
        transport.prefer()
        await yield_to_loop()
        transport.data_received(b"".join(encode_frame(frame, 100) for frame in numbered(count)))

        assert at_once == len(recorder.frames)

    @pytest.mark.parametrize("is_early", [False, True])
    async def test_waiting_frames_are_delivered_before_the_end(self, is_early: bool) -> None:
        transport = make_transport()
        stream = FakeTransport(transport)
        frames = numbered(1000)
        data = b"".join(encode_frame(frame, 100) for frame in frames)
        if is_early:
            transport.data_received(data)
            transport.eof_received()
            await yield_to_loop()
        recorder = Recorder(transport)
        await yield_to_loop()
        if not is_early:
            transport.data_received(data)
            transport.eof_received()
        await recorder.wait_end()

        assert frames == recorder.frames
        assert stream.is_closing()

    async def test_waiting_frames_are_not_delivered_after_close(self) -> None:
        transport = make_transport()
        FakeTransport(transport)
        recorder = Recorder(transport)
        await yield_to_loop()
        transport.data_received(b"".join(encode_frame(frame, 100) for frame in numbered(1000)))
        transport.close()
        await recorder.wait_end()

        assert [] == recorder.frames


class TestRestricted:
    """A peer without access."""

    async def test_a_larger_frame_is_refused_until_access_is_granted(self) -> None:
        unauthenticated, granted = (
            make_transport(is_accepted=True),
            make_transport(is_accepted=True),
        )
        for transport in (unauthenticated, granted):
            FakeTransport(transport)
            transport.restrict(100)
            transport.start(Ignore())
        granted.limit_frames(1000)
        await yield_to_loop()
        for transport in (unauthenticated, granted):
            transport.data_received((101).to_bytes(4))

        assert unauthenticated.is_closed
        assert not granted.is_closed

    async def test_the_rest_of_a_read_is_not_split_after_the_receiver_has_closed(self) -> None:
        transport = make_transport(is_accepted=True)
        FakeTransport(transport)
        transport.restrict(100)
        counts: list[int] = []

        class Closing(Ignore):
            def frames_received(self, frames: list[bytes]) -> None:
                counts.append(len(frames))
                transport.close()

        transport.start(Closing())
        await yield_to_loop()
        transport.data_received(encode_frame(b"tiny", 100) * 30_000)

        assert [512] == counts

    async def test_no_frame_is_lost_if_access_is_granted_within_a_read(self) -> None:
        transport = make_transport(is_accepted=True)
        FakeTransport(transport)
        transport.restrict(100)

        class Granting(Recorder):
            def frames_received(self, frames: list[bytes]) -> None:
                transport.limit_frames(1000)
                super().frames_received(frames)

        recorder = Granting(transport)
        await yield_to_loop()
        frames = [*numbered(2_000), bytes(1000)]
        transport.data_received(b"".join(encode_frame(frame, 1000) for frame in frames))

        assert frames == await recorder.wait_frames(len(frames))

    async def test_incomplete_frames_have_a_small_budget_that_spares_other_clients(self) -> None:
        shares = StreamShares()
        transports = [make_transport(is_accepted=True, shares=shares) for _ in range(21)]
        granted, *unauthenticated = transports
        for transport in transports:
            FakeTransport(transport)
            transport.start(Ignore())
        await yield_to_loop()
        granted.data_received((2**20).to_bytes(4) + bytes(100_000))
        for transport in unauthenticated:
            transport.restrict(2**20)
            transport.data_received((2**20).to_bytes(4) + bytes(1_000_000))

        assert 16 == sum(not each.is_closed for each in unauthenticated)
        assert not granted.is_closed


@pytest.mark.looptime(noop_cycles=0)
class TestPressure:
    """A peer that does not read."""

    async def test_a_server_stops_reading_from_it_and_a_client_does_not(self) -> None:
        held = []
        for is_accepted in (True, False):
            transport = make_transport(is_accepted=is_accepted)
            stream = FakeTransport(transport, unsent_bytes=2_000_000)
            Recorder(transport)
            await yield_to_loop()
            transport.pause_writing()
            paused = stream.is_reading_paused
            transport.resume_writing()
            held.append((paused, stream.is_reading_paused))

        assert [(True, False), (False, False)] == held

    @pytest.mark.parametrize(("is_accepted", "seconds"), [(True, 266.0), (False, 10.0)])
    async def test_the_connection_is_closed_if_the_peer_accepts_no_data_for_too_long(
        self, is_accepted: bool, seconds: float
    ) -> None:
        """A server sees only that a slow client has read 256 KiB, and not each byte."""
        transport = make_transport(is_accepted=is_accepted)
        stream = FakeTransport(transport, unsent_bytes=2_000_000)
        recorder = Recorder(transport)
        await yield_to_loop()
        transport.pause_writing()
        for _ in range(3):  # the peer has time as long as it accepts some data
            stream.unsent_bytes -= 1
            await asyncio.sleep(seconds)
        is_open = not transport.is_closed
        await asyncio.sleep(2 * seconds)

        assert is_open
        assert isinstance(recorder.ends[0], ProtocolError)
        assert f"accepted no data for {seconds} s" in str(recorder.ends[0])

    async def test_a_client_waits_for_its_socket_while_the_server_sends_something(self) -> None:
        """The kernel of a client may hold megabytes, and takes more only when many have left."""
        transport = make_transport()
        FakeTransport(transport, unsent_bytes=2_000_000)
        Recorder(transport)
        await yield_to_loop()
        transport.pause_writing()
        for _ in range(60):
            transport.data_received(encode_frame(b"still receiving", 100))
            await asyncio.sleep(1)

        assert not transport.is_closed

    async def test_the_unsent_bytes_of_all_connections_have_a_ceiling(self) -> None:
        shares = StreamShares()
        shares.sending.bytes_max = 2_000_000 // CEILING_FACTOR
        transports = [make_transport(is_accepted=True, shares=shares) for _ in range(3)]
        for transport, unsent_bytes in zip(transports, (6, 7, 8), strict=True):
            FakeTransport(transport, unsent_bytes=unsent_bytes * 100_000)
            transport.start(Ignore())
            transport.send(b"frame")
        await yield_to_loop()

        assert [False, False, True] == [transport.is_closed for transport in transports]

    async def test_the_incomplete_frames_of_all_connections_are_limited(self) -> None:
        """The connection with the slowest frame is closed, not the newest or the busiest one."""
        shares = StreamShares()
        shares.receiving.bytes_max = 10_000_000 + SPARE_BYTES
        transports = [make_transport(is_accepted=True, shares=shares) for _ in range(3)]
        for transport in transports:
            FakeTransport(transport)
            transport.start(Ignore())
        await yield_to_loop()
        for transport, share in zip(transports, (20, 50, 50), strict=True):
            # The first frame has taken longest when the last one arrives, and is the shortest.
            transport.data_received((10_000_000).to_bytes(4, "big") + bytes(share * 100_000))
            await asyncio.sleep(1.0)

        assert [True, False, False] == [transport.is_closed for transport in transports]


class Ignore:
    """A receiver that ignores all callbacks."""

    def frames_received(self, frames: list[bytes]) -> None: ...
    def connection_closed(self, reason: LiferaftError | None) -> None: ...
    def bytes_received(self) -> None: ...
    def frame_is_slow(self) -> None: ...
    def sending_paused(self) -> None: ...
    def sending_resumed(self) -> None: ...


@pytest.mark.looptime(noop_cycles=0)
class TestHalfFrames:
    async def test_an_incomplete_frame_closes_the_connection_after_the_timeout(self) -> None:
        transport = make_transport()
        FakeTransport(transport)
        there = Recorder(transport)
        await yield_to_loop()
        began = now()
        transport.data_received(b"\x00\x00")
        reason = await end_of(there)

        assert FRAME_TIMEOUT <= now() - began < FRAME_TIMEOUT + 1
        assert isinstance(reason, ProtocolError)
        assert "the peer: a frame arrived at less than 1024 bytes per second" == str(reason)

    async def test_a_part_of_a_frame_shows_that_the_peer_is_alive(self) -> None:
        transport = make_transport()
        FakeTransport(transport)
        recorder = Recorder(transport)
        await yield_to_loop()
        frame = encode_frame(bytes(100), FRAME_BYTES_MAX)
        for at in range(0, len(frame), 52):
            transport.data_received(frame[at : at + 52])

        assert (1, 1) == (recorder.parts, len(recorder.frames))

    async def test_single_bytes_do_not_extend_the_timeout(self) -> None:
        transport = make_transport()
        stream = FakeTransport(transport)
        there = Recorder(transport)
        await yield_to_loop()
        began = now()
        transport.data_received(b"\x00\x00\x00\x64")
        while not stream.is_closing():
            transport.data_received(b"x")
            await asyncio.sleep(1)
        await end_of(there)

        assert now() - began <= FRAME_TIMEOUT + 2

    @pytest.mark.parametrize(("rate", "count"), [(1024, 1), (800, 0)])
    async def test_a_frame_must_arrive_at_one_kibibyte_a_second(
        self, rate: int, count: int
    ) -> None:
        transport = make_transport()
        FakeTransport(transport)
        there = Recorder(transport)
        await yield_to_loop()
        frame = encode_frame(bytes(100_000), FRAME_BYTES_MAX)
        for at in range(0, len(frame), 5 * rate):
            if not transport.is_closed:
                transport.data_received(frame[at : at + 5 * rate])
            await asyncio.sleep(5)

        assert count == len(there.frames)

    async def test_a_frame_has_no_more_time_because_it_claims_to_be_large(self) -> None:
        transport = make_transport()
        FakeTransport(transport)
        there = Recorder(transport)
        await yield_to_loop()
        began = now()
        transport.data_received((60_000_000).to_bytes(4, "big"))
        await end_of(there)

        assert now() - began < FRAME_TIMEOUT + 1

    async def test_the_time_in_which_a_server_reads_nothing_does_not_count(self) -> None:
        transport = make_transport(is_accepted=True)
        FakeTransport(transport, unsent_bytes=2_000_000)
        Recorder(transport)
        await yield_to_loop()
        transport.data_received(b"\x00\x00")
        transport.pause_writing()
        await asyncio.sleep(3 * FRAME_TIMEOUT)

        assert not transport.is_closed

    async def test_a_frame_is_reported_as_slow_until_its_bytes_stop_arriving(self) -> None:
        transport = make_transport()
        FakeTransport(transport)
        there = Recorder(transport)
        await yield_to_loop()
        transport.data_received((1_000_000).to_bytes(4, "big") + bytes(500_000))
        await asyncio.sleep(1)
        at_first = there.slow_frames
        await asyncio.sleep(FRAME_TIMEOUT)
        later = there.slow_frames
        await asyncio.sleep(FRAME_TIMEOUT)

        assert 4 == at_first
        assert later == there.slow_frames

    async def test_frames_that_arrive_quickly_in_parts_are_not_reported_as_slow(self) -> None:
        transport = make_transport()
        FakeTransport(transport)
        there = Recorder(transport)
        await yield_to_loop()
        transport.data_received(b"\x00")
        for _ in range(100):
            await asyncio.sleep(0.01)
            transport.data_received(b"\x00\x00\x01x\x00")

        assert 0 == there.slow_frames

    async def test_the_timeout_starts_anew_for_each_frame(self) -> None:
        """A connection may stay open although new frames begin before the last one ends."""
        transport = make_transport()
        stream = FakeTransport(transport)
        there = Recorder(transport)
        await yield_to_loop()
        transport.data_received(b"\x00")
        for _ in range(10):
            await asyncio.sleep(FRAME_TIMEOUT * 0.8)
            transport.data_received(b"\x00\x00\x01x\x00")
        was_alive = not stream.is_closing()
        began = now()
        await end_of(there)

        assert was_alive
        assert FRAME_TIMEOUT <= now() - began < FRAME_TIMEOUT + 1

    async def test_an_idle_connection_stays_open(self) -> None:
        transport = make_transport()
        stream = FakeTransport(transport)
        Recorder(transport)
        await yield_to_loop()
        transport.data_received(b"\x00")
        transport.data_received(b"\x00\x00\x01x")
        await asyncio.sleep(100 * FRAME_TIMEOUT)

        assert not stream.is_closing()


@pytest.mark.looptime(noop_cycles=0)
class TestClosing:
    async def test_a_peer_that_accepts_no_data_cannot_keep_the_socket_open(self) -> None:
        transport = make_transport()
        FakeTransport(transport, unsent_bytes=1000)
        there = Recorder(transport)
        await yield_to_loop()
        began = now()
        transport.close()
        reason = await end_of(there)

        assert reason is None
        assert FRAME_TIMEOUT == pytest.approx(now() - began)

    async def test_a_slow_peer_receives_all_frames_after_close(self) -> None:
        transport = make_transport()
        stream = FakeTransport(transport, unsent_bytes=1000)
        transport.close()
        for unsent_bytes in range(900, 0, -100):
            await asyncio.sleep(FRAME_TIMEOUT * 0.9)
            stream.unsent_bytes = unsent_bytes

        assert not stream.is_closing()


async def end_of(recorder: Recorder) -> LiferaftError | None:
    """Wait for the end of the connection for any length of virtual time."""

    while not recorder.ends:
        recorder._changed.clear()
        await recorder._changed.wait()
    return recorder.ends[0]
