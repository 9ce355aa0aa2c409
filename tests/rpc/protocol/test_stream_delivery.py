"""Flow control of a stream: items arrive complete and in order, and never exceed the credit."""

from random import Random

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from liferaft.errors import ProtocolError
from liferaft.rpc.protocol import stream_delivery
from liferaft.rpc.protocol.retransmission import BYTES_PER_SECOND_MIN, LARGE_BYTES_PER_SECOND
from liferaft.rpc.protocol.stream_delivery import (
    CHUNK_BYTES,
    RESEND_FIRST,
    WINDOW,
    WINDOW_FIRST,
    CallStreams,
    Receiver,
    Sender,
)
from liferaft.rpc.wire.codec import decode_frame, encode
from liferaft.rpc.wire.frames import Chunk, Credit

CHANNEL = 1


def raw(size_bytes: int, mark: int = 0) -> msgspec.Raw:
    """Return an encoded item of about `size_bytes` bytes."""
    return msgspec.Raw(encode(bytes([mark % 256]) * size_bytes))


def offer_all(sender: Sender, size_bytes: int) -> int:
    """Offer items while the sender has room, and return their number."""
    count = 0
    while sender.has_space:
        sender.offer(raw(size_bytes))
        count += 1
    return count


def pass_on(streams: CallStreams, other: CallStreams, now: float = 0.0) -> int:
    """Deliver the pending frames of `streams` to `other`, and return their number."""
    frames = streams.frames(1, now)
    for data in frames:
        frame = decode_frame(data)
        assert isinstance(frame, Chunk | Credit)
        other.take(frame)
    return len(frames)


def pair() -> tuple[CallStreams, CallStreams]:
    return (
        CallStreams(sending=(CHANNEL,), receiving=()),
        CallStreams(sending=(), receiving=(CHANNEL,)),
    )


@pytest.mark.slow
@given(
    sizes=st.lists(st.integers(0, 3000), max_size=60),
    chance=st.randoms(use_true_random=False),
    loss=st.sampled_from([0.0, 0.3, 0.6]),
)
def test_items_arrive_complete_and_in_order_despite_network_faults(
    sizes: list[int], chance: Random, loss: float
) -> None:
    """The connection loses, repeats and reorders frames; the items must arrive unchanged."""
    writing, reading = pair()
    sender, receiver = writing.senders[CHANNEL], reading.receivers[CHANNEL]
    items = [raw(size, number) for number, size in enumerate(sizes)]
    waiting, arrived = items[::-1], list[bytes]()
    on_the_way: list[tuple[CallStreams, bytes]] = []
    now = 0.0
    for _ in range(3000):
        if receiver.is_at_end:
            break
        now += 0.05
        while waiting and sender.has_space and chance.random() < 0.7:
            sender.offer(waiting.pop())
        if not waiting:
            sender.end()
        on_the_way += [(reading, frame) for frame in writing.frames(1, now)]
        on_the_way += [(writing, frame) for frame in reading.frames(1, now)]
        chance.shuffle(on_the_way)
        for _ in range(min(len(on_the_way), 4)):
            target, data = on_the_way.pop()
            if chance.random() < loss:
                continue
            frame = decode_frame(data)
            assert isinstance(frame, Chunk | Credit)
            target.take(frame)
            if chance.random() < 0.1:
                target.take(frame)
        while receiver.is_ready and chance.random() < 0.8:
            arrived.append(bytes(receiver.pop()))

    assert [bytes(item) for item in items] == arrived


def test_an_offered_item_is_due_at_once() -> None:
    sender = Sender()
    assert sender.due() is None
    sender.offer(raw(10))

    assert 0.0 == sender.due()


def test_the_end_of_a_stream_is_due_at_once() -> None:
    sender = Sender()
    sender.end()

    assert 0.0 == sender.due()


def test_small_items_share_a_chunk() -> None:
    sender = Sender()
    items = [raw(10, mark) for mark in range(3)]
    for item in items:
        sender.offer(item)

    assert [items] == [chunk.items for chunk in sender.chunks(1, CHANNEL, 0.0)]


@pytest.mark.parametrize("order", [(0, 1, 2), (2, 0, 1), (0, 2, 1), (2, 1, 0)], ids=str)
def test_a_stream_ends_only_after_its_last_items_in_any_order_of_arrival(
    order: tuple[int, ...],
) -> None:
    """The writer ends the stream while three chunks are unsent. Chunk 2 carries the end."""
    sender = Sender()
    receiver = Receiver()
    sender.take_credit(receiver.credit(1, CHANNEL))
    items = [raw(CHUNK_BYTES, mark) for mark in range(3)]
    for item in items:
        sender.offer(item)
    sender.end()
    chunks = list(sender.chunks(1, CHANNEL, 0.0))
    arrived = []
    for position in order:
        assert not receiver.is_at_end
        receiver.take_chunk(chunks[position])
        while receiver.is_ready:
            arrived.append(receiver.pop())

    assert items == arrived
    assert receiver.is_at_end


def test_a_reader_that_does_not_read_blocks_the_writer() -> None:
    writing, reading = pair()
    sender, receiver = writing.senders[CHANNEL], reading.receivers[CHANNEL]
    first = offer_all(sender, 10_000)
    for _ in range(100):
        pass_on(writing, reading)
        pass_on(reading, writing)
        first += offer_all(sender, 10_000)
    held_bytes = first * 10_000
    receiver.pop()
    has_space_after_one = sender.has_space
    for _ in range(first // 2 + 1):
        receiver.pop()
    pass_on(reading, writing)

    assert WINDOW <= held_bytes < WINDOW + 20_000
    assert not has_space_after_one
    assert sender.has_space


def test_a_writer_that_waits_asks_for_credit_that_was_lost() -> None:
    """No frame is unacknowledged at that point, so no repeated frame would restore the credit."""
    writing, reading = pair()
    sender, receiver = writing.senders[CHANNEL], reading.receivers[CHANNEL]
    for _ in range(100):
        offer_all(sender, 10_000)
        pass_on(writing, reading)
        pass_on(reading, writing)
    while receiver.is_ready:
        receiver.pop()
        reading.frames(1, 0.0)  # all these frames are lost
    assert reading.due() is None
    due = writing.due()
    assert due is not None

    probes = [writing.frames(1, due), writing.frames(1, due)]
    (data,) = probes[0]
    reading.take(decode_chunk(data))
    pass_on(reading, writing)

    assert not probes[1], "it asks once, then waits"
    assert sender.has_space
    assert writing.due() is None


def decode_chunk(data: bytes) -> Chunk:
    frame = decode_frame(data)
    assert isinstance(frame, Chunk)
    return frame


def test_a_writer_with_credit_does_not_request_more() -> None:
    writing, reading = pair()
    writing.senders[CHANNEL].offer(raw(5))
    pass_on(writing, reading)
    pass_on(reading, writing)

    assert writing.due() is None


def test_a_writer_buffers_a_bounded_amount_regardless_of_its_credit() -> None:
    """A peer may grant any amount of credit and never acknowledge an item."""
    writing, _ = pair()
    sender = writing.senders[CHANNEL]
    sender.take_credit(Credit(1, CHANNEL, 0, 2**60, is_closed=False))

    assert WINDOW <= offer_all(sender, 10_000) * 10_000 < WINDOW + 20_000


def test_a_writer_sends_only_a_small_amount_before_the_first_credit() -> None:
    writing, _ = pair()

    assert WINDOW_FIRST // 1000 >= offer_all(writing.senders[CHANNEL], 1000) - 1


def test_unacknowledged_items_are_retransmitted_with_backoff() -> None:
    writing, _ = pair()
    writing.senders[CHANNEL].offer(raw(5))
    sent_at = []
    now = 0.0
    while now < 2.0:
        if writing.frames(1, now):
            sent_at.append(round(now, 2))
        due = writing.due()
        assert due is not None
        now = due

    assert [0.0, RESEND_FIRST, 0.3, 0.7] == sent_at[:4]


def test_the_whole_window_is_repeated_only_after_the_reader_has_shown_a_gap() -> None:
    sender = Sender()
    sender.take_credit(Credit(1, CHANNEL, received=0, until=WINDOW, is_closed=False))
    for _ in range(5):
        sender.offer(raw(70_000))
    first = list(sender.chunks(1, CHANNEL, 1.0))
    after_silence = list(sender.chunks(1, CHANNEL, 2.0))
    sender.take_credit(Credit(1, CHANNEL, received=0, until=WINDOW, is_closed=False))
    after_gap = list(sender.chunks(1, CHANNEL, 3.0))

    assert 5 == len(first)
    assert [Chunk(1, CHANNEL, -1, [], is_last=False)] == after_silence
    assert first == after_gap


def test_nothing_is_repeated_into_a_congested_connection() -> None:
    writer, _ = pair()
    writer.senders[CHANNEL].offer(raw(100))
    sent = writer.frames(1, 1.0)

    assert [] == writer.frames(1, 2.0, is_congested=True)
    assert sent == writer.frames(1, 3.0)


def test_closing_the_reader_stops_the_writer() -> None:
    writing, reading = pair()
    sender, receiver = writing.senders[CHANNEL], reading.receivers[CHANNEL]
    offer_all(sender, 100)
    pass_on(writing, reading)
    receiver.close()
    pass_on(reading, writing)

    assert (True, True, False) == (sender.is_closed, sender.is_drained, receiver.is_ready)
    assert writing.due() is None


def test_a_duplicate_chunk_is_acknowledged_again() -> None:
    """The first acknowledgement may have been lost."""
    writing, reading = pair()
    writing.senders[CHANNEL].offer(raw(5))
    (data,) = writing.frames(1, 0.0)
    chunk = decode_frame(data)
    assert isinstance(chunk, Chunk)
    reading.take(chunk)
    reading.frames(1, 0.0)
    reading.take(chunk)

    assert 0.0 == reading.due()
    assert 1 == pass_on(reading, writing)


@pytest.mark.parametrize(
    "chunk",
    [
        Chunk(1, CHANNEL, 0, [raw(40_000), raw(40_000), raw(1)], is_last=False),
        Chunk(1, CHANNEL, 7, [raw(40_000), raw(40_000), raw(1)], is_last=False),
        Chunk(1, CHANNEL, 0, [], is_last=False),
        Chunk(1, 2, 0, [raw(1)], is_last=False),
    ],
    ids=["more than allowed", "early and more than allowed", "nothing", "another channel"],
)
def test_invalid_chunks_are_an_error(chunk: Chunk) -> None:
    _, reading = pair()

    with pytest.raises(ProtocolError):
        reading.take(chunk)


def test_items_after_the_end_of_a_stream_are_rejected() -> None:
    receiver = Receiver()
    receiver.take_chunk(Chunk(1, CHANNEL, 0, [raw(1)], is_last=True))

    with pytest.raises(ProtocolError):
        receiver.take_chunk(Chunk(1, CHANNEL, 2, [raw(1)], is_last=False))


def test_an_acknowledgement_of_unsent_items_is_an_error() -> None:
    with pytest.raises(ProtocolError):
        Sender().take_credit(Credit(1, CHANNEL, 1, WINDOW, is_closed=False))


def repeats(sender: Sender, until: float) -> list[float]:
    """Advance to each deadline up to `until`; return the times at which chunks were sent."""
    times = []
    while (due := sender.due()) is not None and due <= until:
        if list(sender.chunks(1, CHANNEL, due)):
            times.append(round(due, 2))
    return times


def test_retransmission_of_a_large_item_waits_for_its_transfer_time() -> None:
    sender = Sender()
    sender.offer(raw(4 * LARGE_BYTES_PER_SECOND))
    assert 1 == len(list(sender.chunks(1, CHANNEL, 0.0)))

    assert [4.1, 12.3, 28.7, 61.2, 93.7] == repeats(sender, 100.0)


def test_a_large_item_behind_a_small_one_is_not_sent_again_too_early() -> None:
    sender = Sender()
    sender.offer(raw(10))
    list(sender.chunks(1, CHANNEL, 0.0))
    sender.offer(raw(4 * LARGE_BYTES_PER_SECOND))
    list(sender.chunks(1, CHANNEL, 0.05))

    assert [4.15] == repeats(sender, 12.0)


def test_small_items_that_are_lost_do_not_make_large_ones_slow() -> None:
    sender = Sender()
    sender.offer(raw(10))
    list(sender.chunks(1, CHANNEL, 0.0))
    assert 5 < len(repeats(sender, 5.0))
    sender.take_credit(Credit(1, CHANNEL, 1, WINDOW_FIRST, is_closed=False))
    sender.offer(raw(4 * LARGE_BYTES_PER_SECOND))
    list(sender.chunks(1, CHANNEL, 5.0))

    assert [9.1] == repeats(sender, 12.0)


def test_the_arrival_of_a_large_item_is_estimated_from_its_size_and_the_minimum_rate() -> None:
    streams, _ = pair()
    sender = streams.senders[CHANNEL]
    assert 0.0 == streams.arrives_at(3.0)
    sender.offer(raw(10))
    list(sender.chunks(1, CHANNEL, 0.0))
    assert 0.0 == streams.arrives_at(3.0)
    sender.offer(raw(10 * BYTES_PER_SECOND_MIN))
    list(sender.chunks(1, CHANNEL, 5.0))

    assert [15, 17] == [round(streams.arrives_at(since)) for since in (3.0, 7.0)]
    sender.take_credit(Credit(1, CHANNEL, 2, WINDOW, is_closed=False))
    assert 0.0 == streams.arrives_at(3.0)


def test_an_item_that_waited_for_room_is_dropped_when_the_reader_closes() -> None:
    sender, receiver = Sender(), Receiver()
    sender.offer(msgspec.Raw(bytes(2_000_000)))
    receiver.close()
    sender.take_credit(receiver.credit(1, 1))
    sender.offer(msgspec.Raw(b"1"))

    assert sender.is_drained


@pytest.mark.parametrize("order", [(2, 0, 1), (2, 1, 0)])
def test_a_large_item_may_overtake_small_ones(order: tuple[int, ...]) -> None:
    items = [raw(10), raw(20), raw(2 * WINDOW)]
    receiver = Receiver()
    for sequence in (*order, 1):  # The sender repeats a chunk for which there was no room.
        receiver.take_chunk(Chunk(1, CHANNEL, sequence, [items[sequence]], is_last=False))

    assert items == [receiver.pop() for _ in items]


def test_chunks_behind_a_gap_are_kept_only_up_to_the_credit() -> None:
    receiver = Receiver()
    for sequence in range(1, 100):
        receiver.take_chunk(Chunk(1, CHANNEL, sequence, [raw(10_000)], is_last=False))
    receiver.take_chunk(Chunk(1, CHANNEL, 0, [raw(1)], is_last=False))

    assert 8 == receiver.credit(1, CHANNEL).received


def test_only_so_many_chunks_wait_for_a_missing_one(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stream_delivery, "EARLY_CHUNKS_MAX", 3)
    receiver = Receiver()
    for sequence in (1, 2, 3, 4, 5, 0):
        receiver.take_chunk(Chunk(1, CHANNEL, sequence, [raw(1)], is_last=False))

    assert 4 == receiver.credit(1, CHANNEL).received


def test_a_chunk_that_came_early_must_not_exceed_the_credit_either() -> None:
    receiver = Receiver()
    receiver.take_chunk(Chunk(1, CHANNEL, 1, [raw(1)], is_last=False))

    with pytest.raises(ProtocolError, match="exceeds its credit"):
        receiver.take_chunk(Chunk(1, CHANNEL, 0, [raw(WINDOW)], is_last=False))
